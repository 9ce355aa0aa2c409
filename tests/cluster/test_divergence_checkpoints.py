"""All replicas compare their digests at the same entries (checkpoints), also after a restore."""

from dataclasses import dataclass

import pytest

from liferaft.cluster.divergence import ENTRIES, Checkpoints
from liferaft.replicated.machine import SESSIONS_PART, TIMERS_PART, ReplicatedMachine
from tests.replicated.commands import ALICE, Log

Told = list[tuple[int, int | None]]


class Book:
    def __init__(self) -> None:
        self._lines: list[str] = []

    def write(self, line: str) -> int:
        self._lines.append(line)
        return len(self._lines)


def _watched(checkpoints: Checkpoints, *, index: int = 0, log_time: float = 0.0) -> Told:
    reported: Told = []
    checkpoints.watch(
        60.0, lambda at, answers: reported.append((at, answers)), index=index, log_time=log_time
    )
    return reported


def _indexes(reported: Told) -> list[int]:
    return [index for index, _ in reported]


def test_the_first_command_of_each_interval_is_a_checkpoint() -> None:
    checkpoints = Checkpoints()
    reported = _watched(checkpoints)

    for index, log_time in enumerate((0.0, 1.0, 59.9, 60.0, 119.0, 500.0, 501.0), 1):
        checkpoints.passed(index, log_time, b"")

    assert [4, 6] == _indexes(reported)


def test_without_log_time_checkpoints_depend_on_the_number_of_entries() -> None:
    checkpoints = Checkpoints()
    reported = _watched(checkpoints)

    for index in (1, ENTRIES - 1, ENTRIES, ENTRIES + 1, 3 * ENTRIES + 5):
        checkpoints.passed(index, 5.0, b"")

    assert [ENTRIES, 3 * ENTRIES + 5] == _indexes(reported)


@pytest.mark.parametrize("begins_at", range(1, 300, 17))
def test_a_replica_that_starts_with_a_snapshot_finds_the_same_checkpoints(begins_at: int) -> None:
    """Up to the next checkpoint it has not computed all results, so their checksum is None."""
    commands = [(index, 1000.0 + index * 1.7) for index in range(1, 400)]
    first, second = Checkpoints(), Checkpoints()
    all_told = _watched(first)
    reported = _watched(second, index=begins_at, log_time=commands[begins_at - 1][1])

    for index, log_time in commands:
        first.passed(index, log_time, b"%d" % index)
        if index > begins_at:
            second.passed(index, log_time, b"%d" % index)

    later = [each for each in all_told if each[0] > begins_at]
    assert len(later) > 1
    assert [(later[0][0], None), *later[1:]] == reported


def test_the_checksum_of_replies_covers_the_commands_between_two_checkpoints() -> None:
    first, second = Checkpoints(), Checkpoints()
    one, other = _watched(first), _watched(second)

    for index, answer in enumerate((b"a", b"b", b"c", b"d", b"e"), 1):
        first.passed(index, 1000.0 + 60 * index, answer)
        second.passed(index, 1000.0 + 60 * index, b"x" if index == 3 else answer)

    assert _indexes(one) == _indexes(other)
    assert [3] == [index for (index, a), (_, b) in zip(one, other, strict=True) if a != b]


def test_without_watch_no_checkpoints_are_reported() -> None:
    checkpoints = Checkpoints()
    checkpoints.begin(5, 100.0)

    checkpoints.passed(ENTRIES * 2, 1e9, b"")


# The checkpoints of a whole machine.


def _machine_at(log: Log, count: int) -> ReplicatedMachine:
    machine = ReplicatedMachine({"Book": Book()})
    machine.apply(log.opening(ALICE, clock=1000.0))
    for number in range(1, count + 1):
        machine.apply(log.call(ALICE, number, "write", "x", clock=1000.0 + number))
    return machine


def _digests(machine: ReplicatedMachine) -> list[tuple[int, list[tuple[str, bytes]]]]:
    """Return the digests at the following checkpoints."""
    seen: list[tuple[int, list[tuple[str, bytes]]]] = []
    machine.watch(60.0, lambda index, _: seen.append((index, list(machine.digest_pieces()))))
    return seen


def test_a_restored_machine_reaches_the_same_checkpoints_as_the_original() -> None:
    log = Log()
    machine = _machine_at(log, 30)
    restored = ReplicatedMachine({"Book": Book()})
    restored.prepare(list(machine.snapshot())).install()
    digests = [_digests(machine), _digests(restored)]

    for number in range(31, 300):
        entry = log.call(ALICE, number, "write", "x", clock=1000.0 + number, acked_below=number)
        machine.apply(entry)
        restored.apply(entry)

    assert digests[0] == digests[1]
    assert 2 < len(digests[0])


def test_installing_a_snapshot_advances_the_checkpoints() -> None:
    log = Log()
    machine = _machine_at(log, 30)
    behind = ReplicatedMachine({"Book": Book()})
    reported: Told = []
    behind.watch(60.0, lambda index, answers: reported.append((index, answers)))

    behind.prepare(list(machine.snapshot())).install()
    behind.apply(log.call(ALICE, 31, "write", "x", clock=1031.0))
    behind.apply(log.call(ALICE, 32, "write", "x", clock=1081.0))

    assert [(33, None)] == reported


def test_only_common_attributes_of_two_versions_of_a_class_are_compared() -> None:
    """Each attribute is a separate part, and so is an attribute whose records have a new field."""

    def version(number: int) -> object:
        @dataclass
        class Page:
            text: str

        if number == 2:

            @dataclass
            class Page:  # type: ignore[no-redef]
                text: str
                size: int = 0

        class Book:
            def __init__(self) -> None:
                self.pages: dict[int, Page] = {}
                self.title = "none"
                if number == 2:
                    self.is_closed = False

            def close(self) -> None: ...

        Book.__annotations__ = {"pages": dict[int, Page]}
        return Book()

    parts = [
        {part for part, _ in ReplicatedMachine({"Book": version(number)}).digest_pieces()}
        for number in (1, 1, 2)
    ]

    assert parts[0] == parts[1]
    assert {SESSIONS_PART, TIMERS_PART, "Book.title"} == {
        each.partition("#")[0] for each in parts[0] & parts[2]
    }
