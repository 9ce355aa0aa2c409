"""Stored enums, flags and named tuples keep their meaning when their classes change."""

import asyncio
import enum
from typing import Any

import pydantic
import pytest

import liferaft
from liferaft import acall, asend
from liferaft.actors.classes import ActorClass
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.state.attribute_types import check_restorable
from liferaft.replicated.timers import Timers
from liferaft.rpc.wire.codec import encode
from liferaft.serialization.errors import UnsupportedType
from liferaft.serialization.modes import Mode
from liferaft.serialization.values import ValueCodec
from liferaft.testing import SimulatedCluster
from tests.actors.harness import simulated
from tests.rpc.modules import module_of, run_cell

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
    liferaft_name = "Order"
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
        ValueCodec(tuple.__class_getitem__((each.Invoice, each.Raw)), mode=Mode.STORED_CALL)
        for each in (old, new)
    )
    paid = old.Status.PAID

    invoice, raw = reader.decode(
        encode(writer.pack((old.Invoice(status=paid, known=paid), old.Raw(status=paid))))
    )

    assert ("PAID", 3) == (invoice.known.name, raw.status)


@pytest.mark.parametrize("item", ["Status", "Transfer", "Invoice"])
def test_a_container_that_pydantic_would_store_by_value_is_refused(item: str) -> None:
    field: Any = pydantic.Secret[getattr(release(), item)]  # type: ignore[misc] # a dynamic type

    with pytest.raises(UnsupportedType, match="cannot be stored by name"):
        ValueCodec(pydantic.create_model("Queue", items=field), mode=Mode.STORED_CALL)


def test_a_class_with_such_a_container_is_refused_at_once() -> None:
    code = release()
    run_cell(
        code,
        """
        class Queue(pydantic.BaseModel):
            items: pydantic.Secret[Status]

        class Desk:
            def add(self, queue: Queue) -> None: ...
        """,
    )

    with pytest.raises(liferaft.InterfaceError, match=r"Desk\.add.*stored by name"):
        ActorClass(code.Desk())
    with pytest.raises(liferaft.ConfigurationError, match=r"Desk\.queue.*stored by name"):
        check_restorable("Desk.queue", code.Queue)


def flag(members: dict[str, int]) -> Any:
    return enum.IntFlag("Right", members)


def loaded_as(cls: Any, value: Any) -> Any:
    data = encode(ValueCodec(type(value), mode=Mode.STORED_CALL).pack(value))
    return ValueCodec(cls, mode=Mode.STORED_CALL).decode(data)


@pytest.mark.parametrize(
    ("old", "stored", "new", "loaded"),
    [
        ({"READ": 1, "WRITE": 3, "ADMIN": 7}, 7, {"READ": 1, "WRITE": 3, "X": 7, "ADMIN": 15}, 15),
        ({"READ": 1, "WRITE": 3, "ADMIN": 7}, 3, {"READ": 1, "ADMIN": 3, "WRITE": 5}, 5),
        ({"A": 3, "B": 6, "C": 5}, 7, {"A": 1, "B": 2, "C": 8}, 11),
        ({"A": 1, "B": 2, "ALL": 3}, 3, {"A": 1, "B": 2, "C": 4, "ALL": 7}, 3),
        ({"A": 1, "B": 2, "ALL": -1}, -1, {"A": 2, "B": 1, "ALL": -1}, -1),
        ({"A": 1}, 9, {"A": 2, "ALL": -1}, 10),
    ],
)
def test_a_flag_keeps_its_members_of_several_bits(
    old: dict[str, int], stored: int, new: dict[str, int], loaded: int
) -> None:
    # Python 3.15 turns -1 into the union of all members.
    assert flag(new)(loaded).value == loaded_as(flag(new), flag(old)(stored))


def test_unnamed_bits_do_not_become_a_member_of_several_bits() -> None:
    with pytest.raises(ValueError, match="now uses the unnamed bits 12"):
        loaded_as(flag({"A": 1, "ADMIN": 12}), flag({"A": 1})(13))


@pytest.mark.parametrize("members", [{"A": 1, "AB": 3}, {"2": 2}, {"A|B": 2}, {".A": 2}])
def test_a_flag_that_could_not_be_read_is_not_written(members: dict[str, int]) -> None:
    cls = flag(members)

    with pytest.raises(ValueError, match="cannot be stored"):
        ValueCodec(cls, mode=Mode.STORED_CALL).pack(cls(2))


def test_a_value_without_a_name_is_refused() -> None:
    code = release()
    flags = ValueCodec(code.Right, mode=Mode.STORED_CALL)
    for bits in (0, 5):
        # Python 3.11.2 makes a new object each time for a flag with unnamed bits.
        decoded = flags.decode(encode(flags.pack(code.Right(bits))))
        assert (code.Right, bits) == (type(decoded), decoded.value)
    with pytest.raises(ValueError, match="now uses the unnamed bits 4"):
        ValueCodec(changed().Right, mode=Mode.STORED_CALL).decode(encode(flags.pack(code.Right(5))))
    for value in arguments(code):
        with pytest.raises(ValueError, match="`Any` cannot restore"):
            ValueCodec(list[Any], mode=Mode.STORED_CALL).pack([value])


@pytest.mark.slow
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
