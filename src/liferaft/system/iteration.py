"""Keeps a generator that was interrupted from ending as if it were complete.

Any exception finishes a generator, even a timeout that its reader has set for one item. The end of
an event loop also closes the async generators that ran on it. In both cases Python then reports
that there are no more items, so a reader that asks again takes a part of a listing for the whole.
"""

import functools
import inspect
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Iterator
from typing import Any, Final, TypeVar, cast

from liferaft.errors import UsageError

FunctionT = TypeVar("FunctionT", bound=Callable[..., Iterator[Any] | AsyncIterator[Any]])

_INTERRUPTED: Final = (
    "this iterator cannot continue after a timeout, a cancellation or an error, and items may be"
    " missing. Start a new watch or listing"
)


def never_cut_short(function: FunctionT) -> FunctionT:
    """Make a generator function's iterators raise `UsageError` if they are read after a failure.

    They then end without an error only after their last item, or after the reader has closed them.
    Each generator that liferaft returns to an application needs this decorator.
    """
    guard = _AsyncItems if inspect.isasyncgenfunction(function) else _Items

    @functools.wraps(function)
    def start(*args: Any, **kwargs: Any) -> Any:
        return guard(function(*args, **kwargs))

    return cast("FunctionT", start)  # The guard has all methods of a generator.


class _Items(Generator[Any, None, None]):
    def __init__(self, items: Any) -> None:
        self._items = items
        self._may_end = False

    def send(self, value: None) -> Any:
        if self._items.gi_frame is None and not self._may_end:  # A finished generator has no frame.
            raise UsageError(_INTERRUPTED)
        try:
            return self._items.send(value)
        except StopIteration:
            self._may_end = True
            raise

    def throw(self, *error: Any) -> Any:
        return self._items.throw(*error)

    def close(self) -> None:
        self._may_end = True
        self._items.close()


class _AsyncItems(AsyncGenerator[Any, None]):
    def __init__(self, items: Any) -> None:
        self._items = items
        self._may_end = False

    async def asend(self, value: None) -> Any:
        if self._items.ag_frame is None and not self._may_end:
            raise UsageError(_INTERRUPTED)
        try:
            return await self._items.asend(value)
        except StopAsyncIteration:
            self._may_end = True
            raise

    async def athrow(self, *error: Any) -> Any:
        return await self._items.athrow(*error)

    async def aclose(self) -> None:
        self._may_end = True
        await self._items.aclose()
