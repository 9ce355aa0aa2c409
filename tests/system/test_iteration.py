"""An iterator ends without an error only after its last item, or after its reader has closed it."""

import asyncio
import contextlib

import pytest

from liferaft.errors import UsageError
from liferaft.system.iteration import never_cut_short


@never_cut_short
def numbers(error=None):
    yield 1
    if error is not None:
        raise error
    yield 2


@never_cut_short
async def async_numbers(error=None):
    yield 1
    await asyncio.sleep(0)
    if error is not None:
        raise error
    yield 2


def test_a_complete_iterator_stays_at_its_end() -> None:
    items = numbers()

    assert [1, 2] == list(items)
    assert [] == list(items)


@pytest.mark.parametrize("error", [TimeoutError, KeyboardInterrupt])
def test_each_read_after_an_error_raises(error) -> None:
    items = numbers(error)
    with pytest.raises(error):
        list(items)

    for _ in range(2):
        with pytest.raises(UsageError, match="Start a new watch or listing"):
            next(items)


def test_a_closed_iterator_ends() -> None:
    with contextlib.closing(numbers()) as items:
        next(items)

    assert [] == list(items)


async def test_a_complete_async_iterator_stays_at_its_end() -> None:
    items = async_numbers()

    assert [1, 2] == [each async for each in items]
    assert [] == [each async for each in items]


@pytest.mark.parametrize("error", [TimeoutError, asyncio.CancelledError])
async def test_each_async_read_after_an_error_raises(error) -> None:
    items = async_numbers(error)
    await anext(items)
    with pytest.raises(error):
        await anext(items)

    for _ in range(2):
        with pytest.raises(UsageError, match="Start a new watch or listing"):
            await anext(items)


async def test_a_closed_async_iterator_ends() -> None:
    async with contextlib.aclosing(async_numbers()) as items:
        await anext(items)
    await items.aclose()

    assert [] == [each async for each in items]


def test_an_iterator_that_its_event_loop_has_closed_raises() -> None:
    items = async_numbers()

    async def read():
        return await anext(items)

    asyncio.run(read())

    with pytest.raises(UsageError):
        asyncio.run(read())
