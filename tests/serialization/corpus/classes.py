"""The names that the expressions in the corpus use. Add classes, but change none that is there."""

# ruff: noqa: F401, UP035 - the corpus uses the imports and old spellings

import abc
import collections
import copy
import dataclasses
import datetime as dt
import enum
import functools
import importlib
import re
import threading
import typing
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import (
    Collection,
    ItemsView,
    Iterable,
    KeysView,
    Mapping,
    MutableSequence,
    Sequence,
    ValuesView,
)
from collections.abc import Set as AbstractSet
from dataclasses import InitVar, dataclass, field
from decimal import Decimal
from fractions import Fraction
from ipaddress import IPv4Address, IPv4Network, IPv6Address
from math import inf, nan
from pathlib import Path, PosixPath, PurePosixPath, PureWindowsPath
from types import MappingProxyType
from typing import (
    Annotated,
    Any,
    Final,
    Generic,
    List,
    Literal,
    NamedTuple,
    NewType,
    NotRequired,
    Optional,
    Self,
    TypeVar,
    Union,
)
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import numpy as np
import pydantic
from annotated_types import Ge, Gt, Interval, Len, MaxLen, MinLen, MultipleOf, Predicate
from msgspec import UNSET, Meta, Raw, Struct, UnsetType
from msgspec.msgpack import Ext
from numpy.typing import NDArray
from pydantic import AfterValidator, BaseModel, BeforeValidator, Field, PositiveInt
from typing_extensions import TypeAliasType, TypedDict
from typing_extensions import TypeVar as TypeVarWithDefault

import liferaft

T = TypeVar("T")
sealed = getattr(liferaft, "sealed", lambda cls: cls)  # 0.2.0 lacks it.


# Special inputs.


class Knowing:
    """A type in an interface that also names these classes."""

    def __init__(self, hint, *known):
        self.hint = hint
        self.known = known


class Sent:
    """A value that is only decoded: plain data, or a value of the earlier type `writer`."""

    def __init__(self, data, writer=None):
        self.data = data
        self.writer = writer
        self._uses = None

    def encoded(self, form, uses_of):
        if self.writer is None:
            return (msgspec.json if form == "job" else msgspec.msgpack).encode(self.data)
        self._uses = self._uses or uses_of(self.writer)
        write, _ = self._uses.forms()[form]
        return write(self.data)


class Replacing:
    """The earlier type of an actor's attribute, whose limits the store compares."""

    def __init__(self, old):
        self.old = old


# Functions that make classes and values.


def record(kind, hint, *more):
    """Return a class of this kind with a field named `field`. A dataclass may have `more`."""
    fields = [("field", hint), *more]
    if kind == "attrs":
        return attrs.make_class("Record", {"field": attrs.field(type=hint)})
    if kind == "TypedDict":
        return TypedDict("Record", dict(fields))
    make = {"dataclass": dataclasses.make_dataclass, "Struct": msgspec.defstruct}
    cls = make.get(kind, NamedTuple)("Record", fields)
    cls.__module__ = __name__  # Before Python 3.12, a dataclass would be in `types`.
    return cls


def model(config=None, /, **fields):
    """Return a model. A field is an annotation, or the pair of an annotation and a default."""
    pairs = {name: each if type(each) is tuple else (each, ...) for name, each in fields.items()}
    return pydantic.create_model("Model", __config__=config, __module__=__name__, **pairs)


def built(cls, unset="", extra=None, /, **fields):
    """Return an instance of a model without validation. `unset` has names between spaces."""
    made = cls.model_construct()
    vars(made).clear()
    vars(made).update(fields)
    object.__setattr__(
        made, "__pydantic_fields_set__", {*fields, *(extra or ())} - {*unset.split()}
    )
    object.__setattr__(made, "__pydantic_extra__", extra)
    return made


def changed(value, **attributes):
    for name, each in attributes.items():
        object.__setattr__(value, name, each)
    return value


def lacking(value, name):
    del vars(value)[name]
    return value


def nested(depth, wrap=lambda inner: [inner], value=1):
    return functools.reduce(lambda inner, _: wrap(inner), range(depth), value)


def copies(rows, count):
    return [copy.deepcopy(row) for _ in range(count) for row in rows]


class module:  # noqa: N801 - the corpus calls it like a function
    """A module that is imported at its first use, because `make test` does not install it."""

    def __init__(self, name):
        self._name = name

    def __getattr__(self, member):
        return getattr(importlib.import_module(self._name), member)


mcp = module("mcp.types")
lsp = module("lsprotocol.types")
geojson = module("geojson_pydantic")
own = module("tests.real_models.own_models")


NAIVE = dt.datetime(2030, 7, 1, 9)  # noqa: DTZ001
UTC = NAIVE.replace(tzinfo=dt.UTC)
OFFSET = NAIVE.replace(tzinfo=dt.timezone(dt.timedelta(hours=2)))
ZONED = NAIVE.replace(tzinfo=ZoneInfo("Europe/Berlin"))
REPEATED = dt.datetime(2020, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"), fold=1)
DAY = NAIVE.date()


# Enums and other simple classes.


class Color(enum.Enum):
    RED = "r"
    BLUE = "b"
    CRIMSON = "r"  # noqa: PIE796 - an alias


class Key(enum.StrEnum):
    A = "a"


class Level(enum.IntEnum):
    LOW = 1
    HIGH = 2


class Right(enum.Flag):
    READ = 1
    WRITE = 2
    ALL = 3


class Mask(enum.IntFlag):
    LOW = 1
    PAIR = 6


class Ratio(enum.Enum):
    HALF = 0.5


class Open(enum.Enum):
    KNOWN = 1

    @classmethod
    def _missing_(cls, value):
        return changed(object.__new__(cls), _name_="OTHER", _value_=value)


class Text(str):
    __slots__ = ()


class Plain:
    """It has no encoding."""


class Money:
    def __init__(self, cents):
        self.cents = cents

    def __repr__(self):
        return f"{type(self).__name__}({self.cents!r})"

    def encode(self) -> int:
        return self.cents


class Tip(Money): ...


@dataclass
class Weight:
    grams: float


liferaft.codec(Money, Money.encode, Money)
liferaft.codec(Weight, lambda weight: (weight.grams, Decimal(1)), lambda pair: Weight(pair[0]))

UserId = NewType("UserId", int)
Numbers = TypeAliasType("Numbers", list[int])
Pairs = TypeAliasType("Pairs", list[tuple[T, T]], type_params=(T,))


# Dataclasses.


@dataclass
class Unrelated: ...


@dataclass(frozen=True)
class Point:
    x: float
    y: float = 0


@dataclass(frozen=True)
class Point3(Point):
    z: float = 0.0


@dataclass(slots=True)
class Event:
    at: dt.datetime
    color: Color = Color.RED
    tags: list[str] = field(default_factory=list)
    note: str = None


@dataclass
class Tree:
    price: Decimal
    children: "list[Tree]" = field(default_factory=list)


@dataclass
class Chain:
    next: Self | None = None


@dataclass
class Box(Generic[T]):
    content: T


D = TypeVarWithDefault("D", default=Color)


@dataclass
class Crate(Generic[D]):
    content: D


@dataclass
class IntBox(Box[int]):
    label: str = "a"


@dataclass
class Ticket:
    title: str
    number: int = field(default_factory=functools.partial(int, 7))
    marks: list[int] = field(default_factory=lambda: [1])


@dataclass
class Doubling:
    count: int
    counts: list[int] = field(default_factory=list)

    def __post_init__(self):
        self.count *= 2
        self.counts += self.counts


@dataclass
class Derived:
    size: float
    scale: InitVar[int] = 2

    def __post_init__(self, scale):
        if self.size < 0:
            raise ValueError("the size is negative")
        self.area = self.size * scale


@dataclass
class Hooked(Generic[T]):
    """The sender compares it with its decoded copy."""

    content: T

    def __post_init__(self): ...


@dataclass
class Image:
    pixels: np.ndarray

    def __post_init__(self):
        self.pixels = self.pixels / 2


@dataclass
class Stock:
    count: PositiveInt
    code: Annotated[str, Meta(max_length=2)] = ""


@dataclass
class Task:
    title: str = ""
    done: threading.Event | None = None
    owner: Plain | int = 0
    hooks: list[Plain] = field(default_factory=list)


@dataclass
class Login:
    password: pydantic.SecretStr | None = None


class Animal(abc.ABC):
    @abc.abstractmethod
    def sound(self): ...


@dataclass
class Cage:
    animal: Animal | None = None


# Other records.


class Row(Struct, array_like=True):
    name: str
    tags: frozenset[int] = frozenset()


class Patch(Struct, omit_defaults=True):
    size: float = 0.0
    count: int | UnsetType = UNSET


class Camel(Struct, rename="camel", forbid_unknown_fields=True, frozen=True):
    first_name: str
    share: float = 0.5


class Put(Struct, tag=True):
    key: str


class Drop(Struct, tag=True):
    key: str


class Lowered(Struct):
    text: str

    def __post_init__(self):
        self.text = self.text.lower()


@attrs.define
class Gear:
    color: Color
    sizes: dict[int, float] = attrs.Factory(dict)
    teeth: int = attrs.field(default=1, validator=attrs.validators.gt(0))


@attrs.frozen(cache_hash=True)
class Label:
    _text: str
    length: int = attrs.Factory(lambda self: len(self._text), takes_self=True)


@attrs.define(slots=False)
class Gauge:
    level: int = attrs.field(converter=lambda level: level + 1)

    def __attrs_pre_init__(self):
        self.unit = "m"

    def __attrs_post_init__(self):
        self.twice = 2 * self.level


class Pair(NamedTuple):
    left: float
    right: bytes = b""


Untyped = collections.namedtuple("Untyped", "a b")  # noqa: PYI024

Headers = TypedDict("Headers", {"content-type": str, "class": int, "field_0": int})


class Movie(TypedDict):
    year: dt.date
    note: NotRequired[str | None]


class Measured(TypedDict):
    amount: float


class Whole(TypedDict):
    amount: int


class Page(TypedDict, Generic[T]):
    items: list[T]


class ColorPage(Page[Color], total=False):
    last: bool


# Models.


class Account(BaseModel):
    balance: pydantic.NonNegativeInt


class Savings(Account):
    rate: float = 0.5


class Part(BaseModel):
    size: int = Field(ge=0)
    note: str | None = None


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"
    born: dt.datetime = UTC
    weight: float = 1
    toys: set[str] = set()


class Dog(BaseModel, extra="allow"):
    kind: Literal["dog"] = "dog"


class Person(BaseModel):
    first_name: str = Field(alias="firstName")
    hidden: int = Field(0, exclude=True)


class OwnInit(BaseModel):
    first_name: str = Field("", alias="firstName")

    def __init__(self, **fields):
        super().__init__(**fields)


class Growing(BaseModel):
    count: int

    @pydantic.field_validator("count")
    @classmethod
    def _grow(cls, count):
        return count + 1


class Fragile(BaseModel):
    text: str | None

    @pydantic.field_validator("text")
    @classmethod
    def _strip(cls, text):
        if text is None:
            raise TypeError("no text")
        return text.strip()


class Cached(BaseModel, extra="allow"):
    count: int = 0
    _seen: int = 0

    def model_post_init(self, _context):
        self._seen = self.count


class Folder(BaseModel):
    folders: "list[Folder]" = []


class Wrapper(BaseModel, Generic[T]):
    content: T


class Scores(pydantic.RootModel[list[float]]): ...


@pydantic.dataclasses.dataclass
class Stay:
    nights: int = Field(gt=0)
    guests: dict[str, int | float] = field(default_factory=dict)


# Sealed classes.


@sealed
class Shape: ...


@dataclass
class Circle(Shape):
    radius: float


@dataclass
class Group(Shape):
    shapes: list[Shape]


@sealed
class Payment(BaseModel):
    cents: int


class Card(Payment):
    color: Color = Color.RED


@sealed
class Signal: ...


class Stop(Signal, Struct): ...
