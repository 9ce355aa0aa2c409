"""Mail that was sent under other annotations runs with the value that was sent, or not at all."""

import asyncio
import datetime as dt
import enum
import hashlib
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import field, make_dataclass
from decimal import Decimal
from typing import Any, Literal, TypedDict

import msgspec
import pydantic
import pytest

import liferaft
from liferaft.actors.argument_types import TYPES_BYTES_MAX, types_of
from liferaft.actors.arguments import decode_arguments, encode_arguments, timer_identity
from liferaft.actors.classes import ActorClass
from liferaft.errors import InvalidArgument
from liferaft.testing import LocalActors
from tests.actors.harness import simulated


def inbox(hint, seen=None):
    def take(self, value: hint) -> None:
        seen.append(value)

    return type("Inbox", (), {"take": take})


def method_with(hint):
    return ActorClass(inbox(hint)()).method("take", "message")


def line(**hints):
    return make_dataclass("Line", list(hints.items()))


def deliver(old, new, value):
    mail = encode_arguments(method_with(old), (value,))
    return decode_arguments(method_with(new), mail, "message")[0]


Line = line(price=str)
Loose = line(price=Any)
Bare = line(price=list)
Priced = line(price=Decimal)
Point = msgspec.defstruct("Point", [("x", int), ("y", int)], array_like=True)
Color = enum.Enum("Color", "RED BLUE")


@pytest.mark.parametrize(
    ("old", "new", "value"),
    [
        (list[str], set[str], ["tea", "tea"]),
        (str, Decimal, "007"),
        (dt.date | None, str | None, dt.date(2027, 1, 5)),
        (str, Color, "RED"),
        (dict[str, str], Line, {"price": "1"}),
        (TypedDict("Prices", {"tea": str}), dict[str, Decimal], {"tea": "1"}),
        (Point, msgspec.defstruct("Point", [("y", int), ("x", int)], array_like=True), Point(1, 2)),
        (TypedDict("Colors", {"RED": int}), dict[Color, int], {"RED": 1}),
        (tuple[str, str], tuple[Decimal, ...], ("1", "2")),
        (list[Line], list[Priced], [Line("1")]),
        (Loose, Priced, Loose("007")),
        (Priced, Loose, Priced(Decimal(1))),
        (Bare, line(price=list[Decimal]), Bare(["007"])),
    ],
)
def test_a_value_that_could_change_is_refused(old, new, value):
    with pytest.raises(InvalidArgument, match="could get another value than was sent"):
        deliver(old, new, value)


@pytest.mark.parametrize(
    ("old", "new", "value"),
    [
        (int, int | None, 5),
        (int | None, int, 5),
        (list[int], list[int | str], [1]),
        (Literal["a", "b"], Literal["a", "c"], "a"),
        (Literal["a"], str, "a"),
        (tuple[int | None, str], tuple[int, str | None], (1, "a")),
        (Any, set[int], {1}),
        (tuple[int, int], tuple[int, ...], (1, 2)),
        (dict[str, int], TypedDict("Counts", {"tea": int}), {"tea": 1}),
        (TypedDict("Counts", {"tea": int}), dict[str, int], {"tea": 1}),
        (str | None, Decimal | None, None),
        (Color, enum.Enum("Colour", "RED GREEN"), Color.RED),
        (Loose, line(price=list[str]), Loose(["1"])),
    ],
)
def test_a_value_that_fits_both_types_arrives(old, new, value):
    assert repr(value) == repr(deliver(old, new, value)).replace("Colour", "Color")


def own_tag(name):
    return msgspec.defstruct(name, [("number", int)], tag=True)


def named(name):
    return make_dataclass(name, [("number", int)])


@pytest.mark.parametrize("record", [named, own_tag])
def test_a_union_may_lose_one_tagged_member_and_gain_another(record):
    placed, paid, voided, shipped = map(record, ["Placed", "Paid", "Voided", "Shipped"])
    old, new = placed | paid | voided, placed | paid | shipped

    assert placed(1) == deliver(old, new, placed(1))
    assert placed(1) == deliver(placed | paid | None, new, placed(1))
    assert placed(1) == deliver(old, placed | paid | None, placed(1))
    with pytest.raises(InvalidArgument, match="Voided"):
        deliver(old, new, voided(1))


def test_the_other_members_of_a_tagged_union_are_still_compared():
    with pytest.raises(InvalidArgument, match="was str, and is now Decimal"):
        deliver(Line | named("Voided"), Priced | named("Shipped"), Line("007"))


def test_a_tagged_record_does_not_become_a_dict():
    placed = own_tag("Placed")

    with pytest.raises(InvalidArgument, match="could get another value than was sent"):
        deliver(placed, dict[str, int | str], placed(1))


def test_a_record_may_gain_a_field():
    wider = make_dataclass("Line", [("price", str), ("count", int, field(default=1))])

    assert wider("1", 1) == deliver(Line, wider, Line("1"))


def test_mail_without_types_runs_as_in_the_first_release():
    mail = msgspec.msgpack.encode([{"value": ["tea", "tea"]}, {}, {}])

    assert ({"tea"},) == decode_arguments(method_with(set[str]), mail, "message")


def test_invalid_types_are_refused():
    mail = msgspec.msgpack.encode([{"value": 1}, {}, {}, b"nonsense"])

    with pytest.raises(InvalidArgument, match="the types are invalid"):
        decode_arguments(method_with(int), mail, "message")


@pytest.mark.slow
def test_a_large_type_is_cut_off_and_its_outer_parts_are_compared():
    names = [f"f{hashlib.sha256(bytes([n])).hexdigest()}" for n in range(100)]
    detail = line(**dict.fromkeys(names, int))
    old = line(price=str, details=list[detail])

    assert len(types_of(method_with(old))) <= TYPES_BYTES_MAX
    assert "1" == deliver(old, line(price=str | None, details=list[detail]), old("1", [])).price
    with pytest.raises(InvalidArgument, match=r"`value\.price` was str, and is now Decimal"):
        deliver(old, line(price=Decimal, details=list[detail]), old("1", []))


@pytest.mark.slow
@simulated
async def test_a_message_waits_for_a_worker_that_fits_or_becomes_a_dead_letter(cluster):
    seen = []
    inboxes = liferaft.Actors(inbox(list[str]))
    async with liferaft.Worker([inbox(set[str], seen)]):
        await liferaft.asend(inboxes["a"].take, ["milk", "milk"])
        await asyncio.sleep(700)
        [letter] = [each async for each in inboxes.adead_letters()]
        assert "`value` was list, and is now set" in letter.error

        async with liferaft.Worker([inbox(list[str], seen)]):
            for key in "bc":
                await liferaft.asend(inboxes[key].take, ["tea", "tea"])
            await asyncio.sleep(0.9)
    assert 2 * [["tea", "tea"]] == seen


class Votes(pydantic.BaseModel):
    counts: dict[str, int]


def identity(hint, value):
    method = method_with(hint)
    return timer_identity(method, encode_arguments(method, (value,)))


@pytest.mark.parametrize(
    ("hint", "make"),
    [
        (dict[str, int], dict),
        (Any, lambda items: [dict(items)]),
        (Counter[str], Counter),
        (defaultdict[str, int], lambda items: defaultdict(int, items)),
        (deque[dict[str, int]], lambda items: deque([items])),
        (dict[int, tuple[dict[str, int], ...]], lambda items: {1: (items,)}),
        (Loose, Loose),
        (Votes, lambda items: Votes(counts=items)),
    ],
)
def test_the_order_of_a_dict_does_not_name_another_timer(hint, make):
    assert identity(hint, make({"a": 1, "b": 2})) == identity(hint, make({"b": 2, "a": 1}))
    assert identity(hint, make({"a": 1, "b": 2})) != identity(hint, make({"b": 1, "a": 2}))


def test_the_order_of_an_ordered_dict_names_another_timer():
    hint = OrderedDict[str, int]

    assert identity(hint, OrderedDict(a=1, b=2)) != identity(hint, OrderedDict(b=2, a=1))


@pytest.mark.slow
def test_a_timer_gets_its_dict_in_the_order_in_which_it_was_passed():
    class Poll:
        def __init__(self) -> None:
            self.order = ""

        def open(self) -> None:
            liferaft.after(5, self._count, {"a": 1, "b": 2})
            liferaft.after(1, self._count, {"b": 2, "a": 1})

        def _count(self, votes: dict[str, int]) -> None:
            self.order += "".join(votes)

    with LocalActors(Poll) as world:
        liferaft.Actors(Poll)["a"].open()
        world.advance(10)
        assert {"order": "ba"} == liferaft.Actors(Poll).state("a").attributes
