"""A value from `__init__` does not change after a caller has seen it."""

import asyncio
import dataclasses
import datetime as dt
import random
import time
import uuid
from unittest import mock

import pytest

import liferaft
from liferaft import History, InvalidState, acall
from liferaft.actors.classes import ActorClass
from liferaft.actors.store import actor_store
from liferaft.testing import LocalActors
from tests.actors.harness import simulated


def cart(members=None, **initial):
    """Return a release of a class. Each keyword is a function that returns an initial value."""

    class Cart:
        def __init__(self):
            self.cents = 0
            for name, make in initial.items():
                setattr(self, name, make())

        def touch(self):
            self.cents += 1

        @liferaft.query
        def get(self, name):
            value = getattr(self, name)
            return (value.first_index, value[:]) if isinstance(value, History) else value

    return type("Cart", (Cart,), members or {})


async def create(*keys):
    async with liferaft.Worker([cls := cart()]):
        for key in keys:
            await acall(liferaft.Actors(cls)[key].touch)


async def read(cls, name, key="idle"):
    """Deploy a release that also writes another actor, and read an attribute."""
    async with liferaft.Worker([cls]):
        await acall(liferaft.Actors(cls)["busy"].touch)
        return await acall(liferaft.Actors(cls)[key].get, name)


@pytest.mark.slow
@pytest.mark.parametrize(
    "make", [lambda: uuid.uuid4().hex, liferaft.call_id, lambda: random.randrange(8)]
)
def test_a_query_cannot_read_a_varying_value_until_a_command_has_saved_it(make):
    with LocalActors(cls := cart(code=make)):
        voucher = liferaft.Actors(cls)["a"]
        assert 0 == voucher.get("cents")
        with pytest.raises(InvalidState, match="cannot read `code` before a command has saved it"):
            voucher.get("code")

        voucher.touch()
        assert voucher.get("code") == voucher.get("code")


def in_days(days):
    return dt.datetime.now(dt.UTC).date() + dt.timedelta(days)


@dataclasses.dataclass
class Membership:
    joined: dt.date = dataclasses.field(default_factory=dt.date.today)
    opens: dt.time = dataclasses.field(default_factory=lambda: dt.time(9))

    def __post_init__(self):
        hour = int(time.time()) // 3600
        self.fee = 5
        self.next_hour = hour + 1
        self.ends: dt.date = in_days(30)
        self.year = self.ends.year

    def renew(self):
        self.year += 1


def test_a_value_from_the_clock_varies_even_if_it_changes_slowly():
    initial = ActorClass(Membership()).initial

    assert {"joined", "next_hour", "ends", "year"} == initial.varying.keys()
    assert {"opens", "fee"} == initial.constant.keys()


@pytest.mark.slow
@simulated
async def test_actors_do_not_share_a_placeholder_that_has_become_an_id(cluster):
    await create("idle")
    async with liferaft.Worker([cart(code=str)]):
        pass

    async with liferaft.Worker([cls := cart(code=lambda: uuid.uuid4().hex)]):
        await acall(liferaft.Actors(cls)["idle"].touch)
        assert 32 == len(await acall(liferaft.Actors(cls)["idle"].get, "code"))


@pytest.mark.slow
def test_a_default_in_the_class_does_not_stand_in_for_a_varying_value():
    cls = cart({"code": ""}, code=lambda: uuid.uuid4().hex)

    with LocalActors(cls), pytest.raises(InvalidState, match="cannot read `code`"):
        liferaft.Actors(cls)["a"].get("code")


def test_a_class_with_a_snapshot_is_checked_too():
    def restore(self, state: tuple[int, str]):
        self.cents, self.code = state

    hooks = {"liferaft_snapshot": lambda self: (self.cents, self.code), "liferaft_restore": restore}
    with LocalActors(cls := cart(hooks, code=lambda: uuid.uuid4().hex)):
        voucher = liferaft.Actors(cls)["a"]
        assert 0 == voucher.get("cents")
        with pytest.raises(InvalidState, match="cannot read `code`"):
            voucher.get("code")

        voucher.touch()
        assert voucher.get("code") == voucher.get("code")


@pytest.mark.slow
@simulated
async def test_an_added_attribute_that_varies_is_not_shown_either(cluster):
    await create("idle")

    with pytest.raises(InvalidState, match="cannot read `code`"):
        await read(cart(code=lambda: uuid.uuid4().hex), "code")


@pytest.mark.slow
@simulated
async def test_an_idle_actor_keeps_the_first_value_and_a_new_one_gets_the_present_value(cluster):
    await create("idle")
    assert 5 == await read(cart(fee=lambda: 5), "fee")

    assert 5 == await read(cart(fee=lambda: 9), "fee")
    assert 9 == await read(cart(fee=lambda: 9), "fee", "new")


@simulated
async def test_a_value_that_only_a_query_has_shown_stays(cluster):
    await create("idle")
    async with liferaft.Worker([cls := cart(fee=lambda: 5)]):
        assert 5 == await acall(liferaft.Actors(cls)["idle"].get, "fee")

    assert 5 == await read(cart(fee=lambda: 9), "fee")


@simulated
async def test_an_earlier_release_does_not_store_the_value_of_a_later_one(cluster):
    await create("idle")
    async with liferaft.Worker([cart(tags=dict)]):
        pass
    await create("idle")

    assert set() == await read(cart(tags=set), "tags")


@simulated
async def test_a_value_of_a_wrong_type_that_was_never_saved_is_forgotten(cluster):
    await create("idle")
    async with liferaft.Worker([cart(tags=dict)]):
        pass

    assert set() == await read(cart(tags=set), "tags")


@pytest.mark.slow
@simulated
async def test_a_value_of_a_forgotten_version_is_forgotten(cluster):
    await create("idle")
    second = {"liferaft_version": 2, "liferaft_migrations": {2: None}}
    async with liferaft.Worker([cart(second, fee=lambda: 1)]):
        pass
    await read(cart(fee=lambda: 5), "fee")

    assert 5 == await read(cart(fee=lambda: 9), "fee")


@pytest.mark.slow
@simulated
async def test_a_migration_converts_the_first_value(cluster):
    def in_cents(fee: int) -> int:
        return 100 * fee

    await create("idle")
    await read(cart(fee=lambda: 5), "fee")
    second = {"liferaft_version": 2, "liferaft_migrations": {2: {"fee": in_cents}}}

    assert 500 == await read(cart(second, fee=lambda: 900, tip=lambda: 1), "fee")
    assert 1 == await read(cart(second, fee=lambda: 900, tip=lambda: 2), "tip")


@pytest.mark.slow
@simulated
async def test_a_value_from_the_key_stays_that_of_each_actor(cluster):
    def shout(owner: str) -> str:
        return owner.upper()

    await create("idle")
    assert "idle" == await read(cart(owner=liferaft.key, fee=lambda: 5), "owner")
    assert 5 == await read(cart(owner=liferaft.key, fee=lambda: 9), "fee")

    second = {"liferaft_version": 2, "liferaft_removed": ["owner"]}
    second["liferaft_migrations"] = {2: {"name": shout, "owner": None}}
    cls = cart(second, name=lambda: liferaft.key().upper(), fee=lambda: 9)
    assert "IDLE" == await read(cls, "name")


@pytest.mark.slow
@simulated
async def test_a_history_keeps_its_first_items_and_indexes(cluster):
    def release(text):
        members = {"__annotations__": {"lines": History[str]}}
        return cart(members, lines=lambda: History([text], first_index=3))

    await create("idle")
    await read(release("hello"), "lines")

    assert (3, ["hello"]) == await read(release("hi"), "lines")


@simulated
async def test_a_worker_from_before_the_strict_rules_has_its_values_remembered(cluster):
    await create("idle")
    with mock.patch.object(actor_store, "has_strict_rules", return_value=False) as is_strict:
        async with liferaft.Worker([cart(fee=lambda: 5)]):
            await asyncio.sleep(3)
            is_strict.return_value = True
            await asyncio.sleep(3)

    assert 5 == await read(cart(fee=lambda: 9), "fee")


@pytest.mark.slow
@simulated
async def test_a_value_beyond_the_limit_is_not_remembered(cluster):
    await create("idle")
    await read(cart(text=lambda: "a" * 300_000, fee=lambda: 5), "fee")

    assert "b" == await read(cart(text=lambda: "b", fee=lambda: 9), "text")
    assert 5 == await read(cart(text=lambda: "b", fee=lambda: 9), "fee")


@pytest.mark.slow
@simulated
async def test_the_limit_holds_for_all_values_together(cluster):
    await create("idle")
    await read(cart(first=lambda: "a" * 200_000, second=lambda: "a" * 200_000), "first")

    assert "b" == await read(cart(first=lambda: "b", second=lambda: "b"), "second")


@simulated
async def test_a_migration_does_not_get_a_value_that_came_with_its_own_version(cluster):
    def in_cents(fee: int) -> int:
        return 100 * fee

    await create("idle")
    second = {"liferaft_version": 2, "liferaft_migrations": {2: {"fee": in_cents}}}

    assert 500 == await read(cart(second, fee=lambda: 500), "fee")


def test_a_varying_value_counts_as_saved_for_the_next_mail_of_the_turn():
    cls = cart(code=uuid.uuid4)
    code = ActorClass(cls(), [cls()])
    actor = code.load(cls(), None)
    assert ["code"] == actor.unsaved

    code.dump(actor)

    assert [] == actor.unsaved
