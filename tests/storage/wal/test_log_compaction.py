"""The log together with snapshots: dropping segments, and resetting the log."""

import asyncio
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from liferaft.errors import DamagedLog, InvariantViolated
from liferaft.raft.types import Entry, EntryId, HardState
from liferaft.storage.directory import marked_segment, segment_numbers, segment_path
from liferaft.storage.wal.index import EMPTY
from liferaft.storage.wal.log import SEAL_AFTER, WriteAheadLog
from liferaft.storage.wal.recovery import Recovered, examine
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from tests.storage.logs import DIRECTORY, OpenLog, make_entries

FIRST = HardState(1, "n1")


@pytest.fixture
def disk() -> FaultyDisk:
    return FaultyDisk(Random(1))


async def open_after(disk: FaultyDisk, base: EntryId, *, segment_bytes: int = 300) -> OpenLog:
    """Open the log of a node whose newest snapshot covers the entries up to `base`."""
    log, recovered = await WriteAheadLog.open(
        disk, DIRECTORY, base=base, segment_bytes=segment_bytes
    )
    return OpenLog(log, recovered)


async def filled(disk: FaultyDisk, last: int = 20) -> OpenLog:
    """Return an open log with many segments."""
    opened = await open_after(disk, EMPTY)
    await opened.store([], FIRST)
    for index in range(1, last + 1):
        await opened.store(make_entries(index, index))
    return opened


async def idle(opened: OpenLog) -> None:
    """Give the log time to drop segments and to seal."""
    await asyncio.sleep(2 * SEAL_AFTER)
    assert opened.failures == []


def segments(disk: FaultyDisk) -> list[int]:
    return segment_numbers(disk.names(DIRECTORY))


pytestmark = pytest.mark.looptime(noop_cycles=0)


async def test_compact_drops_only_segments_that_a_snapshot_covers(
    disk: FaultyDisk,
) -> None:
    opened = await filled(disk)
    before = len(segments(disk))
    opened.log.compact(10)
    await idle(opened)
    after = segments(disk)
    await opened.log.close()
    again = await open_after(disk, EntryId(1, 10))
    entries = await again.read_all()
    await again.log.close()

    assert len(after) < before
    assert after[0] > 1
    assert again.recovered.first <= 11
    assert make_entries(again.recovered.first, 20) == entries
    assert FIRST == again.recovered.hard_state
    assert again.recovered.prior_term == 1


async def test_read_returns_nothing_below_the_beginning_of_the_log(disk: FaultyDisk) -> None:
    opened = await filled(disk)
    opened.log.compact(20)
    await idle(opened)

    assert await opened.log.read(1, 20, 1000) == ()
    assert await opened.log.read(20, 20, 1000) in ((), tuple(make_entries(20, 20)))
    await opened.log.close()


async def test_nothing_is_dropped_without_a_snapshot(disk: FaultyDisk) -> None:
    opened = await filled(disk)
    before = segments(disk)
    opened.log.compact(0)
    await idle(opened)
    await opened.log.close()

    assert set(before) <= set(segments(disk))


async def test_a_compacted_log_without_its_snapshot_is_refused(disk: FaultyDisk) -> None:
    opened = await filled(disk)
    opened.log.compact(15)
    await idle(opened)
    await opened.log.close()

    with pytest.raises(DamagedLog, match="missing"):
        await open_after(disk, EMPTY)
    with pytest.raises(DamagedLog, match="before this one are missing"):
        await open_after(disk, EntryId(1, 3))


async def test_reset_discards_all_entries_and_continues_after_the_snapshot(
    disk: FaultyDisk,
) -> None:
    opened = await filled(disk)
    opened.log.reset(EntryId(1, 100))
    await opened.store(make_entries(101, 103))
    await idle(opened)
    left = segments(disk)
    await opened.log.close()
    again = await open_after(disk, EntryId(1, 100))
    entries = await again.log.read(101, 200, 1000)
    await again.log.close()

    assert tuple(make_entries(101, 103)) == entries
    assert (101, 103) == (again.recovered.first, again.recovered.last)
    assert FIRST == again.recovered.hard_state
    assert len(left) < 3, "void segments are dropped"


async def test_read_waits_for_a_reset_and_returns_no_discarded_entries(disk: FaultyDisk) -> None:
    """The discarded entries may have the same indexes as the new ones."""
    opened = await filled(disk)
    opened.log.append(1000, HardState(2), [])
    opened.log.reset(EntryId(2, 5))
    opened.log.append(1001, None, make_entries(6, 7, term=2))
    entries = await opened.log.read(6, 20, 1000)
    await opened.log.close()

    assert tuple(make_entries(6, 7, term=2)) == entries


async def test_a_crash_before_the_reset_was_written_has_no_effect(disk: FaultyDisk) -> None:
    """Trap 31: the snapshot is stored, but the log still has entries that conflict with it."""
    opened = await filled(disk)
    await opened.log.close()
    again = await open_after(disk, EntryId(1, 100))
    await again.store(make_entries(101, 101))
    await again.log.close()
    third = await open_after(disk, EntryId(1, 100))
    entries = await third.log.read(101, 200, 1000)
    await third.log.close()

    assert (101, 100) == (again.recovered.first, again.recovered.last)
    assert FIRST == again.recovered.hard_state, "the vote is kept"
    assert tuple(make_entries(101, 101)) == entries


async def test_a_log_with_another_entry_at_the_end_of_the_snapshot_is_void(
    disk: FaultyDisk,
) -> None:
    opened = await filled(disk)
    await opened.log.close()
    again = await open_after(disk, EntryId(4, 10))
    await again.log.close()

    assert (11, 10) == (again.recovered.first, again.recovered.last)
    assert again.recovered.hard_state == HardState(4), "the snapshot was committed in that term"


async def test_reset_refuses_a_higher_term_than_that_of_the_hard_state(disk: FaultyDisk) -> None:
    opened = await filled(disk)
    with pytest.raises(InvariantViolated, match="cannot continue after entry 100 of term 2"):
        opened.log.reset(EntryId(2, 100))
    await opened.log.close()


async def test_a_segment_that_resets_the_log_has_another_version(disk: FaultyDisk) -> None:
    """A program that knows only version 1 then reports the version instead of damage."""
    opened = await filled(disk, last=2)
    number = opened.log._stored.position.segment
    opened.log.reset(EntryId(1, 50))
    await opened.store(make_entries(51, 51))
    await opened.log.close()
    versions = {each: disk.content(segment_path(DIRECTORY, each))[8] for each in segments(disk)}
    await (await open_after(disk, EntryId(1, 50))).log.close()

    assert versions == {number + 1: 2}


async def test_a_log_whose_first_segment_lacks_the_hard_state_is_refused(disk: FaultyDisk) -> None:
    """The vote was in the segments that were dropped."""
    opened = await filled(disk)
    opened.log.compact(15)
    await idle(opened)
    await opened.log.close()
    left = segments(disk)
    for number in left[1:]:
        disk.remove(segment_path(DIRECTORY, number))
    file = disk.open(segment_path(DIRECTORY, left[0]))
    file.truncate(52)
    file.truncate(300)

    with pytest.raises(DamagedLog, match="has the term and the vote"):
        await open_after(disk, EntryId(1, 15))


class Model:
    """The states of the log after each append, and the last one that was reported as stored."""

    def __init__(self) -> None:
        self.base = EMPTY
        self.committed = 0
        self.states: list[tuple[HardState, list[Entry]]] = [(HardState(), [])]
        self.stored = 0

    @property
    def last(self) -> EntryId:
        entries = self.states[-1][1]
        return EntryId(entries[-1].term, entries[-1].index) if entries else self.base

    def forget(self, base: EntryId) -> None:
        """Let a snapshot cover the entries up to `base`."""
        self.base = base
        self.committed = max(self.committed, base.index)
        self.states = [
            (hard_state, [each for each in entries if each.index > base.index])
            for hard_state, entries in self.states
        ]

    def reset(self, base: EntryId) -> None:
        self.base, self.committed = base, base.index
        self.states = [(hard_state, []) for hard_state, _ in self.states]

    def check(self, recovered: Recovered) -> None:
        """Check that a start has found one of the possible states."""
        base = self.base
        above = [entry for entry in recovered.tail if entry.index > base.index]
        allowed = [
            (HardState(max(state.current_term, base.term), state.voted_for), entries)
            for state, entries in self.states[self.stored :]
        ]
        assert recovered.first <= base.index + 1
        assert any(
            entries == above and state.current_term == recovered.hard_state.current_term
            for state, entries in allowed
        ), (recovered, allowed)
        self.states, self.stored = [(recovered.hard_state, above)], 0


def append_at_random(random: Random, opened: OpenLog, model: Model) -> None:
    hard_state, log = model.states[-1]
    fresh: HardState | None = None
    first = model.last.index + 1
    if random.random() < 0.3 or hard_state.current_term == 0:
        hard_state = fresh = HardState(hard_state.current_term + 1, random.choice(("n1", None)))
        first = max(model.committed + 1, first - random.randint(0, 4))
    entries = make_entries(
        first,
        first + random.randint(0, 4) - 1,
        term=hard_state.current_term,
        data_bytes=random.randint(0, 60),
    )
    kept = [each for each in log if each.index < first] if entries else log
    model.states.append((hard_state, [*kept, *entries]))
    opened.append(entries, fresh)


def snapshot_at_random(random: Random, opened: OpenLog, model: Model) -> None:
    """Take a snapshot of stored entries, or install one from another node."""
    term = model.states[-1][0].current_term
    if random.random() < 0.3 and term:
        model.reset(EntryId(term, model.last.index + random.randint(1, 20)))
        opened.log.reset(model.base)
        return
    stored = model.states[model.stored][1]
    common = [each for each in stored if each in model.states[-1][1]]
    if common:
        entry = random.choice(common)
        model.forget(EntryId(entry.term, entry.index))
        opened.log.compact(entry.index)


async def write_and_crash(random: Random, disk: FaultyDisk, model: Model) -> None:
    opened = await open_after(disk, model.base, segment_bytes=random.choice((200, 700, 4096)))
    model.check(opened.recovered)
    for _ in range(random.randint(0, 15)):
        append_at_random(random, opened, model)
        await asyncio.sleep(random.choice((0, 0, 0.0005, 0.003, SEAL_AFTER * 1.5)))
        model.stored = opened.stored[-1] if opened.stored else 0
        if random.random() < 0.3:
            snapshot_at_random(random, opened, model)
    if random.random() < 0.3:
        await opened.log.close()
        model.stored = len(model.states) - 1
    else:
        end_at_once = disk.crash if random.random() < 0.7 else disk.kill
        end_at_once()
        model.stored = opened.stored[-1] if opened.stored else 0
        writer = opened.log._writer
        assert writer is not None
        writer.cancel()
        await asyncio.gather(writer, return_exceptions=True)


@settings(max_examples=100, deadline=None)
@given(seed=st.integers(0, 2**32))
@pytest.mark.slow
async def test_entries_after_the_snapshot_survive_every_crash(seed: int) -> None:
    random = Random(seed)
    disk, model = FaultyDisk(Random(seed)), Model()
    for _ in range(5):
        await write_and_crash(random, disk, model)


@pytest.mark.parametrize("kept", [1, 2, 3])
async def test_the_next_start_finishes_an_interrupted_drop(disk: FaultyDisk, kept: int) -> None:
    """The newest segment is removed first, and segments before the gap are ignored."""
    opened = await filled(disk)
    await opened.log.close()
    before = segments(disk)
    for number in before[kept : before[-1] - 4]:
        disk.remove(segment_path(DIRECTORY, number))
    again = await open_after(disk, EntryId(1, 18))
    entries = await again.read_all()
    await idle(again)
    after = segments(disk)
    await again.log.close()

    assert make_entries(again.recovered.first, 20) == entries
    assert after[0] == before[-1] - 3


def flip(disk: FaultyDisk, number: int, offset: int = 100) -> None:
    path = segment_path(DIRECTORY, number)
    content = bytearray(disk.volume.image()[path])
    content[offset] ^= 1
    disk.volume.put(path, bytes(content))


def is_covered(disk: FaultyDisk, base: EntryId) -> bool:
    damage = examine(disk, DIRECTORY, base=base).damage
    assert damage is not None
    return damage.is_covered


@pytest.mark.parametrize("offset", [20, 100], ids=["header", "record"])
@pytest.mark.parametrize("base", [EMPTY, EntryId(1, 1), EntryId(1, 10), EntryId(1, 20)])
async def test_damage_is_covered_only_if_the_log_is_whole_without_that_file(
    disk: FaultyDisk, base: EntryId, offset: int
) -> None:
    await (await filled(disk)).log.close()
    image = disk.volume.image()
    for number in segments(disk):
        disk.volume.restore(image)
        flip(disk, number, offset)
        damage = examine(disk, DIRECTORY, base=base).damage
        disk.remove(segment_path(DIRECTORY, number))
        rest = examine(disk, DIRECTORY, base=base)

        is_whole = rest.damage is None and (FIRST, 20) == (rest.hard_state, rest.terms.last)
        assert damage is None or is_whole == damage.is_covered


@pytest.mark.parametrize("other", [1, -2], ids=["covered", "after the snapshot"])
async def test_damage_is_covered_although_another_file_is_damaged_too(
    disk: FaultyDisk, other: int
) -> None:
    await (await filled(disk, 40)).log.close()
    flip(disk, 1)
    flip(disk, segments(disk)[other])

    assert is_covered(disk, EntryId(1, 20))


async def test_damage_is_not_covered_if_the_next_file_replaces_entries_of_the_damaged_one(
    disk: FaultyDisk,
) -> None:
    opened = await filled(disk, 1)
    await opened.store(make_entries(2, 20))
    damaged = segments(disk)[-1]
    await opened.store(make_entries(15, 25, term=2), HardState(2, None))
    await opened.log.close()
    flip(disk, damaged)

    assert damaged < segments(disk)[-1]
    assert not is_covered(disk, EntryId(2, 20))


async def test_the_newest_file_is_never_covered_because_it_has_the_vote(disk: FaultyDisk) -> None:
    await (await filled(disk, 1)).log.close()
    flip(disk, segments(disk)[-1], 60)
    for name in disk.names(DIRECTORY):
        if marked_segment([name]):  # A crash may have come before the marker.
            disk.remove(f"{DIRECTORY}/{name}")

    assert not is_covered(disk, EntryId(1, 1))
