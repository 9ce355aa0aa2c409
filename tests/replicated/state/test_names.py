"""Stored enums, flags and named tuples keep their meaning when their classes change."""

import asyncio
from collections import deque
from typing import Any

import pydantic
import pytest

import liferaft
from liferaft import acall, asend
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.timers import Timers
from liferaft.rpc.wire.codec import encode
from liferaft.rpc.wire.converters import UnsupportedType
from liferaft.rpc.wire.values import ValueCodec
from liferaft.testing import SimulatedCluster
from tests.actors.harness import simulated
from tests.rpc.modules import module_of

SOURCE = """
import enum, typing, liferaft, pydantic

Status = enum.Enum("Status", {statuses!r})
Right = enum.IntFlag("Right", {rights!r})
Transfer = typing.NamedTuple("Transfer", [(name, str) for name in {fields!r}.split()])

class Declined(Exception):
    status: Status

class Invoice(pydantic.BaseModel):
    status: Status
    known: typing.Literal[(*Status, None)]

class Raw(pydantic.BaseModel, use_enum_values=True):
    status: Status
    default: Status = Status.NEW

class Order:
    entries: dict[Transfer, tuple[Status | str, Right]]
    models: list[tuple[Invoice, Raw]]

    def __init__(self) -> None:
        self.entries = {{}}
        self.models = []

    def add(self, transfer: Transfer, status: Status, rights: Right) -> None:
        self.entries[transfer] = status, rights
        self.models = [(Invoice(status=status, known=status), Raw(status=status))]

    def add_later(self, transfer: Transfer, status: Status, rights: Right) -> None:
        liferaft.after(5, self.add, transfer, status, rights)

    @liferaft.query
    def read(self) -> dict[Transfer, tuple[Status | str, Right]]:
        return self.entries

    @liferaft.query
    def meanings(self) -> list[str]:
        return [f"{{t.payer}} {{s.name}} {{r.name}}" for t, (s, r) in self.entries.items()]

    @liferaft.raises(Declined)
    def decline(self) -> None:
        error = Declined()
        error.status = Status.PAID
        raise error
"""


def release(
    statuses: object = "NEW PAID", rights: str = "READ WRITE", fields: str = "payer payee"
) -> Any:
    return module_of(SOURCE.format(statuses=statuses, rights=rights, fields=fields))


def changed() -> Any:
    return release("NEW CANCELLED PAID", "ADMIN READ WRITE", "payee payer")


def arguments(code: Any, payer: str = "ann") -> tuple[Any, ...]:
    rights = code.Right.READ | code.Right.WRITE
    return code.Transfer(payer=payer, payee="bob"), code.Status.PAID, rights


def restored_in(new: Any) -> Any:
    old = release()
    order, copy = old.Order(), new.Order()
    machine = ReplicatedMachine({"Order": order})
    order.add(*arguments(old))
    ReplicatedMachine({"Order": copy}).prepare(machine.snapshot()).install()
    return copy


def test_a_snapshot_keeps_its_meaning() -> None:
    new = changed()
    order = restored_in(new)
    ((invoice, raw),) = order.models

    assert ["ann PAID READ|WRITE"] == order.meanings()
    assert ("PAID", "PAID", 3, "NEW") == (
        invoice.status.name,
        invoice.known.name,
        raw.status,
        raw.default.name,
    )


def test_an_alias_renames_a_member() -> None:
    renamed = release({"NEW": 1, "SETTLED": 7, "PAID": 7})

    assert ["ann SETTLED READ|WRITE"] == restored_in(renamed).meanings()


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"statuses": "NEW SETTLED"}, "no member 'PAID'.*alias"),
        ({"rights": "READ ADMIN"}, "no member 'WRITE'"),
        ({"fields": "payer receiver"}, "Transfer.payee has data"),
    ],
)
def test_an_unknown_name_is_refused(change: dict[str, str], text: str) -> None:
    with pytest.raises(liferaft.ConfigurationError, match=text):
        restored_in(release(**change))


def test_a_timer_of_a_replicated_class_keeps_its_meaning() -> None:
    old = release()
    order, copy = old.Order(), changed().Order()
    before, after = Timers({"Order": order}), Timers({"Order": copy})
    before.arm(0, 1, order.add, arguments(old))

    for _, call in after.restored(before.queue.stored(), {}):
        after.bind(call)()

    assert ["ann PAID READ|WRITE"] == copy.meanings()


def test_the_enums_of_a_model_keep_their_meaning_in_mail() -> None:
    old, new = release(), changed()
    writer, reader = (
        ValueCodec(tuple.__class_getitem__((each.Invoice, each.Raw)), is_stored=True)
        for each in (old, new)
    )
    paid = old.Status.PAID

    invoice, raw = reader.decode(
        encode(writer.pack((old.Invoice(status=paid, known=paid), old.Raw(status=paid))))
    )

    assert ("PAID", 3) == (invoice.known.name, raw.status)


@pytest.mark.parametrize("item", ["Status", "Transfer", "Invoice"])
def test_a_container_that_pydantic_would_store_by_value_is_refused(item: str) -> None:
    field: Any = deque.__class_getitem__(getattr(release(), item))

    with pytest.raises(UnsupportedType, match="cannot be stored by name"):
        ValueCodec(pydantic.create_model("Queue", items=field), is_stored=True)


def test_a_value_without_a_name_is_refused() -> None:
    code = release()
    flags = ValueCodec(code.Right, is_stored=True)
    for bits in (0, 5):
        assert code.Right(bits) is flags.decode(encode(flags.pack(code.Right(bits))))
    with pytest.raises(ValueError, match="now uses the unnamed bits 4"):
        ValueCodec(changed().Right, is_stored=True).decode(encode(flags.pack(code.Right(5))))
    for value in arguments(code):
        with pytest.raises(ValueError, match="`Any` cannot restore"):
            ValueCodec(list[Any], is_stored=True).pack([value])


@simulated
async def test_the_state_the_mail_and_the_replies_of_an_actor_keep_their_meaning(
    cluster: SimulatedCluster,
) -> None:
    old = release()
    order: Any = liferaft.Actors(old.Order)["a"]
    worker = cluster.worker([old.Order])
    await acall(order.add, *arguments(old, "state"))
    await acall(order.add_later, *arguments(old, "timer"))
    worker.stop()
    await asyncio.sleep(6)
    await asend(order.add, *arguments(old, "message"))
    cluster.worker([changed().Order])
    await acall(order.add, *arguments(old, "call"))

    payers = "state", "timer", "message", "call"
    assert [f"{each} PAID READ|WRITE" for each in payers] == await acall(order.meanings)
    transfer, *rest = arguments(old, "call")
    assert tuple(rest) == (await acall(order.read))[transfer]
    with pytest.raises(old.Declined) as raised:
        await acall(order.decline)
    assert old.Status.PAID is raised.value.status
