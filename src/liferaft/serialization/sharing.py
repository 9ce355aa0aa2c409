"""Lets the methods of an interface, or the attributes of a state, share what is built for a record.

The records of an application name each other, so almost every annotation leads to all of them.
Compiling them for each annotation would take minutes for a hundred classes.

Nothing is shared for longer, because a later interface must see new codecs and redefined classes.
Outside of a block, each annotation is compiled by itself.
"""

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, TypeVar

PartT = TypeVar("PartT")


class Shared:
    """The compilers and caches of one block."""

    def __init__(self) -> None:
        self._parts: Final[dict[Hashable, Any]] = {}

    def get(self, key: Hashable, make: Callable[[], PartT]) -> PartT:
        """Return the part that has this key. The first call makes it."""
        part: PartT = (
            self._parts[key] if key in self._parts else self._parts.setdefault(key, make())
        )
        return part


_current: Final = ContextVar[Shared | None]("liferaft_shared_records", default=None)


def shared() -> Shared:
    """Return the parts of the innermost `sharing_records` block, or new ones outside of a block."""
    return _current.get() or Shared()


@contextmanager
def sharing_records(earlier: Shared | None = None) -> Iterator[None]:
    """Compile each record once for all codecs of this block, and of the `earlier` one."""
    token = _current.set(earlier or Shared())
    try:
        yield
    finally:
        _current.reset(token)
