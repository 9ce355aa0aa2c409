"""The classes whose data the releases store.

`Warehouse` reaches its code in each way that the fingerprint follows. If a release walks one of
them differently, the class looks changed, and the node refuses to replay its log.
"""

import datetime as dt
import enum
import functools
import hashlib
import os
from collections import deque
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, TypedDict

import fees
import pydantic

import liferaft

DAY = 86_400.0
SHELVES = int(os.environ.get("WAREHOUSE_SHELVES", "12"))
DISCOUNTS = {}
DISCOUNTS.update(none=lambda price: price)
Lines = list["Line"]


def discount(function):
    DISCOUNTS[function.__name__] = function
    return function


@discount
def half(price):
    return price / 2


def rounded(digits, price):
    return round(price, digits)


to_cents = functools.partial(rounded, 2)


def summary(value):
    """Return the `repr` of a value, with a hash in the place of most of a long one."""
    text = repr(value)
    if len(text) < 2000:
        return text
    return f"{text[:100]}... {len(text)} {hashlib.sha256(text.encode()).hexdigest()}"


class OutOfStock(Exception):
    item: str

    def __init__(self, item: str) -> None:
        super().__init__(f"{item} is out of stock")
        self.item = item


class Status(enum.Enum):
    OPEN = enum.auto()
    PAID = enum.auto()


class Address(pydantic.BaseModel):
    city: str = pydantic.Field(min_length=1, alias="City")

    @pydantic.field_validator("city")
    @classmethod
    def _capitalized(cls, city: str) -> str:
        return city.title()


class Customer(pydantic.BaseModel):
    name: str
    address: "Address"
    status: Status = Status.OPEN
    credit: Annotated[int, pydantic.Field(ge=0)] = 0
    extra: dict[str, Any] = {}


class Thing(pydantic.BaseModel):
    """A replicated class can store `Any` only inside a model."""

    value: Any


@dataclass
class Tree:
    children: "list[Tree]" = field(default_factory=list)


@dataclass
class Number:
    value: int


@dataclass
class Sum:
    left: "Sum | Number"


class Place(NamedTuple):
    shelf: int
    height: float


class Label(TypedDict):
    text: str
    color: Literal["red", "green"]


class Audited:
    def _note(self, event: str) -> None:
        self.audit.append((event, str(liferaft.uuid4()), liferaft.random(), liferaft.now()))


class Warehouse(Audited):
    def __init__(self) -> None:
        self.audit: deque[tuple[str, str, float, float]] = deque(maxlen=50)
        self.lines: Lines = []
        self.customers: dict[str, "Customer"] = {}  # noqa: UP037 - the quotes are under test
        self.trees: list[Tree] = []
        self.sums: list[Sum | Number] = []
        self.things: list[Thing] = []
        self.labels: dict[int, tuple[Place, Label]] = {}
        self.deliveries: list[tuple[int, str]] = []

    def order(self, line: "Line", *, rebate: str = "none", shipping: str = "standard") -> Decimal:
        self.lines.append(line)
        self._note(f"order {line.item}")
        return to_cents(DISCOUNTS[rebate](line.price) + getattr(fees, shipping)() + self.FEE)

    def order_all(self, lines: Lines) -> int:
        self.lines += lines
        return len(self.lines)

    @liferaft.raises(OutOfStock)
    def take(self, item: str) -> None:
        self._note(f"take {item}")  # An exception undoes nothing.
        raise OutOfStock(item)

    def register(self, customer: "Customer | None") -> "Customer | None":
        match customer:
            case Customer(name=name):
                self.customers[name] = customer
        return customer

    def charge(self, name: str, cents: int) -> int:
        """Subtract from the credit. 0.1.0 does not check the model's limit here."""
        self.customers[name].credit -= cents
        return self.customers[name].credit

    def label(self, place: Place, label: Annotated["Label", "a remark"]) -> int:
        from math import floor

        self.labels[place.shelf % SHELVES] = (place, label)
        return floor(place.height)

    def plant(self, tree: Tree) -> None:
        self.trees.append(tree)

    def calculate(self, term: Sum | Number) -> None:
        self.sums.append(term)

    def keep(self, thing: Any) -> Any:
        self.things.append(Thing(value=thing))
        return thing

    def count(self) -> list[int] | list[float | None]:
        """Return a value whose stored reply depends on the feature level."""
        return [len(self.lines)]

    def deliver(self, goods: bytes) -> None:
        self.deliveries.append((len(goods), hashlib.sha256(goods).hexdigest()))

    def dispatch(self, size: int) -> bytes:
        self._note(f"dispatch {size}")
        return bytes(size)

    @liferaft.query
    def contents(self) -> dict[str, str]:
        return {name: summary(value) for name, value in vars(self).items()}


Warehouse.FEE = Decimal("0.35")


@dataclass(frozen=True)
class Line:
    item: str
    price: Decimal
    at: dt.datetime = dt.datetime(2026, 1, 2, tzinfo=dt.UTC)


class Alarms:
    def __init__(self) -> None:
        self.armed = 0
        self.rung: list[int] = []
        self.is_wanted = False

    def arm(self, seconds: float, size: int) -> None:
        liferaft.after(seconds, self._ring, bytes(size))

    def arm_many(self, count: int, size: int = 0) -> int:
        for _ in range(count):
            liferaft.after(DAY, self._ring, bytes(size), self.armed)
            self.armed += 1
        return self.armed

    def cancel(self, size: int, number: int = -1) -> bool:
        return liferaft.cancel_timer(self._ring, bytes(size), number)

    def cancel_all(self, size: int) -> None:
        while self.armed:
            self.armed -= 1
            self.cancel(size, self.armed)

    def snooze(self) -> None:
        """Keep a short timer pending until `want` is called, however long that takes."""
        if self.is_wanted:
            self._ring(b"")
        else:
            liferaft.after(0.5, self.snooze)

    def want(self) -> None:
        self.is_wanted = True

    def _ring(self, note: bytes, number: int = -1) -> None:
        self.rung.append(len(note))

    @liferaft.query
    def contents(self, rung: int = 0) -> tuple[int, list[int]]:
        if len(self.rung) < rung:
            raise liferaft.NotYet
        return self.armed, self.rung


class Cart:
    """An actor."""

    def __init__(self) -> None:
        self.lines: Lines = []
        self.owner: Customer | None = None
        self.notes = []
        self.filler = b""
        self.log: liferaft.History[bytes] = liferaft.History()

    def add(self, line: "Line") -> None:
        self.lines.append(line)

    def assign(self, owner: Customer) -> None:
        self.owner = owner

    def note(self, note) -> None:
        self.notes.append(note)

    def fill(self, size: int) -> None:
        self.filler = bytes(size)

    def weigh(self, goods: bytes) -> None:
        self.notes.append(len(goods))

    def fetch(self, size: int) -> bytes:
        self.notes.append(size)
        return bytes(size)

    def record(self, sizes: list[int]) -> None:
        self.log.extend(bytes([size % 256]) * size for size in sizes)

    def tell(self, key: str, count: int, size: int = 0) -> None:
        for _ in range(count):
            liferaft.send(liferaft.Actors(Cart)[key].weigh, bytes(size))

    def add_later(self, lines: Lines) -> None:
        for line in lines:
            liferaft.after(DAY, self.add, line)

    def cancel(self, line: Line) -> bool:
        return liferaft.cancel_timer(self.add, line)

    def snooze(self, line: Line) -> None:
        """Keep a short timer pending until a worker runs in which the shop is open."""
        if "SHOP_IS_OPEN" in os.environ:
            self.add(line)
        else:
            liferaft.after(0.5, self.snooze, line)

    @liferaft.raises(OutOfStock)
    def order(self, line: Line) -> None:
        self.add(line)
        if "SHOP_IS_OPEN" not in os.environ:
            raise OutOfStock(line.item)

    @liferaft.query
    def contents(self, lines: int = 0, notes: int = 0) -> tuple[Lines, Customer | None, list[Any]]:
        if len(self.lines) < lines or len(self.notes) < notes:
            raise liferaft.NotYet
        return self.lines, self.owner, self.notes

    @liferaft.query
    def sizes(self) -> tuple[int, list[int]]:
        return len(self.filler), [each.count(len(each) % 256) for each in self.log]
