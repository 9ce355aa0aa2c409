"""Which timeout ends a call, and the error if the server notices the deadline before the client."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

import liferaft
from liferaft.rpc.runtime.stub import core_of
from tools.memory_network import MemoryNetwork

ADDRESS = "memory:slow"


class Slow:
    async def hang(self) -> None:
        await asyncio.Event().wait()

    async def give_up(self) -> None:
        raise liferaft.DeadlineExceeded("a nested call was late")

    async def numbers(self) -> AsyncIterator[int]:
        await self.give_up()
        yield 1


def test_only_a_command_that_may_have_run_has_an_unknown_outcome() -> None:
    late = [liferaft.DeadlineExceeded, liferaft.NotStarted, liferaft.CommandTimedOut]

    assert all(issubclass(each, liferaft.DeadlineExceeded) for each in late)
    assert [False, False, True] == [issubclass(each, liferaft.OutcomeUnknown) for each in late]


@pytest.mark.looptime(noop_cycles=0)
async def test_a_deadline_that_the_server_reports_is_a_late_command() -> None:
    network = MemoryNetwork()
    async with await liferaft.aserve(Slow(), ADDRESS, network=network):
        stub = await liferaft.aconnect(Slow, ADDRESS, network=network)
        with pytest.raises(liferaft.CommandTimedOut, match="nested"):
            await stub.give_up()
        with pytest.raises(liferaft.CommandTimedOut, match="nested"):
            await anext(stub.numbers())
        await liferaft.aclose(stub)


@pytest.mark.looptime(noop_cycles=0)
@pytest.mark.parametrize(("options", "seconds"), [({}, 1), ({"timeout": 10.0}, 10)])
async def test_a_stub_has_the_timeout_of_its_cluster_unless_it_gets_its_own(
    options: dict[str, Any], seconds: float
) -> None:
    network = MemoryNetwork()
    clock = asyncio.get_running_loop().time
    cluster = liferaft.Client(ADDRESS, timeout=1)
    async with await liferaft.aserve(Slow(), ADDRESS, network=network):
        stub = await liferaft.aconnect(Slow, cluster=cluster, network=network, **options)
        began = clock()
        with pytest.raises(liferaft.CommandTimedOut):
            await stub.hang()
        assert pytest.approx(seconds, abs=0.1) == clock() - began
        await liferaft.aclose(stub)


@pytest.mark.parametrize(("options", "seconds"), [({}, 77), ({"timeout": None}, None)])
def test_a_blocking_stub_has_the_timeout_of_its_cluster(
    options: dict[str, Any], seconds: float | None
) -> None:
    with liferaft.serve(Slow(), "127.0.0.1:0") as server:
        cluster = liferaft.Client(server.address, timeout=77)
        stub = liferaft.connect(Slow, cluster=cluster, **options)
        assert seconds == core_of(stub).connection.timeout
        liferaft.close(stub)
