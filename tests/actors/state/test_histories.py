"""Histories in actors: their pages commit with the state, and live as long as it names them."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import make_dataclass
from datetime import datetime
from functools import partial
from typing import Any, ClassVar, TypeVar
from unittest import mock

import pydantic
import pytest
from msgspec import Struct, defstruct

import liferaft
from liferaft import History, InvalidState, LimitReached, acall
from liferaft.actors.classes import ActorClass, history_heads
from liferaft.actors.client.history_end import HistoryEnd, summary_of
from liferaft.actors.mail import Done, HistoryId, MailEffects, Page, PageDrop, Result
from liferaft.actors.state.histories import UnfitPage
from liferaft.actors.store import ActorStore, report_check
from liferaft.actors.store import pages as store_pages
from liferaft.actors.store.schema_history import SchemaHistory
from liferaft.actors.threads import threads_for
from liferaft.actors.worker.headroom import Headroom
from liferaft.actors.worker.outbox import Outbox
from liferaft.actors.worker.pages import PageCache
from liferaft.client.client import default_clients
from liferaft.replicated.blob import BlobMissing
from liferaft.testing import LocalActors, SimulatedCluster
from tests.actors.harness import effects, script, scripted, simulated
from tests.actors.store_bench import Bench, Hand, mail, report
from tools.sim.checks.actors import check_store
from tools.sim.restore import restore, take_backup


class Scripted:
    """A release of `Room` without attributes."""

    liferaft_name = "Room"

    @liferaft.raises(ZeroDivisionError)
    def do(self, number: int) -> Any:
        return script[number](self)

    async def ado(self, number: int) -> Any:
        work: Any = script[number](self)
        return await work

    @liferaft.query
    async def peek(self, number: int) -> Any:
        return await self.ado(number)


class Room(Scripted):
    def __init__(self) -> None:
        self.lines: History[str] = History()
        self.archive: History[str] = History()
        self.numbers: History[float] = History()


class RoomWithList(Scripted):
    liferaft_name = "Room"

    def __init__(self) -> None:
        self.lines: list[str] = []


rooms = liferaft.Actors(Room)


async def do(function: Callable[[Any], object], key: str = "a") -> Any:
    return await acall(rooms[key].do, scripted(function))


def long(letters: str) -> list[str]:
    """Return items of which two fit into a page."""
    return [each * 6000 for each in letters]


def short(items: Any) -> str:
    return "".join(each[0] for each in items)


async def add(letters: str) -> None:
    await do(lambda room: room.lines.extend(long(letters)))


async def read(name: str = "lines") -> Any:
    return await do(lambda room: short(getattr(room, name)))


async def aread(room: Room) -> str:
    return short(await room.lines.aread())


committed: set[tuple[str, HistoryId, int]] = set()
"""The actor, the history and the first index of each page that the running test has written."""


@pytest.fixture(autouse=True)
def note_committed_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    commit = store_pages.Pages.commit

    def note(pages: store_pages.Pages, actor: str, made: MailEffects) -> None:
        committed.update((actor, page.history, page.first) for page in made.pages)
        commit(pages, actor, made)

    committed.clear()
    monkeypatch.setattr(store_pages.Pages, "commit", note)


async def stored(cluster: SimulatedCluster) -> list[tuple[int, int]]:
    """Return the first and the last index of each page that a client can still read."""
    await asyncio.sleep(0.5)
    store = cluster.stub(ActorStore)
    pages: list[Page] = []
    for actor, history, first in sorted(committed):
        pages += await acall(store.pages, actor, history, first, first + 1)
    return [(each.first, each.last) for each in pages]


async def shown() -> Any:
    state = await rooms.astate("a")
    assert state is not None
    return state.attributes["lines"]


async def after_earlier_worker(cluster: SimulatedCluster, earlier: type, cls: type) -> Any:
    """Start a worker of `cls`. The store then accepts `earlier` as a rollback, without a check."""
    async with liferaft.Worker([earlier], cluster=cluster.client()):
        # In reality, only a wider type could follow. Some tests need pages that do not fit at all.
        with mock.patch.object(SchemaHistory, "check_beside_workers"):
            worker = cluster.worker([cls])
            await asyncio.sleep(1)
    return worker


async def replace_worker(cluster: SimulatedCluster, worker: Any, cls: type) -> Any:
    worker.stop()
    await asyncio.sleep(1)
    return cluster.worker([cls])


@pytest.mark.slow
@simulated
async def test_the_state_has_only_the_tail_of_a_history(cluster: SimulatedCluster) -> None:
    cluster.worker([Room])
    await add("abc")
    await add("defg")
    await do(lambda room: room.lines.drop_before(3))

    assert HistoryEnd(7, 3, long("defg")) == await shown()
    assert [(2, 3), (4, 5)] == await stored(cluster)
    assert "gfed" == await do(lambda room: short(reversed(room.lines)))
    assert "defg" == await read() == await rooms["a"].peek(scripted(aread))


@pytest.mark.slow
@simulated
async def test_pages_commit_and_are_undone_with_their_command(cluster: SimulatedCluster) -> None:
    def fail(room: Room) -> None:
        room.lines.drop_before(2)
        room.lines.extend(["x" * 12_000, "y" * 2**20])

    cluster.worker([Room])
    calls = add("abc"), do(fail), add("defg"), read()
    # The turn must not depend on whether its commits reach the store before its read.
    with mock.patch.object(store_pages.Pages, "read", return_value=[]):
        _, error, _, found = await asyncio.gather(*calls, return_exceptions=True)

    assert isinstance(error, LimitReached)
    assert "abcdefg" == found == await read()


@pytest.mark.slow
@simulated
async def test_the_pages_of_a_refused_report_are_never_read(cluster: SimulatedCluster) -> None:
    cluster.worker([Room])
    await add("abc")
    with mock.patch.object(report_check, "PAGES_MAX", 0), pytest.raises(InvalidState):
        await add("xyz")
    await do(lambda room: room.lines.extend([*"def", *long("gh")]))

    assert "abcdefgh" == await read()


@pytest.mark.slow
@simulated
async def test_a_restore_empties_the_cache_of_pages(cluster: SimulatedCluster) -> None:
    cluster.worker([Room])
    await add("abc")
    backup = await take_backup(cluster.world)
    await add("def")
    await read()
    await restore(cluster.world, backup)
    await asyncio.sleep(40)
    with suppress(liferaft.ClusterReplaced):
        await do(lambda _: None)
    await add("xyz")

    assert "abcxyz" == await read()


class Journal:
    def __init__(self) -> None:
        self.lines: History[str] = History()

    def write(self, line: str) -> list[str]:
        self.lines.append(line)
        self.lines.drop_before(len(self.lines) - 2)
        return self.lines[:]


@pytest.mark.slow
def test_a_class_with_a_history_also_runs_replicated() -> None:
    with SimulatedCluster(Journal) as cluster:

        async def write() -> list[list[str]]:
            journal = await cluster.client().aconnect(Journal)
            return [await acall(journal.write, each) for each in "abc"]

        assert [["a"], ["a", "b"], ["b", "c"]] == cluster.run(write)


@pytest.mark.slow
def test_a_history_outgrows_the_limit_of_a_state() -> None:
    large = "x" * 1_048_000
    with LocalActors(Room):
        rooms["a"].do(scripted(lambda room: room.lines.extend(["a", large, large, "b"])))
        with pytest.raises(LimitReached, match="adds to histories"):
            rooms["a"].do(scripted(lambda room: room.lines.extend([large] * 4)))
        rooms["a"].do(scripted(lambda room: room.numbers.extend([1, 1.0] * 2000)))

        assert "axxb" == asyncio.run(rooms["a"].ado(scripted(aread)))
        assert large == rooms["a"].do(scripted(lambda room: room.lines[2]))
        assert "[1, 1.0]" == rooms["a"].do(scripted(lambda room: repr(room.numbers[:2])))


@pytest.mark.slow
@simulated
async def test_an_async_method_cannot_block_on_an_empty_history(cluster: SimulatedCluster) -> None:
    cluster.worker([Room])
    with pytest.raises(liferaft.RemoteError, match=r"Room\.lines .* history\.aread"):
        await rooms["a"].ado(scripted(lambda room: room.lines[-5:]))

    assert ["", ""] == list(await asyncio.gather(rooms["a"].ado(scripted(aread)), read()))


@pytest.mark.slow
@simulated
async def test_pages_follow_their_history_and_end_with_it(cluster: SimulatedCluster) -> None:
    def swap(room: Room) -> None:
        room.lines, room.archive = room.archive, room.lines

    cluster.worker([Room])
    await add("abc")
    await do(swap)
    await add("vwxyz")
    assert ("vwxyz", "abc") == (await read(), await read("archive"))

    await do(lambda room: setattr(room, "lines", History(room.lines[2:])))
    assert ("xyz", [(0, 1), (0, 1)]) == (await read(), await stored(cluster))

    await do(lambda room: delattr(room, "archive"))
    assert [(0, 1)] == await stored(cluster)

    await do(lambda _: liferaft.delete_actor())
    assert [] == await stored(cluster)


@pytest.mark.slow
@simulated
async def test_a_history_has_one_owner_and_one_type(cluster: SimulatedCluster) -> None:
    leaked: list[object] = []
    cluster.worker([Room])
    await add("abc")
    await do(lambda room: leaked.append(room.lines))

    with pytest.raises(InvalidState, match="also in another part"):
        await do(lambda room: setattr(room, "archive", room.lines))
    with pytest.raises(InvalidState, match="another actor"):
        await do(lambda room: setattr(room, "lines", leaked[0]), "b")
    with pytest.raises(InvalidState, match="another type"):
        await do(lambda room: setattr(room, "numbers", vars(room).pop("lines")))
    with pytest.raises(InvalidState, match="is a list"):
        await do(lambda room: setattr(room, "lines", room.lines[-1:]))
    with pytest.raises(InvalidState, match="Expected `str`"):
        await do(lambda room: room.lines.append(5))
    assert "abc" == await read()


@pytest.mark.slow
@simulated
async def test_a_query_whose_page_was_dropped_runs_again(cluster: SimulatedCluster) -> None:
    async def read_later(room: Room) -> str:
        await asyncio.sleep(1)
        with suppress(BaseException):
            return await aread(room)
        return "caught"

    cluster.worker([Room])
    await add("abc")
    query = asyncio.ensure_future(rooms["a"].peek(scripted(read_later)))
    await asyncio.sleep(0.3)
    await rooms.adelete("a")
    await add("xyz")

    assert "xyz" == await query
    (stats,) = (await rooms.astatus()).classes
    assert (0, 0) == (stats.crashes, stats.failures)


@simulated
async def test_a_watch_reads_each_page_once(cluster: SimulatedCluster) -> None:
    cluster.worker([Room])
    with mock.patch.object(PageCache, "add", autospec=True, side_effect=PageCache.add) as added:
        async for text in liferaft.watch(rooms["a"].peek, scripted(aread)):
            if text == "abcabcabc":
                break
            await add("abc")

    assert 4 == added.call_count


@pytest.mark.slow
@simulated
async def test_a_read_waits_through_an_outage_until_the_time_limit(
    cluster: SimulatedCluster,
) -> None:
    worker = cluster.worker([Room], time_limit=30)
    await add("abc")
    with mock.patch.object(store_pages, "load_blob", side_effect=liferaft.NotYet):
        with liferaft.deadline(60), pytest.raises(liferaft.RemoteError, match="TimeLimitExceeded"):
            await read()
        await asyncio.sleep(10)

    assert worker.is_running


@pytest.mark.slow
@simulated
async def test_a_read_is_repeated_until_its_method_ends(cluster: SimulatedCluster) -> None:
    async def read_with_deadline(room: Room) -> str:
        with liferaft.deadline(0.5):
            return await aread(room)

    cluster.worker([Room], time_limit=5)
    await add("abc")
    closed = liferaft.StubClosed("the session has ended")
    with mock.patch("liferaft.actors.worker.pages.acall", side_effect=closed) as ask:
        with pytest.raises(liferaft.RemoteError, match="TimeLimitExceeded"):
            await rooms["a"].ado(scripted(read_with_deadline))
        ask.reset_mock()
        await asyncio.sleep(10)

    ask.assert_not_called()


@simulated
async def test_the_shown_end_is_limited_by_items_and_bytes(cluster: SimulatedCluster) -> None:
    cluster.worker([Room])
    await add("")
    assert HistoryEnd(0, 0, []) == await shown()
    await do(lambda room: room.lines.extend("abcdefghijkl"))
    assert HistoryEnd(12, 0, list("cdefghijkl")) == await shown()

    large = [each * 200_000 for each in "mno"]  # Each is a page, so the tail is empty.
    await do(lambda room: room.lines.extend(large))
    assert HistoryEnd(15, 0, large[1:]) == await shown()
    await do(lambda room: room.lines.drop_before(15))
    assert HistoryEnd(15, 15, []) == await shown()


@simulated
async def test_the_shown_end_stops_at_a_missing_or_dropped_page(cluster: SimulatedCluster) -> None:
    cluster.worker([Room])
    await add("abc")
    with mock.patch.object(store_pages, "load_blob", side_effect=BlobMissing("lost")):
        missing = await shown()
    with mock.patch.object(store_pages.Pages, "read", return_value=[]):
        dropped = await shown()

    assert long("c") == missing.last_items == dropped.last_items
    assert "length 3; the items 0 to 1 of a history are damaged" in summary_of(missing)
    assert "before 2 were dropped" in dropped.error


@simulated
async def test_a_missing_page_fails_only_its_reads(cluster: SimulatedCluster) -> None:
    cluster.worker([Room])
    await add("abc")
    with mock.patch.object(store_pages, "load_blob", side_effect=BlobMissing("lost")):
        await add("d")
        with pytest.raises(InvalidState, match=r"items 0 to 1 .* Large values are missing"):
            await read()

    assert "abcd" == await read()


@simulated
async def test_a_full_disk_quota_refuses_pages_but_no_drop(cluster: SimulatedCluster) -> None:
    cluster.worker([Room])
    await do(lambda room: room.lines.extend(["x" * 100] * 400))
    store = await default_clients[-1].aconnect(ActorStore)
    await acall(store.set_disk_quota, 1)

    with pytest.raises(LimitReached, match="disk quota"):
        await do(lambda room: room.lines.append("x" * 20_000))
    await do(lambda room: room.lines.drop_before(300))
    assert 1 == len(await stored(cluster))


@pytest.mark.slow
@simulated
async def test_a_list_becomes_a_history_that_older_code_keeps(cluster: SimulatedCluster) -> None:
    class Bare(Scripted):
        liferaft_name = "Room"
        liferaft_removed = ("lines", "archive", "numbers")

    worker = cluster.worker([RoomWithList])
    await add("abc")
    worker = await replace_worker(cluster, worker, Room)
    await add("d")
    worker = await replace_worker(cluster, worker, RoomWithList)
    with pytest.raises(InvalidState, match="lines is stored as a History"):
        await add("e")
    worker = await replace_worker(cluster, worker, Bare)
    await do(lambda _: None)
    await replace_worker(cluster, worker, Room)

    assert ("abcd", [(0, 1)]) == (await read(), await stored(cluster))


@pytest.mark.slow
@simulated
async def test_a_migration_reads_pages_before_an_async_method(cluster: SimulatedCluster) -> None:
    def louder(lines: History[str]) -> History[str]:
        return History(each.upper() for each in lines)

    class Louder(Room):
        liferaft_name = "Room"
        liferaft_version = 2
        liferaft_migrations: ClassVar = {2: {"lines": louder}}

    worker = cluster.worker([Room])
    await add("abc")
    await replace_worker(cluster, worker, Louder)

    assert "ABC" == await rooms["a"].peek(scripted(aread)) == await rooms["a"].ado(scripted(aread))
    assert [(0, 1)] == await stored(cluster)


@pytest.mark.slow
@simulated
async def test_a_renamed_history_keeps_its_pages_and_its_stored_name(
    cluster: SimulatedCluster,
) -> None:
    class Renamed(Scripted):
        liferaft_name = "Room"
        liferaft_stored_as: ClassVar = {"posts": "lines"}
        liferaft_removed = ("archive", "numbers")

        def __init__(self) -> None:
            self.posts: History[str] = History()

    worker = cluster.worker([Room])
    await add("abc")
    before = await shown()
    worker = await replace_worker(cluster, worker, Renamed)
    assert "abc" == await read("posts")
    assert before == await shown()
    await do(lambda room: room.posts.extend(long("de")))
    await replace_worker(cluster, worker, Room)

    assert "abcde" == await read()


@simulated
async def test_a_migration_drops_the_pages_of_a_history_that_it_deletes(
    cluster: SimulatedCluster,
) -> None:
    def initials(lines: History[str]) -> str:
        return short(lines)

    class Summary(Scripted):
        liferaft_name = "Room"
        liferaft_removed = ("lines", "archive", "numbers")
        liferaft_version = 2
        liferaft_migrations: ClassVar = {2: {"text": initials, "lines": None}}

        def __init__(self) -> None:
            self.text = ""

    worker = cluster.worker([Room])
    await add("abc")
    await replace_worker(cluster, worker, Summary)

    assert "abc" == await read("text")
    assert [] == await stored(cluster)


class Old(Scripted):
    liferaft_name = "Room"

    class Line(Struct):
        text: str

    def __init__(self) -> None:
        self.lines: History[Old.Line] = History()


class New(Scripted):
    liferaft_name = "Room"

    class Line(Struct):
        text: str
        stars: int = 3

    def __init__(self) -> None:
        self.lines: History[New.Line] = History()


@pytest.mark.slow
@simulated
async def test_a_page_loses_no_field_unless_it_has_its_default(cluster: SimulatedCluster) -> None:
    def stars(room: Any) -> Any:
        effects.append(f"{type(room).__name__} {liferaft.attempt()}")
        return room.lines[1].stars

    worker = await after_earlier_worker(cluster, Old, New)
    await do(lambda room: room.lines.extend([New.Line("a" * 20_000), New.Line("b" * 20_000, 5)]))
    await do(lambda room: room.lines.append(New.Line("c" * 20_000)))
    await replace_worker(cluster, worker, Old)
    assert "a" == await do(lambda room: room.lines[0].text[0])
    with pytest.raises(InvalidState, match=r"items 1 to 1 of Room\.lines .*Line\.stars has data"):
        await do(stars)

    cluster.worker([New])
    await asyncio.sleep(1)
    assert [5, 5] == [await do(stars), await do(stars)]
    assert "New 2" in effects


def release(line: Any) -> type:
    def init(room: Any) -> None:
        room.lines = History(first_index=5)

    return type(
        "Room", (Scripted,), {"__annotations__": {"lines": History[line]}, "__init__": init}
    )


@pytest.mark.slow
@simulated
async def test_a_class_that_cannot_read_the_pages_can_only_drop_them(
    cluster: SimulatedCluster,
) -> None:
    async def append(room: Any) -> None:
        room.lines.append(1)

    worker = await after_earlier_worker(cluster, release(int), release(str))
    for key in "abc":
        await do(lambda room: room.lines.append("x" * 20_000), key)
    await replace_worker(cluster, worker, release(int))
    with pytest.raises(InvalidState, match="items 5 to 5"):
        await do(lambda room: room.lines.append(1))
    with pytest.raises(InvalidState, match="items 5 to 5"):
        await rooms["a"].ado(scripted(append))
    with pytest.raises(ZeroDivisionError):  # Nothing is stored, so no page is tried.
        await do(lambda _: 1 / 0)

    assert [] == await rooms["a"].peek(scripted(lambda room: room.lines.aread(6)))
    await do(lambda room: room.lines.drop_before(6))
    await do(lambda room: setattr(room, "lines", History()), "b")
    await do(lambda _: liferaft.delete_actor(), "c")


KeyT = TypeVar("KeyT")


@pytest.mark.slow
@simulated
async def test_a_type_without_a_shape_is_checked_at_each_command(cluster: SimulatedCluster) -> None:
    old, new = (tuple.__class_getitem__((KeyT, each)) for each in (str, int))

    worker = await after_earlier_worker(cluster, release(new), release(old))
    await do(lambda room: room.lines.append(("a", "x" * 20_000)))
    await replace_worker(cluster, worker, release(new))
    with pytest.raises(InvalidState, match="items 5 to 5"):
        await do(lambda room: room.lines.append(("a", 1)))


def make_model(name: str, fields: list[Any]) -> Any:
    definitions: dict[str, Any] = {key: (*rest, ...)[:2] for key, *rest in fields}
    return pydantic.create_model(name, **definitions)


class Releases:
    """One actor whose type of items changes with each command."""

    def __init__(self, make: Any = make_dataclass) -> None:
        self.make = make
        self.state: bytes | None = None
        self.pages: list[Page] = []

    def add(self, *fields: Any, size: int = 20_000, drop: int = 0, **values: Any) -> Any:
        line = self.make(f"Line{len(self.pages)}", [("text", str), *fields])
        reader = mock.Mock(new_id=lambda: (1, 0), read=lambda _id, index, _: self.pages[index - 5])
        room = release(line)()
        code = ActorClass(room)
        loaded = code.load(room, self.state, reader)
        room.lines.append(line(text="x" * size, **values))
        room.lines.drop_before(drop)
        self.state, histories = code.dump(loaded)
        assert histories is not None
        self.pages += histories.pages
        return room.lines


@pytest.mark.parametrize(
    "make",
    [
        make_dataclass,
        make_model,
        partial(defstruct, omit_defaults=True),
        partial(defstruct, array_like=True, tag="line"),
    ],
)
def test_a_page_without_a_field_needs_its_first_default(make: Any) -> None:
    at = "2020-01-01T00:00:00+02:00"
    add = partial(Releases(make).add, ("at", datetime | None), at=None)
    add()
    add(("unit", str, "EUR"))
    add(("unit", str), unit="CHF", at=datetime.fromisoformat(at))
    lines = add(("unit", str, "USD"))

    assert ["EUR", "CHF", "USD"] == [each.unit for each in lines[6:]]
    assert at == lines[7].at.isoformat()
    with pytest.raises(UnfitPage, match=r"unit is missing.*restore the default 'EUR'"):
        lines[5]
    assert ["EUR", "EUR", "CHF", "USD", "EUR"] == [each.unit for each in add(("unit", str, "EUR"))]


def test_records_of_the_same_name_have_their_own_first_defaults() -> None:
    releases = Releases()

    def add(*fields: list[Any]) -> Any:
        order, refund = (make_dataclass("Item", each) for each in fields)
        return releases.add(("order", order), ("refund", refund), order=order(), refund=refund())

    add([], [("state", str, "paid")])
    first = add([("state", int, 0)], [("state", str, "due")])[5]
    assert (0, "paid") == (first.order.state, first.refund.state)
    with pytest.raises(UnfitPage, match="restore the default 0"):
        add([("state", int, 1)], [("state", str, "paid")])[5]


class Reply(Struct, frozen=True):
    to: "Reply | None" = None


def test_a_record_that_is_a_default_can_get_a_field() -> None:
    releases = Releases()

    def add(*fields: Any) -> Any:
        details = defstruct("Details", fields, frozen=True)
        return releases.add(("details", details, details()))

    releases.add()
    add()
    assert Reply() == add(("reply", Reply, Reply()))[5].details.reply
    with pytest.raises(UnfitPage, match="reply is missing"):
        add(("reply", Reply, Reply(Reply())))[5]


def test_a_first_default_ends_with_its_field_or_with_the_pages() -> None:
    releases = Releases()
    releases.add()
    releases.add(("rank", str, ""))
    releases.add()
    assert 0 == releases.add(("rank", int, 0))[5].rank

    releases.add(("rank", int, 0), size=1, drop=9)
    assert {} == history_heads(releases.state)["lines"].original_defaults


def test_a_page_with_too_few_items_is_unfit() -> None:
    kind = ActorClass(Room()).history_types["lines"]
    ((_, body),), _ = kind.cut(["x" * 20_000])
    with pytest.raises(UnfitPage):
        kind.decode(Page((1, 0), 0, 1, body), {})


@pytest.mark.slow
@simulated
async def test_a_cancelled_turn_lasts_until_its_migration_has_ended(
    cluster: SimulatedCluster,
) -> None:
    def slowly(lines: History[str]) -> History[str]:
        threads_for(default_clients[-1].process).wait(asyncio.sleep(1.5))
        effects.append("migrated")
        return lines

    class Slow(Room):
        liferaft_name = "Room"
        liferaft_version = 2
        liferaft_migrations: ClassVar = {2: {"lines": slowly}}

    worker = cluster.worker([Room])
    await add("a")
    worker.stop()
    await asyncio.sleep(1)
    cluster.worker([Slow], time_limit=1)
    with pytest.raises(liferaft.RemoteError, match="TimeLimitExceeded"):
        await rooms["a"].ado(scripted(lambda _: effects.append("ran")))

    assert ["migrated"] == effects


@simulated
async def test_the_pages_of_a_command_are_limited_and_need_memory(
    cluster: SimulatedCluster,
) -> None:
    cluster.worker([Room])
    with (
        mock.patch("liferaft.actors.worker.turn.PAGES_MAX", 1),
        pytest.raises(LimitReached, match="the pages that"),
    ):
        await add("abcde")
    with mock.patch.object(Headroom, "claim", return_value=None) as claim:
        await add("a" * 21)

    assert claim.call_args.args[1] >= 10 * 500


def test_a_lower_drop_does_not_shorten_a_pending_one(bench: Bench) -> None:
    worker = Hand(bench)
    worker.run(effects=pages(1, 3))
    worker.run(effects=MailEffects(drops=(PageDrop((1, 0), 3), PageDrop((1, 0), 1))))
    bench.advance(1)

    assert 0 == bench.store.disk_quota().used_bytes


def test_a_read_of_small_pages_is_limited_and_ends_with_the_actor(bench: Bench) -> None:
    worker = Hand(bench)
    worker.run(effects=pages(1, 300, 1))
    bench.submit(mail())
    number = worker.turn().number
    assert 256 == len(bench.store.pages("A/a", (1, 0), 0, 300, number))

    bench.store.delete("A/a")
    bench.advance(1)
    assert [] == bench.store.pages("A/a", (1, 0), 0, 300, number)


def test_the_cache_keeps_the_pages_that_were_used_last() -> None:
    cache = PageCache()
    body = bytes(10 * 2**20)
    for index in (0, 1, 1, 2, 3):
        cache.add(Page((1, 0), index, index, body))
        cache.find((1, 0), 0)

    assert [0, 2, 3] == [index for index in range(5) if cache.find((1, 0), index)]
    assert cache.find((0, 0), 0) is None


def pages(turn: int, count: int, size_bytes: int = 2000) -> MailEffects:
    body = bytes(size_bytes)
    return MailEffects(pages=tuple(Page((turn, 0), each, each, body) for each in range(count)))


@pytest.mark.parametrize(("count", "size_bytes"), [(100, 1), (1, 2**20)])
def test_pages_count_for_the_size_of_a_commit(count: int, size_bytes: int) -> None:
    outbox = Outbox()
    for turn in range(5):
        done = Done(turn, "", Result(b""), b"state", pages(turn, count, size_bytes))
        outbox.add(mock.Mock(timers={}), done)

    assert 2 == len(outbox.take_batch())


def test_a_deletion_takes_slices_and_spares_the_pages_of_a_new_actor(bench: Bench) -> None:
    worker = Hand(bench)
    worker.run(effects=pages(1, 500))
    worker.run(effects=pages(2, 500))
    bench.store.delete("A/a")
    bench.submit(mail())
    turn = worker.turn()
    worker.commit(report(turn, state=b"new", effects=pages(turn.number, 3)))
    assert bench.store.disk_quota().used_bytes > 1_000_000

    for _ in range(10):
        check_store("n1", bench.instance)
        bench.clock.advance(0.01)
    assert 6000 == bench.store.disk_quota().used_bytes

    worker.die()
    while bench.store.delete_class("A") is not None:
        bench.clock.advance(0.01)
    assert 0 == bench.store.disk_quota().used_bytes == bench.store.quota().used_bytes


def test_the_pages_of_many_deleted_actors_are_freed_without_further_commands(bench: Bench) -> None:
    worker = Hand(bench)
    for number in range(100):
        worker.run(str(number), effects=pages(1, 1))
    worker.die()
    bench.store.delete_class("A")

    for _ in range(10):
        bench.clock.advance(0.01)

    assert 0 == bench.store.disk_quota().used_bytes


def test_the_store_never_replaces_a_page(bench: Bench) -> None:
    worker = Hand(bench)
    worker.run(effects=pages(1, 1, 5))
    worker.run(effects=pages(1, 1, 7))

    assert [Page((1, 0), 0, 0, bytes(5))] == bench.store.pages("A/a", (1, 0), 0, 9)


def test_a_read_is_limited_and_begins_with_the_wanted_page(bench: Bench) -> None:
    worker = Hand(bench)
    worker.run(effects=pages(1, 9, 100_000))
    worker.run(effects=MailEffects(drops=(PageDrop((1, 0), 1),)))
    bench.advance(1)
    bench.submit(mail(kind="query"))

    def firsts(start: int, stop: int, turn: int | None = None) -> list[int]:
        return [each.first for each in bench.store.pages("A/a", (1, 0), start, stop, turn)]

    assert ([], [1, 2, 3], [4, 5]) == (firsts(0, 9), firsts(1, 9), firsts(4, 6))
    with mock.patch.object(store_pages, "load_blob", side_effect=[b"", BlobMissing("lost")]):
        assert [1] == firsts(1, 9)
    with mock.patch.object(store_pages, "load_blob", side_effect=liferaft.NotYet) as load:
        with pytest.raises(liferaft.NotYet):
            firsts(1, 9)
        assert 3 == load.call_count
    with pytest.raises(InvalidState, match="not stored"):
        firsts(0, 9, worker.turn().number)
