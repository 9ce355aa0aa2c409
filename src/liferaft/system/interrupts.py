"""Recognizes the exceptions of signal handlers, and passes them to the code that called liferaft.

An *interrupt* is an exception that a signal handler raises, and that does not derive from
`Exception`. Examples are Ctrl-C, `sys.exit` in a handler of SIGTERM, and pytest's timeout. Python
raises an interrupt on the main thread, in whichever code happens to run there.

The rule is that an interrupt propagates unchanged to the code that called liferaft. An exception
that a user's method raises, or that a peer's data causes, ends only the call in which it occurs.

Recognizing an interrupt
------------------------

The simpler ways to follow the rule fail:

- With `except Exception` around a user's method, a method that calls `sys.exit` on the event loop
  would end the whole server, and not only its call.
- With `except BaseException` alone, Ctrl-C would become the error of one call, and the program
  would continue.
- A list of classes does not separate the two cases. Both a handler and a method can raise
  `SystemExit`, and a handler can raise any other class, as pytest's timeout does.
- Comparing the traceback only with the handlers of `signal.getsignal` misses a handler that
  replaces itself before it raises.

So code that catches `BaseException` on the main thread first calls `raise_if_interrupt` or a
related function. `signal_of` then searches the traceback for a frame that has the arguments of a
handler: a signal number and a frame. There are two special cases:

- On the main thread, `KeyboardInterrupt` counts as Ctrl-C, even if a method raises it there.
  Python's own handler is written in C and leaves no frame. Only the bytecode could distinguish it
  from a `raise` statement, and bytecode differs between versions of Python. A `KeyboardInterrupt`
  that comes from a worker thread does not count (`note_thread`).
- If the handler of a timer signal, such as SIGALRM, calls `sys.exit` while a queued job runs, the
  job counts as failed, because the job may have set that timer itself (`recipes.helpers.outcome`).

Protecting a change of state
----------------------------

An interrupt can leave a change of state half done. `try` and `finally` do not prevent that, because
the interrupt can also arrive inside the `finally` block. So nodes and the protocol of blocking
stubs run on other threads, where Python runs no signal handlers.

A simulation runs its event loop on the caller's thread. It uses `InterruptibleRunner`, which wraps
the program's signal handlers, and delays an interrupt until the current callback of the loop has
returned. Here too, the simpler designs fail:

- Catching the interrupt around `run_until_complete` is too late, because the callback has already
  been cut short. Also, asyncio passes on only `KeyboardInterrupt` and `SystemExit`. It stores any
  other interrupt in a task, or logs it, and continues.
- `loop.add_signal_handler` runs a handler between two callbacks. But it replaces the program's
  handler, it does not exist on Windows, and it waits for ever if a callback never returns.
- Any other delay without a limit has that last fault too: Ctrl-C could not end an endless command.
  So after `DELAY_MAX`, or if the signal arrives again, the interrupt is raised inside the callback.
  The state may then be inconsistent, and the simulation ends without further checks.
"""

import asyncio
import contextvars
import inspect
import signal
import threading
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import pairwise
from types import FrameType, TracebackType
from typing import Any, Final, TypeVar

from liferaft.system.signals import signal_main_thread

ResultT = TypeVar("ResultT")
_Handler = Callable[[int, FrameType | None], object]

DELAY_MAX: Final = 1.0
"""Seconds that an interrupt waits for a callback of an event loop, which may never return."""

_SIGNALS: Final = tuple(each for each in signal.Signals if each.name.startswith("SIG"))
"""On Windows, `Signals` also has CTRL_C_EVENT, which `getsignal` refuses."""

_FROM_OTHER_THREAD: Final = "_liferaft_from_other_thread"


def signal_of(error: BaseException) -> int | None:
    """Return the signal whose handler has raised `error`; None if `error` is no interrupt.

    An `Exception` is never an interrupt: each `except Exception` of any library would catch it.
    """
    if issubclass(type(error), Exception | asyncio.CancelledError | GeneratorExit):
        return None
    if threading.current_thread() is not threading.main_thread():
        return None
    # A user's class may override the attribute.
    entry: TracebackType | None = vars(BaseException)["__traceback__"].__get__(error)
    while entry is not None:
        if (number := _signal_handled_by(entry.tb_frame)) is not None:
            return number
        entry = entry.tb_next
    # Python's own handler has no frame, so a method that raises this class looks the same.
    is_ctrl_c = type(error) is KeyboardInterrupt and not hasattr(error, _FROM_OTHER_THREAD)
    return signal.SIGINT if is_ctrl_c else None


def note_thread(error: BaseException) -> None:
    """Keep a worker's `KeyboardInterrupt` from counting as Ctrl-C if the main thread raises it."""
    if type(error) is KeyboardInterrupt and not is_interrupt(error):
        setattr(error, _FROM_OTHER_THREAD, True)


def _signal_handled_by(frame: FrameType) -> int | None:
    """Return the signal if the frame is that of a handler: it got a signal number and a frame."""
    # Many handlers replace themselves before they raise. Their arguments remain.
    names, rest, _, values = inspect.getargvalues(frame)
    arguments = [values.get(name) for name in names]
    if rest is not None and type(values.get(rest)) is tuple:  # as in `lambda *_: sys.exit()`
        arguments += values[rest]
    for number, following in pairwise(arguments):
        if type(following) is FrameType and isinstance(number, int) and number in _SIGNALS:
            return number
    if all(name in values for name in names):
        return None
    # Others delete their unused arguments.
    for number in _SIGNALS:
        if getattr(signal.getsignal(number), "__code__", None) is frame.f_code:
            return number
    return None


def is_interrupt(error: BaseException) -> bool:
    """Return whether a signal handler has raised `error`, and not the code that was running."""
    return signal_of(error) is not None


def raise_if_interrupt(error: BaseException) -> None:
    """Pass an interrupt on. Code that catches `BaseException` calls this first."""
    if is_interrupt(error):
        raise error


def raise_on_loop_if_interrupt(error: BaseException) -> None:
    """Pass an interrupt on from a task that is never awaited, and that must finish its call.

    asyncio raises `KeyboardInterrupt` and `SystemExit` in the code that runs the loop, and passes
    other interrupts to the loop's exception handler.
    """
    if is_interrupt(error):
        asyncio.get_running_loop().call_soon(raise_if_interrupt, error)


@contextmanager
def raising_unhandled_interrupts(loop: asyncio.AbstractEventLoop) -> Iterator[None]:
    """Stop the loop at an interrupt that it would only log, and raise that after the block."""
    interrupts: list[BaseException] = []

    def handle(_: object, context: dict[str, Any]) -> None:
        if (error := context.get("exception")) is not None and is_interrupt(error):
            interrupts.append(error)
            loop.stop()
        else:
            loop.default_exception_handler(context)

    loop.set_exception_handler(handle)
    try:
        yield
    finally:
        loop.set_exception_handler(None)
        if interrupts:
            raise interrupts[0] from None


class InterruptibleRunner:
    """Runs a loop on the caller's thread, and raises the exceptions of signal handlers there.

    asyncio would store such an exception in some task, or log it, and continue after a callback
    that has done half of its work. Here the exception stops the loop between two callbacks.

    After `DELAY_MAX`, or at a second signal, it is also raised inside the running callback. That
    *damages* the loop, because the callback has done only a part of its work: `on_damage` is called
    when the loop has stopped.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, on_damage: Callable[[], None] = lambda: None
    ) -> None:
        self._loop = loop
        self._on_damage = on_damage
        self._context = contextvars.copy_context()
        self._interrupt: BaseException | None = None
        self._repeater: _Repeater | None = None
        self._is_active = False
        self._is_delaying = False
        self._is_damaged = False

    @property
    def was_interrupted(self) -> bool:
        """Whether an interrupt has ended the last run."""
        return self._interrupt is not None

    def run(self, main: Callable[[], Coroutine[Any, Any, ResultT]]) -> ResultT:
        """Run an async function, and return its result. An interrupt cancels it."""

        def run() -> ResultT:
            task = self._loop.create_task(main(), context=self._context)
            try:
                return self._loop.run_until_complete(task)
            finally:
                task.cancel()

        return self.call(run)

    def call(self, run_loop: Callable[[], ResultT]) -> ResultT:
        """Call a function that runs the loop once."""
        self._interrupt = None
        self._is_damaged = False
        self._is_active = True
        try:
            with ExitStack() as stack:
                self._wrap_handlers(stack)
                stack.callback(self._end_repeater)
                stack.callback(self._settle)
                self._is_delaying = True
                try:
                    self._raise_interrupt()
                    return run_loop()
                finally:
                    self._is_delaying = False
        finally:
            self._is_active = False
            self._raise_interrupt()

    def _raise_interrupt(self) -> None:
        if self._interrupt is not None:
            # Any other exception is only a consequence.
            raise self._interrupt from None

    def _wrap_handlers(self, stack: ExitStack) -> None:
        if threading.current_thread() is not threading.main_thread():
            return
        for number in _SIGNALS:
            if callable(handler := signal.getsignal(number)):
                wrapper = partial(self._handle, handler)
                stack.callback(_restore, number, wrapper, handler)
                signal.signal(number, wrapper)

    def _handle(self, handler: _Handler, number: int, frame: FrameType | None) -> None:
        if self._repeater is not None and number == self._repeater.number:
            if self._loop.is_running():
                self._is_damaged = True
                self._raise_interrupt()
            return
        if not self._is_active:  # The program may have kept this handler.
            handler(number, frame)
            return
        try:
            handler(number, frame)
        except BaseException as error:  # noqa: BLE001 - `call` raises it
            if self._interrupt is not None:
                return
            self._interrupt = error
            if self._is_delaying:
                self._stop(number, handler)

    def _stop(self, number: int, handler: _Handler) -> None:
        self._loop.stop()
        self._loop.call_soon_threadsafe(lambda: None)  # This wakes a loop that waits.
        self._repeater = _Repeater(number, partial(self._handle, handler))

    def _settle(self) -> None:
        if self._interrupt is None:
            return
        try:
            # A callback that stops the loop may be waiting. It would end the next run.
            if not self._is_damaged:
                self._loop.stop()
                self._loop.run_forever()
        finally:
            if self._is_damaged:
                self._on_damage()

    def _end_repeater(self) -> None:
        if self._repeater is not None:
            self._repeater.end()
            self._repeater = None


def _restore(number: int, own: _Handler, previous: _Handler | int | None) -> None:
    # The program may have set another handler meanwhile.
    if signal.getsignal(number) is own:
        signal.signal(number, previous)


class _Repeater:
    """Calls a signal handler on the main thread every `DELAY_MAX` seconds, until `end`."""

    def __init__(self, number: int, handler: _Handler) -> None:
        self.number: Final = number
        # The program's handler may have restored the default, which would end the process.
        self._restore = partial(_restore, number, handler, signal.signal(number, handler))
        self._has_ended = threading.Event()
        self._thread = threading.Thread(target=self._run, name="liferaft-interrupt", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while not self._has_ended.wait(DELAY_MAX):
            signal_main_thread(self.number)

    def end(self) -> None:
        self._has_ended.set()
        self._thread.join()
        self._restore()
