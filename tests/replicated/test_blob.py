"""Commands make blobs, queries wait for them, and nothing else may have one."""

import asyncio
import dataclasses
from collections.abc import Iterator
from unittest import mock

import pytest

import liferaft
from liferaft.replicated.blob import Blob, load_blob, store_blob
from liferaft.replicated.blob_type import blobs_in
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.serving.waiting import WaitingQueries
from liferaft.storage.blobs.values import id_of
from liferaft.storage.fork import Progress, run_forked
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tests.support.stubs import stub_of


class Files:
    def __init__(self) -> None:
        self.files: dict[str, bytes | Blob] = {}

    def put(self, name: str, data: bytes) -> int:
        self.files[name] = store_blob(data)
        return len(self.files[name])

    def take(self, name: str) -> bytes:
        return load_blob(self.files[name])

    def delay(self, name: str) -> None:
        liferaft.after(1, self._later, self.files[name])

    def _later(self, value: bytes | Blob) -> None:
        self.files["later"] = value

    @liferaft.query
    def get(self, name: str, may_read: bool = True) -> bytes:
        return load_blob(self.files[name], may_read=may_read)


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    """Return a cluster that has the file "a" only on its disks."""
    with SimulatedCluster(Files, settings=Settings()) as running:
        assert 5 == running.run(stub_of(running, Files).put("a", b"first"))
        running.run(running.wait_equal)
        for node in running.world.nodes.values():
            running.run(node.driver.take_snapshot)
        yield running


@pytest.mark.slow
def test_a_query_waits_for_a_slow_disk_without_an_election(cluster: SimulatedCluster) -> None:
    files = stub_of(cluster, Files)
    leader = str(cluster.leader)
    cluster.world.disks[leader].latency = lambda: 1.5
    began = cluster.now
    assert b"first" == cluster.run(files.get("a"))
    assert cluster.now > began + 1.5
    assert leader == cluster.leader
    began = cluster.now
    assert b"first" == cluster.run(files.get("a"))
    assert cluster.now < began + 1


def test_a_query_that_may_not_read_gets_only_a_cached_blob(cluster: SimulatedCluster) -> None:
    files = stub_of(cluster, Files)
    with pytest.raises(TimeoutError):
        cluster.run(asyncio.wait_for(files.get("a", may_read=False), 1))
    assert b"first" == cluster.run(files.get("a")) == cluster.run(files.get("a", may_read=False))


def test_a_watch_gets_a_blob_that_was_read_while_none_waited(cluster: SimulatedCluster) -> None:
    files = stub_of(cluster, Files)
    disk = cluster.world.disks[str(cluster.leader)]
    disk.latency = lambda: 1.5

    async def watch() -> object:
        async with asyncio.timeout(1):
            return await anext(aiter(liferaft.watch(files.get, "a")))

    # Other events also end the cached evaluation, but not always before the second watch.
    with mock.patch.object(WaitingQueries, "_wake"):
        with pytest.raises(TimeoutError):
            cluster.run(watch)
        disk.latency = lambda: 0.001
        cluster.run(asyncio.sleep(3))
        assert b"first" == cluster.run(watch)


def test_a_command_cannot_read_a_blob_or_give_it_to_a_timer(cluster: SimulatedCluster) -> None:
    files = stub_of(cluster, Files)
    cluster.run(files.put("b", b"in memory"))
    with pytest.raises(liferaft.LiferaftError, match="only a query"):
        cluster.run(files.take("b"))
    with pytest.raises(liferaft.LiferaftError, match="cannot take or return a Blob"):
        cluster.run(files.delay("b"))


def test_without_a_node_the_bytes_stay_in_the_state() -> None:
    files = Files()
    files.put("a", b"first")
    assert b"first" == files.get("a") == files.files["a"]


@dataclasses.dataclass
class Wrapped:
    blob: Blob | None


class Taking:
    def put(self, values: list[Wrapped]) -> None:
        pass


class Returning:
    def get(self) -> Wrapped:
        return Wrapped(None)


@pytest.mark.parametrize("cls", [Taking, Returning])
def test_a_blob_is_refused_in_arguments_and_results(cls: type) -> None:
    with pytest.raises(liferaft.InterfaceError, match="cannot take or return a Blob"):
        ReplicatedMachine({"object": cls()})


def test_blobs_are_found_at_any_depth() -> None:
    a, b, c = (Blob(id_of(each)) for each in (b"a", b"b", b"c"))
    state = [{a: (1, Wrapped(b))}, frozenset([c]), Wrapped(None), id_of(b"only bytes")]
    assert {a.id, b.id, c.id} == set(blobs_in(state))


@pytest.mark.slow
async def test_a_long_search_for_blobs_reports_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    files = Files()
    machine = ReplicatedMachine({"Files": files})
    files.files = {str(number): b"" for number in range(10_000)}
    reports = bytearray()
    monkeypatch.setattr(Progress, "report", lambda _: reports.append(1))

    def search() -> bytes:
        reports.clear()
        machine.live_blobs()
        return bytes(reports)

    assert len(await run_forked(search)) >= 2
