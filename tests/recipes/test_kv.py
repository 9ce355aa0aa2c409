"""`KeyValue`: etcd's data model, compared with a store that keeps every revision."""

import random
from contextlib import suppress

import pytest

import liferaft
from liferaft.errors import BadInput, LimitReached
from liferaft.recipes import (
    Compacted,
    Compare,
    Delete,
    FutureRevision,
    KeyValue,
    NoSuchKey,
    NoSuchLease,
    Put,
    Range,
    Transaction,
)
from liferaft.recipes.kv import (
    COMPACTION_DELAY,
    DELAYED_CHANGES_FACTOR,
    JOINED_MAX,
    KEYS_MAX,
    VALUE_BYTES_MAX,
    Changed,
    Entry,
    KeyEvent,
    Operation,
    Outcome,
    Page,
    end_of,
)
from liferaft.testing.clock import ManualClock
from tests.recipes.harness import BAD_SECONDS, refused


class Lab:
    def __init__(self) -> None:
        self.object = KeyValue()
        self.clock = ManualClock(self.object)
        self.stub = self.clock.stub

    def fill(self, count: int, value: bytes = b"", lease: int = 0) -> None:
        for number in range(count):
            self.stub.put(b"k%05d" % number, value, lease)

    def read(self, revision: int = 0, limit: int = KEYS_MAX) -> list[Entry]:
        entries: list[Entry] = []
        start: bytes | None = b""
        while start is not None:
            page = self.stub.range(start, b"", revision, limit)
            entries, start = entries + page.entries, page.next
        return entries

    def events(self, revision: int) -> list[KeyEvent]:
        events: list[KeyEvent] = []
        position = 0
        while revision <= self.stub.status().revision:
            page = self.stub.changes(b"", b"", revision, position, with_previous=True)
            events, revision, position = events + page.events, page.revision, page.position
        return events


@pytest.fixture
def lab() -> Lab:
    return Lab()


@pytest.mark.parametrize("seed", range(4))
def test_reads_and_events_agree_with_a_complete_history(lab: Lab, seed: int) -> None:
    draw = random.Random(seed)
    lab.stub.keep_history(changes=20)
    states: dict[int, dict[bytes, Entry]] = {1: {}}
    for step in range(300):
        revision, key = max(states) + 1, bytes([draw.choice(b"abcdef")])
        state = dict(states[revision - 1])
        if draw.random() < 0.6:
            old, value = state.get(key), b"%d" % step
            created, version = (old.create_revision, old.version) if old else (revision, 0)
            state[key] = Entry(key, value, created, revision, version + 1, 0)
            assert revision == lab.stub.put(key, value)
        else:
            end = draw.choice((None, b"d", b""))
            lab.stub.transact(Transaction(success=[Delete(key, end)]))
            limit = key + b"\0" if end is None else end or b"z"
            state = {k: entry for k, entry in state.items() if not key <= k < limit}
        if state != states[revision - 1]:
            states[revision] = state
        if draw.random() < 0.02:
            lab.stub.compact(max(states))
        lab.clock.advance(1)
        status = lab.stub.status()
        assert sum(len(e.key + e.value) for e in state.values()) == status.size_bytes
        past = draw.randint(max(2, status.oldest), max(2, status.revision))
        if past in states:
            assert sorted(states[past].items()) == [(e.key, e) for e in lab.read(past, limit=2)]
            assert len(states[past]) == lab.stub.range(b"", b"", past, 0).count
            replayed = dict(states[past - 1])
            for event in lab.events(past):
                assert replayed.pop(event.entry.key, None) == event.previous
                replayed |= {} if event.is_delete else {event.entry.key: event.entry}
            assert state == replayed
        assert (max(states), len(state)) == (status.revision, status.keys)
        assert len(lab.object._changes) <= DELAYED_CHANGES_FACTOR * 20 + 6


def test_the_history_of_deleted_keys_is_dropped_completely(lab: Lab) -> None:
    lab.fill(1500, b"value")
    assert [KEYS_MAX, 500, 0] == [lab.stub.delete_page(b"k", b"l") for _ in range(3)]
    lab.stub.compact(lab.stub.put(b"last", b""))
    lab.clock.advance(COMPACTION_DELAY + 1)
    store = lab.object

    assert (1, 1) == (len(store._replaced), len(store._bytes_before))
    assert (1, 0) == (len(store._changes), lab.clock.pending_timers)


def test_the_history_is_limited_by_its_size(lab: Lab) -> None:
    lab.stub.keep_history(size_bytes=10_000)
    for _ in range(100):
        lab.stub.put(b"k", bytes(1000))

    # Each change has an old and a new value.
    assert 3 <= lab.stub.status().revision - lab.stub.status().oldest <= 5


def test_a_watcher_that_lags_for_a_moment_survives_a_compaction(lab: Lab) -> None:
    lab.fill(5)
    lab.stub.compact(5)
    with pytest.raises(Compacted):
        lab.stub.range(b"k", revision=4)
    assert 5 == len(lab.events(2))
    lab.clock.advance(COMPACTION_DELAY)

    assert 2 == len(lab.events(5))
    with pytest.raises(Compacted, match="history begins at 5") as error:
        lab.events(4)
    assert 5 == error.value.oldest


def test_an_automatic_compaction_waits_for_watchers_below_a_hard_limit(lab: Lab) -> None:
    lab.stub.keep_history(changes=100)
    lab.fill(DELAYED_CHANGES_FACTOR * 100)

    assert lab.stub.status().oldest > 300
    assert 400 == len(lab.events(2))
    lab.fill(1)
    with pytest.raises(Compacted):
        lab.events(2)
    for _ in range(6):
        lab.clock.advance(COMPACTION_DELAY)
        lab.fill(1)
    assert len(lab.object._changes) <= 102


@pytest.mark.parametrize("is_explicit", [False, True])
def test_a_watcher_that_has_missed_no_change_continues_after_a_compaction(
    lab: Lab, *, is_explicit: bool
) -> None:
    lab.stub.keep_history(changes=10_000 if is_explicit else 100)
    position = lab.stub.put(b"config/a", b"") + 1
    lab.stub.put(b"missed", b"")
    for number in range(2000):
        last = lab.stub.put(b"%s/%d" % (b"busy" if number % 2 else b"other", number), b"")
    if is_explicit:
        lab.stub.compact(last)
        lab.clock.advance(COMPACTION_DELAY + 1)
    lab.stub.put(b"config/b", b"")
    page = lab.stub.changes(b"config/", end_of(b"config/"), position)

    assert [b"config/b"] == [each.entry.key for each in page.events]
    assert len(lab.object._dropped) <= 256
    for key, revision in ((b"missed", position), (b"config/a", position - 1)):
        with pytest.raises(Compacted):
            lab.stub.changes(key, None, revision)


@pytest.mark.parametrize("seed", range(3))
def test_a_watcher_of_the_past_gets_all_its_changes_or_an_error(
    lab: Lab, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr("liferaft.recipes.kv_watchers._SPANS_MAX", 8)
    draw, written, continued = random.Random(seed), list[tuple[int, bytes]](), 0
    lab.stub.keep_history(changes=3)

    def any_key() -> bytes:
        return bytes(draw.choices(b"ab\0\xff", k=draw.randint(1, 4)))

    for _ in range(400):
        key = any_key()
        written.append((lab.stub.put(key, b""), key))
        start, end = any_key(), draw.choice((None, b"", any_key()))
        since = max(2, written[-1][0] - draw.randrange(25))
        limit = start + b"\0" if end is None else end or b"\xff" * 5
        with suppress(Compacted):
            events = lab.stub.changes(start, end, since, may_wait=False).events
            expected = [each for each in written if each[0] >= since and start <= each[1] < limit]
            assert expected == [(each.entry.mod_revision, each.entry.key) for each in events]
            continued += since < lab.object._changes[0].mod_revision

    assert continued > 20


def test_a_restore_raises_the_revision_at_once_and_ends_each_watch(lab: Lab) -> None:
    lab.fill(3)
    restored = lab.clock._commands.generation = lab.clock._queries.generation = 10**15
    status = lab.stub.status()

    assert [restored] * 3 == [status.revision, status.oldest, status.compacted]
    assert restored == lab.stub.range(b"k", b"l").revision == lab.stub.find_each([b"k"])[0]
    with pytest.raises(Compacted):
        lab.stub.changes(b"quiet", None, 1000)
    assert restored + 1 == lab.stub.put(b"a", b"")
    assert [b"a"] == [each.entry.key for each in lab.events(restored)]


def test_each_joined_call_has_its_own_revision_or_changes_nothing(lab: Lab) -> None:
    lease = lab.stub.grant(10.0)
    puts = [(b"a", b"1", 0), (b"b", b"", lease + 1), (b"c", b"", lease)]
    transactions = [Transaction([], [Put(b"d", b""), Put(*put)]) for put in puts]

    assert [2, None, 3] == lab.stub.put_each(puts)
    assert [4, None, 5] == [each and each.revision for each in lab.stub.transact_each(transactions)]
    revision, entries = lab.stub.find_each([b"a", b"b", b"d"])
    assert (5, [2, None, 2]) == (revision, [each and each.version for each in entries])
    assert [10, 0, 10] == lab.stub.renew_each([lease, lease + 1, lease])
    with pytest.raises(BadInput):
        lab.stub.put_each(puts[:1] * (JOINED_MAX + 1))


def test_joined_calls_do_about_the_work_of_one_large_call(lab: Lab) -> None:
    lab.fill(8, bytes(2**20))
    outcomes = lab.stub.transact_each([Transaction([], [Range(b"k00000")])] * 8)

    assert 4 == len(lab.stub.find_each([b"k00000"] * 8)[1])
    assert [True] * 4 + [False] * 4 == list(map(bool, outcomes))


def test_a_watcher_of_a_quiet_key_waits_and_then_moves_past_other_changes(lab: Lab) -> None:
    lab.fill(5)
    with pytest.raises(liferaft.NotYet):
        lab.stub.changes(b"quiet", None, 2)
    lab.fill(300)
    page = lab.stub.changes(b"quiet", None, 2)

    assert ([], 307) == (page.events, page.revision)


def test_large_values_are_returned_in_pages_also_within_one_revision(lab: Lab) -> None:
    lab.fill(8, bytes(VALUE_BYTES_MAX))
    first = lab.stub.range(b"", b"")
    lab.stub.delete_page(b"", b"")

    assert (3, 8, b"k00003") == (len(first.entries), first.count, first.next)
    assert 3 == lab.stub.changes(b"", b"", 10, with_previous=True).position
    assert 8 == len({event.entry.key for event in lab.events(10)})


def test_a_transaction_has_one_revision_and_compares_before_it_changes(lab: Lab) -> None:
    lab.stub.put(b"a", b"1")
    is_one = [Compare(b"a", "value", "==", b"1")]
    nested = Transaction(is_one, [Put(b"b", b"2")], [Put(b"c", b"3")])
    outcome = lab.stub.transact(
        Transaction(is_one, [Put(b"a", b"2", with_previous=True), nested, Range(b"", b"")])
    )
    entries = [Entry(b"a", b"2", 2, 3, 2, 0), Entry(b"b", b"2", 3, 3, 1, 0)]
    put = Changed(1, [Entry(b"a", b"1", 2, 2, 1, 0)])

    assert (True, 3) == (outcome.succeeded, outcome.revision)
    assert [put, Outcome(True, 3, [Changed(0, [])]), Page(entries, 3, 2, None)] == outcome.results


@pytest.mark.parametrize(
    ("compare", "holds"),
    [
        (Compare(b"none", "create_revision", "==", 0), True),
        (Compare(b"none", "value", "!=", b"x"), False),
        (Compare(b"k00001", "mod_revision", ">", 2), True),
        (Compare(b"k", "mod_revision", "<", 3, end=b"l"), False),
        (Compare(b"k", "version", "==", 1, end=b"l"), True),
    ],
)
def test_comparisons_follow_etcd(lab: Lab, compare: Compare, holds: bool) -> None:
    lab.fill(2)
    outcome = lab.stub.transact(Transaction([compare], [Delete(b"none")]))

    assert (holds, 3) == (outcome.succeeded, outcome.revision)


@pytest.mark.parametrize(
    ("last", "error"),
    [
        (Put(b"a", b"again"), BadInput),
        (Delete(b"a", b"b"), BadInput),
        (Delete(b"k", b"l"), BadInput),
        (Put(b"", b""), BadInput),
        (Put(b"b", bytes(VALUE_BYTES_MAX + 1)), BadInput),
        (Put(b"b", b"", lease=7), NoSuchLease),
        (Put(b"b", None), NoSuchKey),
        (Range(b"a", revision=5000), FutureRevision),
        (Range(b"a", limit=-1), BadInput),
        (Transaction([Compare(b"a", "value", "<", 1)]), BadInput),
        (Transaction(success=[Range(b"a")] * 256), BadInput),
    ],
    ids=lambda each: type(each).__name__,
)
def test_a_transaction_that_raises_changes_nothing(
    lab: Lab, last: Operation, error: type[Exception]
) -> None:
    lab.fill(KEYS_MAX + 1)
    with refused(lab.object, error):
        lab.stub.transact(Transaction(success=[Put(b"a", b""), last]))


def test_the_keys_of_a_lease_are_deleted_as_one_change_when_it_ends(lab: Lab) -> None:
    lease = lab.stub.grant(10)
    lab.fill(3, lease=lease)
    lab.stub.put(b"k00000", b"without the lease")
    lab.stub.transact(Transaction(success=[Put(b"k00001", b"keeps the lease", lease=None)]))
    lab.clock.advance(9)
    lab.stub.renew(lease)
    lab.clock.advance(9)
    described = lab.stub.lease(lease)
    lab.clock.advance(1)

    assert (1, [b"k00001", b"k00002"]) == (described.seconds_left, described.keys)
    assert [(7, True)] * 2 == [(e.entry.mod_revision, e.is_delete) for e in lab.events(7)]
    assert [] == lab.stub.leases()
    with pytest.raises(NoSuchLease):
        lab.stub.renew(lease)


def test_a_lease_has_a_unique_id_and_a_limited_number_of_keys(lab: Lab) -> None:
    assert [1, 2] == [lab.stub.grant(10, 1), lab.stub.grant(10)]
    with refused(lab.object, BadInput, "already exists"):
        lab.stub.grant(10, 2)
    lab.fill(KEYS_MAX, lease=1)
    lab.stub.put(b"k00000", b"", 1)
    with refused(lab.object, LimitReached):
        lab.stub.put(b"one more", b"", 1)


@pytest.mark.parametrize("ttl", [0.0, *BAD_SECONDS])
def test_a_lease_with_a_bad_ttl_is_refused(lab: Lab, ttl: float) -> None:
    with refused(lab.object, BadInput):
        lab.stub.grant(ttl)


def test_the_end_of_a_prefix() -> None:
    assert [b"ac", b"b", b"", b""] == [end_of(each) for each in (b"ab", b"a\xff", b"\xff", b"")]


def test_a_page_before_the_first_change_of_a_transaction_has_the_old_revision(lab: Lab) -> None:
    outcome = lab.stub.transact(Transaction(success=[Range(b"a"), Put(b"a", b"")]))

    assert (2, Page([], 1, 0, None)) == (outcome.revision, outcome.results[0])


def test_a_ttl_changes_no_other_key_that_was_attached_to_its_lease() -> None:
    lab = Lab()
    lab.stub.put(b"a", b"", ttl=100)
    lab.stub.put(b"b", b"", lab.read()[0].lease)
    lab.stub.put(b"a", b"", ttl=10)
    lab.clock.advance(50)
    assert [b"b"] == [entry.key for entry in lab.read()]
    lab.clock.advance(51)

    assert [] == lab.read()
