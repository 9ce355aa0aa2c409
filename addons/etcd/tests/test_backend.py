"""The front waits for as long as an overloaded leader asks."""

import asyncio
from collections.abc import Awaitable, Callable
from unittest.mock import AsyncMock, Mock

import pytest

from liferaft import DeadlineExceeded, Overloaded
from liferaft_etcd.backend import Backend
from liferaft_etcd.watches import _next_revisions

pytestmark = pytest.mark.looptime(noop_cycles=0)


def backend_of(store: Mock) -> Backend:
    return Backend(store, stale_store=store, lease_store=store, timeout=7, cluster="c", node="n1")


def follow_changes(backend: Backend) -> Awaitable[object]:
    return _next_revisions(backend, b"", None, 1, may_wait=True)


@pytest.mark.parametrize("use", [Backend.wait_status, Backend.run, follow_changes])
async def test_a_refused_read_is_repeated_after_retry_after(
    use: Callable[[Backend], Awaitable[object]],
) -> None:
    times: list[float] = []

    async def refuse(*_: object, **__: object) -> None:
        times.append(asyncio.get_running_loop().time())
        raise Overloaded("busy", retry_after=7)

    store = Mock(status=refuse, changes=refuse)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(use(backend_of(store)), 10)

    assert pytest.approx([0, 7]) == [each - times[0] for each in times]


async def test_a_write_is_repeated_only_if_it_was_refused_and_time_is_left() -> None:
    backend, busy = backend_of(Mock()), Overloaded("busy", retry_after=1)

    assert 5 == await backend.call(AsyncMock(side_effect=[busy, busy, 5]))
    with pytest.raises(DeadlineExceeded):
        await backend.call(AsyncMock(side_effect=[DeadlineExceeded("unknown"), 5]))
    with pytest.raises(Overloaded):
        await backend.call(AsyncMock(side_effect=[busy] * 8 + [5]))
