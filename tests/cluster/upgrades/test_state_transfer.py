"""Entries are executed only by the code for which they were written."""

import asyncio
from collections.abc import Callable, Iterator
from typing import Protocol
from unittest.mock import patch

import pytest

import liferaft
from liferaft.cluster.engine.apply_queue import Halt
from liferaft.cluster.upgrades.state_transfer import StateTransfer
from liferaft.errors import CannotApply, LiferaftError, Refused, RemoteError
from liferaft.raft.types import NodeId
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tests.support.stubs import stub_of


class Till(Protocol):
    def sell(self, price: int) -> int: ...
    def total(self) -> int: ...


class OldTill:
    def __init__(self) -> None:
        self.sum: int = 0

    def sell(self, price: int) -> int:
        self.sum += price
        return self.sum

    @liferaft.query
    def total(self) -> int:
        return self.sum


class NewTill(OldTill):
    def sell(self, price: int) -> int:
        self.sum += price + 10
        return self.sum


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    """Yield a cluster in which three things were sold for 100 each, with the old code."""
    # Without snapshots, a start after a crash applies the whole log again.
    with SimulatedCluster({"Till": OldTill}, seed=1, settings=Settings()) as simulated:
        till = stub_of(simulated, Till, "Till")
        for _ in range(3):
            simulated.run(till.sell(100))
        yield simulated


def deploy(cluster: SimulatedCluster, till: Callable[[], OldTill]) -> None:
    """Let nodes that start from now on use this code."""
    cluster.world._objects = lambda: {"Till": till()}


async def stop_in_order(cluster: SimulatedCluster, *node_ids: NodeId) -> None:
    await asyncio.gather(*(cluster.world.shut_down(node_id) for node_id in node_ids))


def machine(cluster: SimulatedCluster, node_id: NodeId) -> ReplicatedMachine:
    found = cluster.world.nodes[node_id].machine
    assert isinstance(found, ReplicatedMachine)
    return found


@pytest.mark.slow
def test_a_rolling_change_of_the_code_changes_no_earlier_result(cluster: SimulatedCluster) -> None:
    deploy(cluster, NewTill)
    for node_id in cluster.nodes:
        cluster.run(stop_in_order(cluster, node_id))
        cluster.run(cluster.restart(node_id))
        cluster.run(cluster.wait_leader)
        cluster.sleep(5.0)
    till = stub_of(cluster, Till, "Till")

    assert 300 == cluster.run(till.total())
    assert 410 == cluster.run(till.sell(100))
    cluster.run(cluster.wait_equal)
    assert [410, 410, 410] == [cluster.replica(node_id).sum for node_id in cluster.nodes]


@pytest.mark.slow
@pytest.mark.parametrize("order", [("n1", "n2", "n3"), ("n3", "n1", "n2"), ("n2", "n3", "n1")])
def test_nodes_that_stop_one_after_the_other_under_load_leave_nothing_to_apply(
    cluster: SimulatedCluster, order: tuple[NodeId, ...]
) -> None:
    """Without an orderly stop, unapplied commands would stay in the log of the last node."""
    sold: list[int] = []

    async def sell_until_stopped() -> None:
        till = stub_of(cluster, Till, "Till", timeout=60.0)
        while True:
            try:
                sold.append(await till.sell(1))
            except LiferaftError:
                return

    async def stop_under_load() -> None:
        clients = [asyncio.create_task(sell_until_stopped()) for _ in range(5)]
        for node_id in order:
            await asyncio.sleep(0.05)
            await stop_in_order(cluster, node_id)
        for client in clients:
            client.cancel()
        await asyncio.gather(*clients, return_exceptions=True)

    cluster.run(stop_under_load)
    deploy(cluster, NewTill)

    async def start_all() -> None:
        for node_id in cluster.nodes:
            await cluster.restart(node_id)

    cluster.run(start_all)
    till = stub_of(cluster, Till, "Till", timeout=30.0)
    total = cluster.run(till.total())

    assert max(sold) <= total <= max(sold) + 5  # one sale of each client may be unanswered
    assert total + 11 == cluster.run(till.sell(1))
    cluster.run(cluster.wait_equal)


@pytest.mark.slow
def test_after_a_crash_of_all_nodes_changed_code_executes_nothing_without_a_decision(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    cluster.kill(*cluster.nodes)
    deploy(cluster, NewTill)

    async def start_all() -> None:
        for node_id in cluster.nodes:
            await cluster.restart(node_id)

    cluster.run(start_all)
    with pytest.raises(LiferaftError):
        cluster.run(stub_of(cluster, Till, "Till", timeout=10.0).sell(100))
    assert [0, 0, 0] == [cluster.replica(node_id).sum for node_id in cluster.nodes]
    assert "--accept-changed-code" in caplog.text

    # Only one node needs the old code: the others take its state.
    deploy(cluster, OldTill)
    cluster.run(cluster.restart("n2"))
    cluster.sleep(10.0)

    assert 300 == cluster.replica("n2").sum
    deploy(cluster, NewTill)
    till = stub_of(cluster, Till, "Till", timeout=30.0)
    assert 410 == cluster.run(till.sell(100))
    cluster.sleep(5.0)
    assert [410, 410] == [cluster.replica(node_id).sum for node_id in ("n1", "n3")]


@pytest.mark.slow
def test_an_operator_can_accept_changed_code(cluster: SimulatedCluster) -> None:
    cluster.kill(*cluster.nodes)
    deploy(cluster, NewTill)

    async def start_all() -> None:
        for node_id in cluster.nodes:
            await cluster.restart(node_id)
        machine(cluster, "n3").accepts_changed_code = True

    cluster.run(start_all)
    till = stub_of(cluster, Till, "Till", timeout=30.0)

    assert 330 == cluster.run(till.total())
    cluster.run(cluster.wait_equal)


@pytest.mark.slow
def test_a_node_with_the_old_code_neither_executes_nor_leads(cluster: SimulatedCluster) -> None:
    deploy(cluster, NewTill)
    for node_id in ("n1", "n2"):
        cluster.run(stop_in_order(cluster, node_id))
        cluster.run(cluster.restart(node_id))
        cluster.sleep(5.0)
    till = stub_of(cluster, Till, "Till", timeout=30.0)

    assert 410 == cluster.run(till.sell(100))
    cluster.sleep(1.0)
    assert 300 == cluster.replica("n3").sum

    async def let_the_old_code_lead() -> None:
        leader = cluster.world.nodes[await cluster.wait_leader()]
        await leader.driver.transfer("n3")

    cluster.run(let_the_old_code_lead)
    assert 520 == cluster.run(till.sell(100))
    assert "n3" != cluster.leader


@pytest.mark.slow
@pytest.mark.parametrize("pause", [0.0, 0.2, 1.0])
def test_the_last_node_with_the_old_code_leaves_its_state_to_the_others(
    cluster: SimulatedCluster, pause: float
) -> None:
    """Otherwise the logs of the others would have commands that no node may execute."""
    old = cluster.run(cluster.wait_leader)
    new = [node_id for node_id in cluster.nodes if node_id != old]
    deploy(cluster, NewTill)
    for node_id in new:
        cluster.run(stop_in_order(cluster, node_id))
        cluster.run(cluster.restart(node_id))
        if node_id == new[0]:
            cluster.sleep(3.0)
            assert 400 == cluster.run(stub_of(cluster, Till, "Till", timeout=30.0).sell(100))
    cluster.sleep(pause)
    cluster.run(stop_in_order(cluster, old))

    assert 510 == cluster.run(stub_of(cluster, Till, "Till", timeout=30.0).sell(100))


def test_a_source_that_has_ended_meanwhile_is_given_up_within_seconds(
    cluster: SimulatedCluster,
) -> None:
    transfer = cluster.world.nodes["n1"]._state_transfer
    cluster.kill("n2")
    began = cluster.now

    assert not cluster.run(transfer._take_state("n2", Halt(1, CannotApply("other code"))))
    assert cluster.now - began < 10


@pytest.mark.slow
def test_without_a_majority_that_runs_the_same_code_no_commands_are_taken(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    """A leader that is alone with its code would acknowledge commands that no other node can
    execute.
    """

    class Third(NewTill):
        def sell(self, price: int) -> int:
            return price

    for node_id, till in (("n1", NewTill), ("n2", Third)):
        cluster.run(stop_in_order(cluster, node_id))
        deploy(cluster, till)
        cluster.run(cluster.restart(node_id))
    cluster.sleep(2.0)
    assert "no majority of its voters" not in caplog.text  # A normal upgrade passes this state.
    with pytest.raises(LiferaftError):
        cluster.run(stub_of(cluster, Till, "Till", timeout=5.0).sell(100))

    assert "no majority of its voters runs the same code" in caplog.text
    assert "this ends when a majority has been restarted" in caplog.text


POOR: list[int] = []
"""The ids of the objects on nodes with too little memory."""


class Greedy:
    """Needs much memory for a large line."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    def add(self, line: str) -> int:
        self.lines.append(line)
        if line == "large" and id(self) in POOR:
            raise MemoryError
        return len(self.lines)

    @liferaft.query
    def count(self) -> int:
        return len(self.lines)

    def leave(self) -> None:
        raise SystemExit(0)


class Lines(Protocol):
    def add(self, line: str) -> int: ...
    def leave(self) -> None: ...


def make_poor(cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch, *nodes: NodeId) -> None:
    poor = [id(cluster.world.instances[node_id]["Greedy"]) for node_id in nodes]
    monkeypatch.setattr(f"{__name__}.POOR", poor)


@pytest.mark.slow
@pytest.mark.parametrize("is_leader", [False, True])
def test_a_node_without_memory_for_a_command_takes_the_state_of_another(
    monkeypatch: pytest.MonkeyPatch, is_leader: bool
) -> None:
    with SimulatedCluster(Greedy, seed=3) as cluster:
        lines = stub_of(cluster, Lines, "Greedy", timeout=30.0)
        assert 1 == cluster.run(lines.add("small"))
        leader = cluster.run(cluster.wait_leader)
        others = [node_id for node_id in cluster.nodes if node_id != leader]
        make_poor(cluster, monkeypatch, leader if is_leader else others[0])

        assert 2 == cluster.run(lines.add("large"))
        assert 3 == cluster.run(lines.add("small"))
        cluster.sleep(5.0)
        cluster.run(cluster.wait_equal)


@pytest.mark.slow
def test_a_dead_member_does_not_delay_the_transfer_of_a_state(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with SimulatedCluster(Greedy, seed=3) as cluster:
        lines = stub_of(cluster, Lines, "Greedy", timeout=60.0)
        cluster.run(lines.add("small"))
        cluster.kill("n1")
        cluster.sleep(5.0)
        make_poor(cluster, monkeypatch, cluster.run(cluster.wait_leader))
        began = cluster.now

        assert 2 == cluster.run(lines.add("large"))
        assert cluster.now - began < 10.0


@pytest.mark.slow
def test_an_operator_can_skip_a_command_that_needs_too_much_memory(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    with SimulatedCluster(Greedy, seed=3) as cluster:
        lines = stub_of(cluster, Lines, "Greedy", timeout=60.0)
        assert 1 == cluster.run(lines.add("small"))
        make_poor(cluster, monkeypatch, *cluster.nodes)

        async def add_large() -> None:
            with pytest.raises(LiferaftError):
                await stub_of(cluster, Lines, "Greedy", timeout=20.0).add("large")

        cluster.run(add_large)
        assert cluster.nodes == tuple(sorted(cluster.world.nodes)), "all nodes keep running"
        index = max(
            halt.index
            for node in cluster.world.nodes.values()
            if (halt := node.driver.halt) is not None
        )
        assert f"--skip-entry {index}" in caplog.text

        async def skip() -> None:
            await cluster.restart("n1")
            machine(cluster, "n1").skip(str(index))

        cluster.run(skip)

        assert 2 == cluster.run(lines.add("small"))
        cluster.run(cluster.wait_equal)


def test_an_exit_in_a_command_is_a_result() -> None:
    with SimulatedCluster(Greedy, seed=3) as cluster:
        lines = stub_of(cluster, Lines, "Greedy")
        with pytest.raises(RemoteError, match="SystemExit"):
            cluster.run(lines.leave())

        assert 1 == cluster.run(lines.add("small"))
        cluster.run(cluster.wait_equal)
        assert cluster.nodes == tuple(sorted(cluster.world.nodes))


def test_no_stale_read_or_snapshot_sees_a_part_of_a_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with SimulatedCluster(Greedy, size=1) as cluster:
        make_poor(cluster, monkeypatch, "n1")
        with pytest.raises(LiferaftError):
            cluster.run(stub_of(cluster, Greedy).add("large"))

        with pytest.raises(Refused, match="incomplete"):
            cluster.run(stub_of(cluster, Greedy, reads="stale").count())
        with pytest.raises(Refused, match="incomplete"):
            list(machine(cluster, "n1").snapshot())


@pytest.fixture
def single() -> Iterator[SimulatedCluster]:
    with SimulatedCluster({"Till": OldTill}, size=1, settings=Settings()) as simulated:
        yield simulated


def test_a_stop_right_after_a_start_leaves_nothing_to_apply(single: SimulatedCluster) -> None:
    single.run(stub_of(single, Till).sell(100))
    single.kill("n1")
    single.run(single.restart("n1"))
    single.run(stop_in_order(single, "n1"))
    deploy(single, NewTill)
    single.run(single.restart("n1"))

    assert 100 == single.run(stub_of(single, Till).total())


def test_the_decision_of_an_operator_survives_a_crash(single: SimulatedCluster) -> None:
    single.run(stub_of(single, Till).sell(100))
    single.kill("n1")
    deploy(single, NewTill)
    single.run(single.restart("n1"))
    machine(single, "n1").accepts_changed_code = True
    single.sleep(10.0)
    single.kill("n1")
    single.run(single.restart("n1"))

    assert 110 == single.run(stub_of(single, Till).total())


@pytest.mark.slow
def test_a_constructor_that_changes_before_the_first_command_counts_on_all_nodes() -> None:
    class FilledTill(OldTill):
        def __init__(self) -> None:
            self.sum = 50

    with SimulatedCluster({"Till": OldTill}, settings=Settings()) as cluster:
        cluster.run(stub_of(cluster, Till).total())
        cluster.run(stop_in_order(cluster, "n1"))
        cluster.kill("n2", "n3")
        deploy(cluster, FilledTill)
        for node_id in cluster.nodes:
            cluster.run(cluster.restart(node_id))

        assert 51 == cluster.run(stub_of(cluster, Till).sell(1))
        cluster.run(cluster.wait_equal)


@pytest.mark.slow
def test_a_node_that_ran_the_old_code_briefly_stops_only_after_its_state_was_copied(
    cluster: SimulatedCluster,
) -> None:
    cluster.kill(*cluster.nodes)
    deploy(cluster, NewTill)
    for node_id in ("n1", "n3"):
        cluster.run(cluster.restart(node_id))
    cluster.sleep(5.0)
    deploy(cluster, OldTill)
    cluster.run(cluster.restart("n2"))
    driver = cluster.world.nodes["n2"].driver
    cluster.run(driver.wait_applied(driver.core.last_index))
    cluster.run(stop_in_order(cluster, "n2"))

    assert 300 == cluster.run(stub_of(cluster, Till, "Till", timeout=30.0).total())


@pytest.mark.slow
def test_a_command_is_not_skipped_while_no_majority_can_be_asked(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The other nodes may have executed it."""
    with SimulatedCluster(Greedy, settings=Settings()) as cluster:
        make_poor(cluster, monkeypatch, *cluster.nodes)
        with pytest.raises(LiferaftError):
            cluster.run(stub_of(cluster, Greedy).add("large"))
        halt = cluster.world.nodes["n1"].driver.halt
        assert halt is not None
        cluster.run(cluster.restart("n1"))
        machine(cluster, "n1").skip(str(halt.index))
        cluster.sleep(2.0)
        cluster.kill("n2", "n3")
        cluster.sleep(10.0)

        assert cluster.world.nodes["n1"].driver.halt is not None


@pytest.mark.slow
def test_changed_code_is_not_accepted_while_another_node_has_the_state(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def failing(*_: object) -> bool:
        return False

    cluster.run(cluster.wait_equal)
    cluster.kill("n2", "n3")
    deploy(cluster, NewTill)
    with monkeypatch.context() as patch:
        patch.setattr(StateTransfer, "_take_state", failing)
        for node_id in ("n2", "n3"):
            cluster.run(cluster.restart(node_id))
            machine(cluster, node_id).accepts_changed_code = True
        cluster.sleep(30.0)
    cluster.sleep(10.0)

    assert [300] * 3 == [cluster.replica(node_id).sum for node_id in cluster.nodes]


@pytest.mark.slow
def test_a_halted_follower_copies_no_state_of_a_later_term(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = cluster.run(cluster.wait_leader)
    follower = next(each for each in cluster.nodes if each != leader)
    may_copy = asyncio.Event()
    take_state = StateTransfer._take_state

    async def take_later(self: StateTransfer, source: NodeId, halt: Halt) -> bool:
        await may_copy.wait()
        return await take_state(self, source, halt)

    monkeypatch.setattr(StateTransfer, "_take_state", take_later)
    node = cluster.world.nodes[follower]
    till = stub_of(cluster, Till, "Till")
    with patch.object(node.machine, "apply", side_effect=CannotApply("no memory")):
        cluster.run(till.sell(1))
        cluster.sleep(0.2)
    assert node.driver.halt is not None

    # The follower gets no Raft message of the next term, but it can fetch snapshots.
    with patch.object(node._inbox, "receive"):
        cluster.kill(leader)
        cluster.run(cluster.restart(leader))
        cluster.run(till.sell(1))
        cluster.loop.call_soon(may_copy.set)
        cluster.sleep(2)
    cluster.run(cluster.wait_equal)
    assert 302 == cluster.replica(follower).sum
