"""`Joiner`: requests share calls of the cluster, and keep their own results."""

import asyncio

import pytest

from liferaft import DeadlineExceeded
from liferaft_etcd.errors import EtcdError
from liferaft_etcd.joining import CALL_BYTES_MAX, CALLS_MAX, Joiner

pytestmark = pytest.mark.looptime(noop_cycles=0)


class Lab:
    """Each call takes a second. A negative item fails alone, and 0 fails its whole call."""

    def __init__(self, items_max: int = 3) -> None:
        self.calls: list[object] = []
        self.joiner = Joiner(self.together, self.alone, timeout=2.5, items_max=items_max)

    async def together(self, items: list[int]) -> list[int | None]:
        self.calls.append(items)
        await asyncio.sleep(1)
        if 0 in items:
            raise DeadlineExceeded("it may have been executed")
        return [10 * each if each > 0 else None for each in items]

    async def alone(self, item: int) -> int:
        self.calls.append(item)
        await asyncio.sleep(1)
        if item < 0:
            raise ValueError(item)
        return 10 * item

    async def outcomes(self, *items: int, size_bytes: int = 0) -> list[object]:
        futures = [self.joiner.submit(each, size_bytes) for each in items]
        found = await asyncio.gather(*futures, return_exceptions=True)
        return [type(each) if isinstance(each, Exception) else each for each in found]


async def test_the_items_of_an_iteration_share_calls_and_keep_their_errors() -> None:
    lab = Lab()

    assert [10, ValueError, 30, 40] == await lab.outcomes(1, -2, 3, 4)
    assert [[1, -2, 3], 4, -2] == lab.calls


async def test_the_items_of_a_call_that_may_have_been_executed_are_not_repeated() -> None:
    lab = Lab()

    assert [DeadlineExceeded] * 2 == await lab.outcomes(1, 0)
    assert [[1, 0]] == lab.calls


async def test_large_items_have_their_own_calls() -> None:
    lab = Lab()
    await lab.outcomes(1, 2, size_bytes=CALL_BYTES_MAX)

    assert [1, 2] == lab.calls


async def test_an_item_is_not_executed_after_its_time_or_its_cancellation() -> None:
    lab = Lab(items_max=1)
    lab.joiner.submit(7).cancel()
    outcomes = await lab.outcomes(*[1] * (3 * CALLS_MAX), 2)

    assert [10] * (3 * CALLS_MAX) + [EtcdError] == outcomes
    assert {1} == set(lab.calls)
