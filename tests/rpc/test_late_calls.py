"""Which timeout ends a call, and the error if the server notices the deadline before the client."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

import liferaft
from liferaft.rpc.runtime import workers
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


class Search:
    """Each method uses up its time on the server, while the client's timer has not fired."""

    def __init__(self) -> None:
        self.jobs: list[workers.Job] = []

    @liferaft.raises(KeyError, TimeoutError)
    def find(self, is_found: bool) -> str:
        self.jobs[-1].deadline = -1.0
        if not is_found:
            raise KeyError("not found so far")
        return "incomplete"

    @liferaft.raises(KeyError, TimeoutError)
    async def afind(self, is_found: bool) -> str:
        return self.find(is_found)


@pytest.mark.looptime(noop_cycles=0)
@pytest.mark.parametrize("is_found", [True, False])
@pytest.mark.parametrize("method", ["find", "afind"])
async def test_no_outcome_of_a_method_that_ends_after_its_deadline_reaches_the_client(
    method: str, is_found: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def note_job(pool: workers.Workers, job: workers.Job, *, is_async: bool) -> None:
        search.jobs.append(job)
        start(pool, job, is_async=is_async)

    search = Search()
    start = workers.Workers.start
    monkeypatch.setattr(workers.Workers, "start", note_job)
    network = MemoryNetwork()
    async with await liferaft.aserve(search, ADDRESS, threads=0, network=network):
        stub = await liferaft.aconnect(Search, ADDRESS, network=network)
        with pytest.raises(liferaft.CommandTimedOut, match="during the call"):
            await getattr(stub, method)(is_found)
        await liferaft.aclose(stub)
