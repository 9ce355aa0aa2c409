"""The replies to slow queries are kept for their copies, within limits of size and time."""

import asyncio
import itertools
from unittest.mock import Mock

import pytest

from liferaft.replicated.serving import query_queue
from liferaft.replicated.serving.query_queue import QueryQueue

pytestmark = pytest.mark.looptime(noop_cycles=0)


async def executed(queue: QueryQueue, *numbers: int) -> list[int]:
    """Send queries with replies of 100 bytes, and return the numbers of those that are executed."""
    answer = Mock(return_value=bytes(100))
    for number in numbers:
        call = Mock(number=number, object="Shop", method="report", metadata=None)
        queue.run(Mock(session=b"client", call=call, deadline=None), answer)
    await asyncio.sleep(1.0)
    return [each.args[0].call.number for each in answer.call_args_list]


@pytest.fixture(autouse=True)
def space_for_two_replies(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(query_queue, "REPLY_BYTES_MAX", 200)


def slow_queue() -> QueryQueue:
    """Return a queue in which each query seems to take a second."""
    return QueryQueue(itertools.count(0.0).__next__, lambda _: None)


async def test_a_reply_beyond_the_size_limit_is_not_kept() -> None:
    queue = slow_queue()
    await executed(queue, 1, 2, 3)

    assert [3] == await executed(queue, 1, 2, 3)


async def test_old_replies_make_room_for_new_ones() -> None:
    queue = slow_queue()
    await executed(queue, 1, 2)
    await asyncio.sleep(10.0)

    assert [1, 3] == await executed(queue, 1, 3)
    assert [] == await executed(queue, 1, 3)
