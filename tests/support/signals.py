"""Real signals whose handlers raise, at a moment that the test chooses."""

import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType

import pytest


class Timeout(BaseException):
    """Like the exception of pytest-timeout."""


def _time_out(_number: int, _frame: FrameType | None) -> None:
    raise Timeout


_HANDLERS: dict[type[BaseException], Callable[[int, FrameType | None], object]] = {
    KeyboardInterrupt: signal.default_int_handler,
    SystemExit: lambda *_: sys.exit(3),
    Timeout: _time_out,
}

INTERRUPTS = pytest.mark.parametrize("kind", list(_HANDLERS))


def interrupt() -> None:
    signal.raise_signal(signal.SIGUSR1)


@contextmanager
def interrupted_by(kind: type[BaseException]) -> Iterator[None]:
    """Let `interrupt` raise `kind`, and check that the block ends with it."""
    previous = signal.signal(signal.SIGUSR1, _HANDLERS[kind])
    try:
        with pytest.raises(kind):
            yield
        assert _HANDLERS[kind] is signal.getsignal(signal.SIGUSR1)
    finally:
        signal.signal(signal.SIGUSR1, previous)


@contextmanager
def interrupting_after(function: str) -> Iterator[None]:
    """Interrupt this thread when the function of this qualified name first returns or yields."""

    def profile(frame: FrameType, event: str, _: object) -> None:
        if event == "return" and frame.f_code.co_qualname == function:
            interrupt()  # The exception also removes this function.

    sys.setprofile(profile)
    try:
        yield
    finally:
        sys.setprofile(None)
