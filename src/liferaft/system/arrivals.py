"""`Arrivals`: reports the sockets at which data has arrived, in the order of arrival.

`selectors` cannot do this. It reports a socket for as long as data is unread, so two threads would
get the same report, and a socket that was just served would keep its place before later arrivals.
"""

import select
import sys
from typing import Final

HAS_ARRIVALS: Final = hasattr(select, "epoll" if sys.platform in ("linux", "android") else "kqueue")
"""False on Windows, and under gevent, which removes both."""

_AT_ONCE_MAX: Final = 1024

if sys.platform == "linux" or sys.platform == "android":  # mypy does not understand `in` here.

    class Arrivals:
        """An epoll instance, which several threads may use at once. Raises `OSError`."""

        def __init__(self) -> None:
            self._epoll = select.epoll()
            self.descriptor: Final = self._epoll.fileno()

        def watch(self, descriptor: int, *, is_reported_once: bool) -> None:
            """Report each arrival once and to one thread, or else until the data is read."""
            trigger = select.EPOLLET if is_reported_once else 0
            self._epoll.register(descriptor, select.EPOLLIN | trigger)

        def forget(self, descriptor: int) -> None:
            """Stop watching a socket that is still open."""
            self._epoll.unregister(descriptor)

        def wait(self) -> int:
            """Wait for the next report, and return its descriptor."""
            return self._epoll.poll(-1, 1)[0][0]

        def take_all(self) -> list[int]:
            """Return the descriptors of all waiting reports."""
            return [descriptor for descriptor, _ in self._epoll.poll(0, _AT_ONCE_MAX)]

        def close(self) -> None:
            """Free the descriptor."""
            self._epoll.close()

else:

    class Arrivals:
        """The same with the kqueue of macOS and the BSDs."""

        def __init__(self) -> None:
            self._queue = select.kqueue()
            self.descriptor: Final = self._queue.fileno()

        def watch(self, descriptor: int, *, is_reported_once: bool) -> None:
            """Report each arrival once and to one thread, or else until the data is read."""
            self._change(descriptor, select.KQ_EV_ADD | (select.KQ_EV_CLEAR * is_reported_once))

        def forget(self, descriptor: int) -> None:
            """Stop watching a socket that is still open."""
            self._change(descriptor, select.KQ_EV_DELETE)

        def wait(self) -> int:
            """Wait for the next report, and return its descriptor."""
            return self._queue.control(None, 1)[0].ident

        def take_all(self) -> list[int]:
            """Return the descriptors of all waiting reports."""
            return [event.ident for event in self._queue.control(None, _AT_ONCE_MAX, 0)]

        def close(self) -> None:
            """Free the descriptor."""
            self._queue.close()

        def _change(self, descriptor: int, flags: int) -> None:
            self._queue.control([select.kevent(descriptor, select.KQ_FILTER_READ, flags)], 0)
