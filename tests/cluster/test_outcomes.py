"""A node whose replay gives other results serves none of them, and a correct class never halts."""

import gzip
import itertools
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from decimal import Decimal
from typing import Any
from unittest.mock import Mock

import msgspec
import pydantic
import pytest
from msgspec.structs import replace

import liferaft
from liferaft.cluster.members.commit_note import NOTE_INTERVAL, Note, read_note
from liferaft.cluster.members.force_new import recover_alone
from liferaft.cluster.node import ClusterNode
from liferaft.cluster.outcomes import OutcomeNote, Outcomes
from liferaft.cluster.upgrades.state_transfer import ASK_INTERVAL, DECIDE_AFTER
from liferaft.errors import InvariantViolated, LiferaftError
from liferaft.raft.types import COMMAND, Entry, EntryId
from liferaft.serialization.types.custom import CODECS, CustomCodec
from liferaft.storage.line_files import overwrite_line
from liferaft.storage.memory import MemoryDisk
from liferaft.testing.sim.environment.loop import current_machine
from liferaft.testing.sim.settings import Settings
from liferaft.testing.sim.world import DATA
from liferaft.testing.simulated import SimulatedCluster
from tests.admin.reports import cluster_status
from tests.replicated.schedules.harness import machine_of
from tests.support.stubs import stub_of

pytestmark = pytest.mark.slow

DECIDED_WITHIN = DECIDE_AFTER + 3 * ASK_INTERVAL + 5.0

library = Mock()
"""Stands for an input that no check of the code can see. The fixture sets its results."""


class Outbox:
    def __init__(self) -> None:
        self.texts: dict[str, str] = {}

    def add(self, text: str) -> str:
        key = library.prefix() + text
        self.texts[key] = text
        return key

    def store(self, text: str) -> None:
        library.check()
        self.texts[text] = text

    def plan(self, text: str) -> None:
        liferaft.after(0.1, self.store, text)

    def fail(self) -> None:
        raise ValueError(library.prefix())

    @liferaft.query
    def keys(self) -> list[str]:
        return list(self.texts)


@pytest.fixture(autouse=True)
def _library() -> None:
    library.reset_mock(side_effect=True)
    library.prefix.return_value = "old-"


@contextmanager
def running(cls: type = Outbox, size: int = 1) -> Iterator[SimulatedCluster]:
    """Yield a cluster that takes no snapshot during the test."""
    settings = Settings(compare_interval=0)
    with SimulatedCluster(cls, size=size, settings=settings, checks_class=False) as cluster:
        cluster.world.may_differ = True
        yield cluster


def crash(cluster: SimulatedCluster, *nodes: str) -> None:
    cluster.sleep(2 * NOTE_INTERVAL)
    cluster.crash(*nodes or cluster.nodes)


def restart(cluster: SimulatedCluster, *, accepting: str = "", **options: Any) -> None:
    """Start the nodes that are down, and give them time to decide how to continue."""
    world = cluster.world
    config_of = type(world)._config_of
    world._config_of = lambda node: replace(
        config_of(world, node), accepts_changed_code=node == accepting, **options
    )
    for node in cluster.down:
        cluster.run(cluster.restart(node))
    cluster.sleep(DECIDED_WITHIN)


def halted(cluster: SimulatedCluster) -> list[str]:
    return sorted(name for name, node in cluster.world.nodes.items() if node.driver.halt)


def keys(cluster: SimulatedCluster, **options: Any) -> list[str]:
    return cluster.run(cluster.stub(Outbox, **options).keys())


@pytest.mark.parametrize("reads", ["linearizable", "follower", "stale"])
def test_a_node_serves_nothing_after_a_replay_with_another_result(reads):
    with running() as cluster:
        assert cluster.run(stub_of(cluster, Outbox).add("a")) == "old-a"
        crash(cluster)
        library.prefix.return_value = "new-"
        restart(cluster)

        with pytest.raises(LiferaftError):
            keys(cluster, reads=reads)
        [problem] = cluster_status(cluster).problems
        assert problem.kind == "stopped_applying"
        assert "gave other results than before the restart" in problem.text


@pytest.mark.parametrize("method", ["store", "plan"])
@pytest.mark.parametrize("errors", [(None, OSError), (OSError, None)], ids=["fails", "succeeds"])
def test_a_command_or_timer_must_succeed_or_fail_as_before(method, errors):
    with running() as cluster:
        library.check.side_effect = errors[0]
        call = getattr(stub_of(cluster, Outbox), method)("a")
        if errors[0] and method == "store":
            with pytest.raises(OSError):  # noqa: PT011
                cluster.run(call)
        else:
            cluster.run(call)
        crash(cluster)
        library.check.side_effect = errors[1]
        restart(cluster)

        assert halted(cluster) == ["n1"]


@pytest.mark.parametrize("size", [1, 3])
def test_a_restart_without_the_cause_loses_nothing(size):
    with running(size=size) as cluster:
        cluster.run(stub_of(cluster, Outbox).store("a"))
        crash(cluster)
        library.check.side_effect = OSError
        for _ in range(2):  # The first start must keep the note for the second one.
            restart(cluster)
            assert halted(cluster) == list(cluster.nodes)
            for node in cluster.nodes:
                cluster.run(cluster.world.shut_down(node))

        library.check.side_effect = None
        restart(cluster)

        assert keys(cluster) == ["a"]


def test_no_snapshot_is_taken_in_the_middle_of_a_wrong_replay():
    with running() as cluster:
        for text in "abcdef":
            cluster.run(stub_of(cluster, Outbox).store(text))
        crash(cluster)

        def fail_slowly() -> None:
            current_machine().work(0.1)
            raise OSError

        library.check.side_effect = fail_slowly
        policy = replace(cluster.world.settings.snapshots, entries=1, ratio=0.0)
        restart(cluster, snapshots=policy)

        assert cluster.world.nodes["n1"].store.base.index <= 2


def test_one_node_of_three_copies_the_state(caplog):
    with running(size=3) as cluster:
        cluster.run(stub_of(cluster, Outbox).add("a"))
        crash(cluster, "n2")
        library.prefix.return_value = "new-"
        restart(cluster)

        assert list(cluster.replica("n2").texts) == ["old-a"]
        assert cluster_status(cluster).health == "healthy"
    events = [each.event for each in caplog.records if hasattr(each, "event")]
    assert [each.node_id for each in events if each.kind == "replay_differs"] == ["n2"]


@pytest.mark.parametrize("accepting", ["n1", "n2", "n3"])
def test_the_operator_accepts_the_new_results_on_any_one_node(accepting):
    with running(size=3) as cluster:
        # Each node halts at another entry, so two of them have applied the entry of the first.
        for text, node in zip("abc", ["n1", "n2", "n3"], strict=True):
            for _ in range(2):
                cluster.run(stub_of(cluster, Outbox).add(text))
            crash(cluster, node)
            cluster.run(cluster.restart(node))
            cluster.world.nodes[node]._commit_note._outcomes = lambda: None
        crash(cluster)
        library.prefix.return_value = "new-"
        restart(cluster, accepting=accepting)

        assert halted(cluster) == []
        assert keys(cluster) == ["new-a", "new-b", "new-c"]
        crash(cluster)
        restart(cluster)
        assert keys(cluster) == ["new-a", "new-b", "new-c"]


@contextmanager
def halted_beside_a_node_that_was_away() -> Iterator[SimulatedCluster]:
    with running(size=3) as cluster:
        outbox = stub_of(cluster, Outbox)
        cluster.run(outbox.keys())
        cluster.run(cluster.world.shut_down("n3"))
        cluster.run(outbox.add("a"))
        crash(cluster, "n1", "n2")
        library.prefix.return_value = "new-"
        restart(cluster)

        assert halted(cluster) == ["n1", "n2"]
        yield cluster


def test_a_node_that_was_away_does_not_spread_its_unchecked_results():
    with halted_beside_a_node_that_was_away() as cluster:
        assert not any("keep n3" in each.action for each in cluster_status(cluster).problems)
        cluster.run(cluster.world.shut_down("n3"))
        library.prefix.return_value = "old-"
        restart(cluster, compare_interval=1.0)
        assert halted(cluster) == ["n1", "n2"]

        for node in cluster.nodes:
            cluster.run(cluster.world.shut_down(node))
        restart(cluster, compare_interval=1.0)

        assert [list(cluster.replica(node).texts) for node in cluster.nodes] == 3 * [["old-a"]]


@pytest.mark.parametrize("answers", [True, False])
def test_two_nodes_copy_the_one_that_says_it_has_kept_running(answers, monkeypatch):
    if not answers:
        monkeypatch.setattr(ClusterNode, "_has_checked", Mock(side_effect=OSError))
    with running(size=3) as cluster:
        cluster.run(stub_of(cluster, Outbox).add("a"))
        crash(cluster, "n1", "n2")
        library.prefix.return_value = "new-"
        restart(cluster)

        assert halted(cluster) == ([] if answers else ["n1", "n2"])


@pytest.mark.parametrize("accepting", ["n1", "n3"])
def test_the_operator_accepts_the_results_of_a_node_that_was_away(accepting):
    with halted_beside_a_node_that_was_away() as cluster:
        cluster.run(cluster.world.shut_down(accepting))
        restart(cluster, accepting=accepting)

        assert halted(cluster) == []
        assert keys(cluster) == ["new-a"]


def test_an_accepting_node_copies_a_state_that_exists_instead_of_keeping_its_own():
    with halted_beside_a_node_that_was_away() as cluster:
        cluster.run(cluster.world.shut_down("n1"))
        library.prefix.return_value = "third-"
        restart(cluster, accepting="n1")

        assert list(cluster.replica("n1").texts) == ["new-a"]


def test_after_a_crash_of_all_nodes_one_copies_the_state_of_the_majority():
    with running(size=3) as cluster:
        cluster.run(stub_of(cluster, Outbox).add("a"))
        crash(cluster)
        wrong = cluster.world.machines["n3"]
        library.prefix.side_effect = lambda: "new-" if current_machine() is wrong else "old-"
        restart(cluster)

        assert [list(cluster.replica(node).texts) for node in cluster.nodes] == 3 * [["old-a"]]


def test_a_node_checks_the_replay_after_a_copied_state():
    with running(size=3) as cluster:
        outbox = stub_of(cluster, Outbox)
        cluster.run(outbox.add("a"))
        for text in "bc":
            crash(cluster, "n2")
            library.prefix.return_value = f"{text}-"
            restart(cluster)
            cluster.run(outbox.add(text))
        cluster.sleep(1.0)

        assert list(cluster.replica("n2").texts) == ["old-a", "b-b", "c-c"]


def test_no_query_sees_the_middle_of_a_wrong_replay():
    with running() as cluster:
        outbox = stub_of(cluster, Outbox)
        for number in range(100):
            cluster.run(outbox.add(str(number)))
        crash(cluster)

        def answer_slowly() -> str:
            current_machine().work(0.05)
            return "new-"

        library.prefix.side_effect = answer_slowly
        cluster.run(cluster.restart("n1"))

        with pytest.raises(LiferaftError):
            keys(cluster, reads="stale")


def test_a_replay_that_is_not_checked_yet_is_not_compared():
    with running() as cluster:
        for text in "abcdef":
            cluster.run(stub_of(cluster, Outbox).add(text))
            cluster.sleep(1.0)
        crash(cluster)
        library.prefix.return_value = "new-"
        restart(cluster, compare_interval=0.5)
        node = cluster.world.nodes["n1"]
        digests = [cluster.run(node.comparison.digest_at(node._cluster(), n)) for n in range(4, 20)]

        assert not any(digests)


def test_an_added_object_does_not_end_the_check():
    with running() as cluster:
        cluster.run(stub_of(cluster, Outbox).add("a"))
        crash(cluster)
        library.prefix.return_value = "new-"
        objects = cluster.world._objects
        cluster.world._objects = lambda: objects() | {"Greeter": Varying()}
        restart(cluster)

        assert "Greeter" in machine_of(cluster, "n1").objects
        assert machine_of(cluster, "n1").outcomes.differs


def test_a_node_with_another_release_ignores_the_note():
    with running() as cluster:
        cluster.run(stub_of(cluster, Outbox).add("a"))
        crash(cluster)
        library.prefix.return_value = "new-"
        make_node = cluster.world._make_node

        def make_newer_node(node_id):
            setup = make_node(node_id)
            setup.release = "9.0"
            return setup

        cluster.world._make_node = make_newer_node
        restart(cluster)

        assert keys(cluster) == ["new-a"]


def test_the_commands_during_a_snapshot_are_checked():
    with running() as cluster:
        outbox, node = stub_of(cluster, Outbox), cluster.world.nodes["n1"]
        cluster.run(outbox.add("a"))
        write_blobs = node.blobs.writer.write

        async def write_after_a_command(manifest):
            await outbox.add("b")
            await write_blobs(manifest)

        node.blobs.writer.write = write_after_a_command
        cluster.run(node.driver.take_snapshot)
        crash(cluster)
        restart(cluster)
        assert halted(cluster) == []

        crash(cluster)
        library.prefix.return_value = "new-"
        restart(cluster)
        assert halted(cluster) == ["n1"]


def test_a_note_for_the_previous_snapshot_halts_no_node():
    with running() as cluster:
        outbox, node = stub_of(cluster, Outbox), cluster.world.nodes["n1"]
        cluster.run(outbox.add("a"))
        write_blobs = node.blobs.writer.write

        async def write_after_a_note(manifest):
            await outbox.add("b")
            await node._commit_note.write()
            await write_blobs(manifest)

        node.blobs.writer.write = write_after_a_note
        cluster.run(node.driver.take_snapshot)
        cluster.crash("n1")
        restart(cluster)

        assert keys(cluster) == ["old-a", "old-b"]


def test_the_text_of_an_exception_may_differ():
    with running() as cluster:
        with pytest.raises(ValueError, match="old-"):
            cluster.run(stub_of(cluster, Outbox).fail())
        crash(cluster)
        library.prefix.return_value = "new-"
        restart(cluster)

        assert halted(cluster) == []


def test_an_accepted_environment_may_give_other_results():
    with running() as cluster:
        cluster.run(stub_of(cluster, Outbox).add("a"))
        crash(cluster)
        library.prefix.return_value = "new-"
        cluster.world.environments["n1"] = {"library": "2"}
        restart(cluster, accepting="n1")

        assert keys(cluster) == ["new-a"]


def test_a_refused_environment_does_not_erase_the_note():
    with running() as cluster:
        cluster.run(stub_of(cluster, Outbox).add("a"))
        crash(cluster)
        cluster.world.environments["n1"] = {"library": "2"}
        restart(cluster)
        crash(cluster)
        del cluster.world.environments["n1"]
        library.prefix.return_value = "new-"
        restart(cluster)

        assert halted(cluster) == ["n1"]


def test_a_skipped_command_halts_no_node():
    with running() as cluster:
        outbox = stub_of(cluster, Outbox)
        cluster.run(outbox.add("a"))
        index = machine_of(cluster, "n1").call_index
        cluster.run(outbox.add("b"))
        crash(cluster)
        restart(cluster, skipped_entry=str(index))

        assert keys(cluster) == ["old-b"]


@pytest.mark.parametrize(("prefix", "expected"), [("old-", []), ("new-", ["n1"])])
def test_a_recovered_node_checks_its_replay(prefix, expected):
    with running() as cluster:
        cluster.run(stub_of(cluster, Outbox).add("a"))
        crash(cluster)
        cluster.run(recover_alone(cluster.world.disks["n1"], DATA, "rescue"))
        library.prefix.return_value = prefix
        cluster.world.outlives_violations = True  # The checker does not know the new history.
        restart(cluster, cluster_name="rescue")
        cluster.world.violations.clear()
        node = cluster.world.nodes["n1"]

        assert halted(cluster) == expected
        assert node.machine.can_snapshot == (not expected)


def test_the_simulator_reports_a_replay_with_other_results():
    settings = Settings(compare_interval=0)
    with pytest.raises(InvariantViolated, match="same replay: n1 has halted"):  # noqa: PT012, SIM117
        with SimulatedCluster(Outbox, size=1, settings=settings, checks_class=False) as cluster:
            cluster.run(stub_of(cluster, Outbox).add("a"))
            crash(cluster)
            library.prefix.return_value = "new-"
            restart(cluster)


# Results whose bytes could differ although the class is correct.


class Price(pydantic.BaseModel):
    amount: Decimal
    tags: frozenset[int] = frozenset()
    note: str = ""


@dataclass(frozen=True)
class Text:
    value: str


def encode_text(text: Text) -> bytes:
    return gzip.compress(text.value.encode(), mtime=next(library.times))


def decode_text(data: bytes) -> Text:
    return Text(gzip.decompress(data).decode())


class Varying:
    def __init__(self) -> None:
        self.numbers: list[int] = []

    def grow(self) -> None:
        self.numbers += [8, 0]

    def typed(self) -> set[int]:
        return set(library.order(self.numbers))

    def untyped(self) -> dict[str, Any]:
        return {"numbers": set(library.order(self.numbers))}

    def model(self) -> Price:
        return Price(amount=Decimal("1.50"), tags=frozenset(library.order(self.numbers)))


class Seats:
    liferaft_ignores_set_order = True

    def __init__(self) -> None:
        self.free: set[int] = set()

    def grow(self) -> None:
        self.free |= set(range(100))
        self.free -= set(range(100)) - {1, 64}

    def listed(self) -> list[int]:
        return list(self.free)


class Stock:
    def __init__(self) -> None:
        self.counts: dict[str, int] = {}

    def grow(self) -> None:
        self.counts |= {"tea": 1, "milk": 2}

    def listed(self) -> dict[str, int]:
        return self.counts

    def liferaft_snapshot(self) -> list[tuple[str, int]]:
        return sorted(self.counts.items())

    def liferaft_restore(self, state: list[tuple[str, int]]) -> None:
        self.counts = dict(state)


@pytest.mark.parametrize(
    ("cls", "method"),
    [
        (Varying, "typed"),
        (Varying, "untyped"),
        (Varying, "model"),
        (Seats, "listed"),
        (Stock, "listed"),
    ],
)
def test_the_order_of_a_set_or_of_a_custom_snapshot_may_differ(cls, method):
    with running(cls) as cluster:
        stub = stub_of(cluster, cls)
        library.order.side_effect = iter
        cluster.run(stub.grow())
        cluster.run(cluster.world.nodes["n1"].driver.take_snapshot)
        cluster.run(getattr(stub, method)())
        crash(cluster)
        library.order.side_effect = reversed
        restart(cluster)

        assert halted(cluster) == []


def test_the_bytes_of_a_codec_may_differ(monkeypatch):
    monkeypatch.setitem(CODECS, Text, CustomCodec(Text, encode_text, decode_text))
    library.times = itertools.count()

    with running(Greeter) as cluster:
        assert cluster.run(stub_of(cluster, Greeter).greet()) == Text("hello")
        crash(cluster)
        restart(cluster)

        assert halted(cluster) == []


class Greeter:
    def greet(self) -> Text:
        return Text("hello")


# The note.


def outcomes_after(*entries: list[int], program: str = "0.3.0", **options: Any) -> Outcomes:
    outcomes = Outcomes()
    outcomes.program = program
    outcomes.begin(0, options.get("expected"))
    for index, each in enumerate(entries, 1):
        outcomes.of_entry.extend(each)
        outcomes.finish_entry(Entry(options.get("term", 1), index, COMMAND, b""))
    return outcomes


@pytest.mark.parametrize(
    "replay", [([1, 2], [4]), ([2, 1], [3]), ([3], [1, 2]), ([1, 2, 3], []), ([], [])]
)
def test_the_checksum_covers_each_outcome_and_its_place(replay):
    expected = outcomes_after([1, 2], [3]).note(0)

    assert outcomes_after(*replay, expected=expected).differs


@pytest.mark.parametrize("change", [{"program": "0.4.0"}, {"term": 2}])
def test_the_note_of_another_release_or_entry_halts_no_node(change):
    outcomes = outcomes_after([2], expected=outcomes_after([1]).note(0), **change)

    assert not outcomes.differs
    assert outcomes.expected is None


@pytest.mark.parametrize(("last_index", "expected"), [(8, OutcomeNote(8, 1, 2)), (7, None)])
def test_the_outcomes_of_an_entry_that_a_repair_has_cut_off_are_ignored(last_index, expected):
    disk = MemoryDisk()
    disk.make_directory("/data")
    note = Note(EntryId(3, 7), 3, OutcomeNote(8, 1, 2))
    overwrite_line(disk, "/data/committed", msgspec.json.encode(note))

    assert read_note(disk, "/data", 3, last_index) == Note(EntryId(3, 7), 3, expected)


def test_a_fetched_snapshot_that_is_not_loaded_yet_has_no_note():
    assert outcomes_after([1], [2]).note(1) is None


def test_the_note_of_an_old_cluster_fits_into_its_line():
    index, term = 10**14 - 1, 10**16 - 1
    note = Note(EntryId(term, index), term, OutcomeNote(index, 2**32 - 1, 2**32 - 1))
    disk = MemoryDisk()
    disk.make_directory("/data")
    overwrite_line(disk, "/data/committed", msgspec.json.encode(note))

    assert read_note(disk, "/data", term, index) == note
