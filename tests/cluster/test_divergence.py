"""A replica with another state is found and stops; equal replicas continue.

The clusters are simulated, with the code of real nodes in virtual time.
"""

import asyncio
import logging
import signal
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import pytest

from liferaft import query
from liferaft.cluster.divergence import (
    COMPARISON_OBJECT,
    KEPT,
    READY_AFTER,
    Comparison,
    ReplicaComparison,
    ReplicaDigest,
    digested,
)
from liferaft.cluster.node import ClusterNode
from liferaft.errors import ConfigurationError, InvariantViolated, ReplicaDiverged, Unreachable
from liferaft.raft.types import Configuration, NodeId
from liferaft.sim.environment.faulty_disk import FaultyDisk
from liferaft.sim.environment.loop import run_simulated
from liferaft.sim.world import Settings
from liferaft.storage.disk import SystemDisk
from liferaft.storage.fork import STALL_TIMEOUT
from liferaft.testing.simulated import SimulatedCluster
from tests.cluster.harness import AwaitedProposal, NodeCluster

INTERVAL = 2.0
FOUND_WITHIN = 3 * INTERVAL
"""The next checkpoint may be skipped, and the digests must be exchanged."""

THREE = Configuration(voters=("n1", "n2", "n3"))


def _digest(index: int, lines: str) -> ReplicaDigest:
    return ReplicaDigest(index, {"Book.lines": lines}, None)


# Whole clusters.


ODD: list[object] = []
"""The ids of the replicas that execute commands differently."""

CHANCE = Random(1)


def _is_odd(replica: object) -> bool:
    return any(replica is each for each in ODD)


class Register:
    """A list of numbers. The replicas in `ODD` store other numbers, as if they had drawn them."""

    def __init__(self) -> None:
        self._numbers: dict[int, float] = {}

    def add(self, number: int) -> None:
        is_odd = _is_odd(self)
        self._numbers[number] = CHANCE.random() if is_odd else 0.5

    def tell(self, number: int) -> float:
        is_odd = _is_odd(self)
        return CHANCE.random() if is_odd else number

    @query
    def numbers(self) -> dict[int, float]:
        return self._numbers


@pytest.fixture(autouse=True)
def _nobody_is_odd() -> Iterator[None]:
    yield
    ODD.clear()


def _settings(interval: float = INTERVAL) -> Settings:
    return Settings(compare_interval=interval)


async def _write(stub: Any, seconds: float, cluster: SimulatedCluster) -> None:
    number, until = 0, cluster.now + seconds
    while cluster.now < until:
        number += 1
        await stub.add(number)
        await asyncio.sleep(0.1)


def _compared(cluster: SimulatedCluster) -> list[int]:
    world = cluster.world
    return [node.status().compared_index for _, node in sorted(world.nodes.items())]


@pytest.mark.parametrize("is_leader", [True, False])
def test_a_replica_with_another_state_stops_and_the_others_continue(
    is_leader: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """This includes the leader; another node is then elected."""
    odd: list[NodeId] = []
    down: list[NodeId] = []
    written: list[int] = []

    async def story(cluster: SimulatedCluster) -> None:
        stub = cluster.stub(Register)
        await stub.add(0)
        leader = await cluster.wait_leader()
        odd.append(next(each for each in cluster.nodes if (each == leader) is is_leader))
        ODD.append(cluster.replica(odd[0]))
        await _write(stub, FOUND_WITHIN, cluster)
        down.extend(cluster.down)
        await stub.add(-1)
        written.append(len(await stub.numbers()))

    with (
        pytest.raises(
            InvariantViolated,
            match=r"majority: Register\._numbers differs .*liferaft member replace",
        ),
        SimulatedCluster(Register, settings=_settings(), seed=3) as cluster,
    ):
        cluster.run(lambda: story(cluster))

    assert odd == down
    assert written[0] > 2
    assert f"node {odd[0]} ends" in caplog.text
    others = [each for each in ("n1", "n2", "n3") if each not in odd]
    assert any(f"node {each}: the replicas differ" in caplog.text for each in others)


def test_without_a_majority_for_one_state_all_nodes_stop() -> None:
    """The command draws a different number on each node, so no state is right."""
    down: list[NodeId] = []

    async def story(cluster: SimulatedCluster) -> None:
        ODD.extend(cluster.replica(each) for each in cluster.nodes)
        stub = cluster.stub(Register, timeout=1.0)
        writing = asyncio.create_task(_write(stub, 60.0, cluster))
        while len(cluster.down) < len(cluster.nodes) and cluster.now < 60.0:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        down.extend(cluster.down)
        writing.cancel()
        await asyncio.gather(writing, return_exceptions=True)

    with (
        pytest.raises(
            InvariantViolated,
            match=r"equal replicas: .*no majority has the same state: Register\._numbers differs",
        ),
        SimulatedCluster(Register, settings=_settings(), seed=3) as cluster,
    ):
        cluster.run(lambda: story(cluster))

    assert ["n1", "n2", "n3"] == down


def test_different_results_with_equal_states_are_logged_only(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The states are equal, and each client gets only one result for a call."""
    with SimulatedCluster(Register, settings=_settings(), seed=3) as cluster:

        async def story() -> None:
            stub = cluster.stub(Register)
            ODD.append(cluster.replica("n2"))
            for number in range(80):
                await stub.tell(number)
                await asyncio.sleep(0.1)

        cluster.run(story)
        assert [] == cluster.down

    reported = [record.getMessage() for record in caplog.records if record.levelno == logging.ERROR]
    assert reported
    assert all("node n2: its state" in each and "some results" in each for each in reported)


def test_equal_replicas_continue_and_report_the_compared_index(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with SimulatedCluster(Register, settings=_settings(), seed=3) as cluster:

        async def story() -> None:
            stub = cluster.stub(Register)
            await _write(stub, 5.0, cluster)
            leader = await cluster.wait_leader()
            cluster.crash(leader)
            await _write(stub, 5.0, cluster)
            await cluster.restart(leader)
            await _write(stub, 5.0, cluster)

        cluster.run(story)
        assert [] == cluster.down
        assert all(index > 100 for index in _compared(cluster))

    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


def test_a_node_of_an_older_program_is_left_out(caplog: pytest.LogCaptureFixture) -> None:
    """It does not have the object for comparisons, and sends no digest."""
    with SimulatedCluster(Register, settings=_settings(), seed=3) as cluster:

        async def story() -> None:
            old = cluster.world.nodes["n3"]
            assert isinstance(old, ClusterNode)
            del old._server.dispatchers[COMPARISON_OBJECT]
            await old.comparison.stop()
            await _write(cluster.stub(Register), 10.0, cluster)

        cluster.run(story)
        assert [] == cluster.down
        first, second, third = _compared(cluster)

    assert first > 50
    assert second > 50
    assert 0 == third
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


def test_with_an_interval_of_zero_nothing_is_compared() -> None:
    with SimulatedCluster(Register, settings=_settings(0.0), seed=3) as cluster:

        async def story() -> None:
            stub = cluster.stub(Register)
            ODD.append(cluster.replica("n2"))
            await _write(stub, 10.0, cluster)

        cluster.run(story)
        assert [0, 0, 0] == _compared(cluster)


def test_a_diverged_node_stops_answering_at_once() -> None:
    """It stops answering at once, before the code that runs it has stopped it."""

    async def story() -> None:
        cluster = NodeCluster(1)
        await cluster.start()
        node = await cluster.leader()
        driver, reason = node.driver, ReplicaDiverged("its state is another one")
        waiting = AwaitedProposal()
        driver.fail(reason)
        driver.propose([b"x"], [waiting])
        assert None is await waiting.outcome
        assert driver.is_stopped
        assert reason is node.failure
        await cluster.stop()

    run_simulated(story)


# One real comparison with simulated other nodes.


class Machine:
    """A state machine whose state is one word."""

    checkpoint_interval = INTERVAL

    def __init__(self) -> None:
        self.state = b"right"
        self.error: ConfigurationError | None = None
        self.checkpoint: Callable[[int, int | None], None] | None = None

    def watch(self, interval: float, on_checkpoint: Callable[[int, int | None], None]) -> None:
        assert INTERVAL == interval
        self.checkpoint = on_checkpoint

    def digest_pieces(self) -> Iterator[tuple[str, bytes]]:
        if self.error is not None:
            raise self.error
        yield "Book.lines", self.state

    def reach(self, index: int) -> None:
        assert self.checkpoint is not None
        self.checkpoint(index, None)


class Others:
    """The other nodes. Each that is present accepts every digest."""

    def __init__(self, *names: NodeId) -> None:
        self.names = set(names)
        self.reported: list[tuple[NodeId, NodeId, int]] = []
        self.answer: Callable[[ReplicaDigest], ReplicaDigest | None] = lambda digest: digest

    @asynccontextmanager
    async def reach(self, node_id: NodeId) -> AsyncIterator[ReplicaComparison]:
        if node_id not in self.names:
            raise Unreachable("it is down")
        yield Other(self, node_id)


class Other:
    """The connection to one of them."""

    def __init__(self, others: Others, node_id: NodeId) -> None:
        self._others = others
        self._node_id = node_id

    async def compare(
        self, cluster_id: str, node_id: NodeId, digest: ReplicaDigest
    ) -> ReplicaDigest | None:
        assert "c" == cluster_id
        self._others.reported.append((self._node_id, node_id, digest.index))
        return self._others.answer(digest)


class PreparedDisk(FaultyDisk):
    """A disk that records when a fork was prepared."""

    def __init__(self, random: Random) -> None:
        super().__init__(random)
        self.ready_at: list[float] = []

    async def prepare_background_write(self) -> None:
        self.ready_at.append(asyncio.get_running_loop().time())


class Seat:
    """The comparison of one node."""

    def __init__(self, others: Others) -> None:
        self.machine = Machine()
        self.disk = PreparedDisk(Random(1))
        self.failures: list[ReplicaDiverged] = []
        self.others = others
        self.comparison = Comparison(
            "n1",
            lambda: "c",
            self.machine,
            interval=INTERVAL,
            disk=self.disk,
            reach=others.reach,
            configuration=lambda: THREE,
            on_diverged=self._fail,
        )
        self.on_failure: Callable[[], None] = lambda: None

    def _fail(self, error: ReplicaDiverged) -> None:
        self.failures.append(error)
        self.on_failure()


def test_a_stopped_node_gets_the_digest_after_its_return() -> None:
    """Until then there is no decision, although the node that answers has another state."""

    async def story() -> None:
        seat = Seat(Others("n2"))
        seat.others.answer = lambda digest: _digest(digest.index, "other")
        seat.machine.reach(5)
        await asyncio.sleep(10.0)
        assert [] == seat.failures
        seat.others.names.add("n3")
        await asyncio.sleep(10.0)
        assert 1 == len(seat.failures)
        assert ("n3", "n1", 5) in seat.others.reported
        await seat.comparison.stop()

    run_simulated(story)


def test_a_fork_is_prepared_shortly_before_each_checkpoint() -> None:
    """The fork is then short, so the node is blocked for a moment only."""

    async def story() -> None:
        loop = asyncio.get_running_loop()
        begin = loop.time()
        seat = Seat(Others("n2", "n3"))
        await asyncio.sleep(10 * INTERVAL)
        assert [begin + READY_AFTER * INTERVAL] == seat.disk.ready_at
        for index in range(1, 4):
            seat.machine.reach(index)
            checkpoint = loop.time()
            await asyncio.sleep(INTERVAL)
            assert [checkpoint + READY_AFTER * INTERVAL] == seat.disk.ready_at[index:]
        seat.machine.reach(4)
        await asyncio.sleep((READY_AFTER - 0.1) * INTERVAL)
        seat.machine.reach(5)
        await asyncio.sleep(INTERVAL)
        assert 5 == len(seat.disk.ready_at)
        seat.machine.reach(6)
        await seat.comparison.stop()
        await asyncio.sleep(INTERVAL)
        assert 5 == len(seat.disk.ready_at)

    run_simulated(story)


def test_a_slower_node_sends_its_digest_later() -> None:
    async def story() -> None:
        seat = Seat(Others("n2", "n3"))
        seat.others.answer = lambda _: None
        seat.machine.reach(5)
        await asyncio.sleep(60.0)
        assert 2 == len(seat.others.reported)
        for node_id in ("n2", "n3"):
            found = await seat.comparison.compare("c", node_id, _digest(5, "other"))
            assert found is not None
            assert 5 == found.index
        await asyncio.sleep(0.1)
        assert 1 == len(seat.failures)
        await seat.comparison.stop()

    run_simulated(story)


def test_a_node_stops_only_after_all_others_have_its_digest() -> None:
    """The remaining nodes would otherwise wait for the digest of a node that has stopped."""

    async def story() -> None:
        seat = Seat(Others("n2", "n3"))
        seat.others.answer = lambda digest: _digest(digest.index, "other")
        told_then: list[int] = []
        seat.on_failure = lambda: told_then.append(len(seat.others.reported))
        for node_id in ("n2", "n3"):
            await seat.comparison.compare("c", node_id, _digest(5, "other"))
        seat.machine.reach(5)
        await asyncio.sleep(1.0)
        assert [2] == told_then
        await seat.comparison.stop()

    run_simulated(story)


def test_digests_of_nodes_that_are_not_members_are_ignored() -> None:
    async def story() -> None:
        seat = Seat(Others())
        seat.machine.reach(5)
        await asyncio.sleep(1.0)
        assert await seat.comparison.compare("other", "n2", _digest(5, "x")) is None
        for node_id in ("n8", "n9", "n1"):
            await seat.comparison.compare("c", node_id, _digest(5, "x"))
        await asyncio.sleep(20.0)
        assert [] == seat.failures
        assert ["n1"] == list(seat.comparison.reported)
        assert "x" != seat.comparison.reported["n1"][5].parts["Book.lines"]
        await seat.comparison.stop()

    run_simulated(story)


def test_checkpoints_in_quick_succession_are_skipped() -> None:
    async def story() -> None:
        seat = Seat(Others("n2", "n3"))
        for index in range(1, 50):
            seat.machine.reach(index)
            await asyncio.sleep(0.01)
        assert 2 == len(seat.others.reported)
        await asyncio.sleep(INTERVAL)
        seat.machine.reach(50)
        await asyncio.sleep(0.1)
        assert 50 == seat.comparison.compared_index
        await seat.comparison.stop()

    run_simulated(story)


def test_the_number_of_stored_digests_per_node_is_limited() -> None:
    async def story() -> None:
        seat = Seat(Others())
        for index in range(1, 2 * KEPT):
            await seat.comparison.compare("c", "n2", _digest(index, "x"))
        assert KEPT == len(seat.comparison.reported["n2"])
        await seat.comparison.stop()

    run_simulated(story)


def test_a_state_that_cannot_be_encoded_is_logged_and_the_node_continues(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def story() -> None:
        seat = Seat(Others("n2", "n3"))
        seat.machine.error = ConfigurationError("no type for it")
        seat.machine.reach(5)
        await asyncio.sleep(1.0)
        assert [] == seat.others.reported
        await seat.comparison.stop()

    run_simulated(story)
    assert "cannot be compared with the other nodes'" in caplog.text


async def test_a_hanging_comparison_is_killed_and_the_next_checkpoint_is_compared(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def hanging() -> Iterator[tuple[str, bytes]]:
        yield "Book.lines", b""
        signal.pause()

    seat, disk = Seat(Others("n2", "n3")), SystemDisk()
    seat.machine.checkpoint_interval = 0.0  # no checkpoint is skipped
    monkeypatch.setattr(seat.disk, "write_in_background", disk.write_in_background)
    monkeypatch.setattr(signal, "setitimer", lambda *_: None)  # only the parent ends the child
    with monkeypatch.context() as patch:
        patch.setattr(seat.machine, "digest_pieces", hanging)
        disk._stall_timeout = 0.02
        seat.machine.reach(5)
    await asyncio.gather(*seat.comparison._tasks)
    assert "the other nodes': the forked process made no progress" in caplog.text

    disk._stall_timeout = STALL_TIMEOUT
    seat.machine.reach(6)
    await asyncio.gather(*seat.comparison._tasks)
    await seat.comparison.stop()
    assert (6, []) == (seat.comparison.compared_index, seat.failures)


def test_each_piece_of_a_comparison_counts_as_progress() -> None:
    """Otherwise the comparison of a large state would be killed."""
    pieces = iter([("Book.lines", b"first"), ("Book.lines", b"second")])
    next(digested(pieces))

    assert [("Book.lines", b"second")] == list(pieces)
