"""The annotations whose values are forged, each with valid values to start from."""

import dataclasses
import datetime as dt
import enum
import re
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from decimal import Decimal
from fractions import Fraction
from ipaddress import IPv4Address, IPv6Address
from itertools import chain
from pathlib import Path, PurePosixPath, PureWindowsPath
from types import GenericAlias, NoneType
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, TypeAlias
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import numpy as np
import pydantic
from numpy.typing import NDArray
from typing_extensions import TypedDict

import liferaft


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Level(enum.IntEnum):
    LOW = 1
    HIGH = 2


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Mask(enum.IntFlag):
    READ = 1
    WRITE = 2
    ALL = 0xFF


class EndlessMask(enum.IntFlag):
    READ = 1
    ALL = -1


class Money:
    def __init__(self, cents: int) -> None:
        self.cents = cents

    def __repr__(self) -> str:
        return f"Money({self.cents!r})"

    def encode(self) -> int:
        return self.cents


liferaft.codec(Money, Money.encode, Money)


@dataclasses.dataclass(frozen=True)
class Point:
    x: float
    at: dt.datetime | None = None


@dataclasses.dataclass
class Tree:
    price: Decimal
    children: "list[Tree]" = dataclasses.field(default_factory=list)


class Row(msgspec.Struct, array_like=True):
    name: str
    tags: frozenset[int] = frozenset()


class Patch(msgspec.Struct, omit_defaults=True):
    size: float = 0.0
    count: int | msgspec.UnsetType = msgspec.UNSET


@attrs.define
class Part:
    color: Color
    sizes: dict[int, float]


class Pair(NamedTuple):
    left: int
    right: bytes = b""


class Movie(TypedDict):
    year: dt.date
    note: NotRequired[str | None]


class Cat(pydantic.BaseModel):
    age: pydantic.PositiveInt
    born: dt.datetime
    weight: float = 1.0
    price: Decimal = Decimal(0)
    toys: set[str] = set()


class Dog(pydantic.BaseModel, extra="allow"):
    home: Path
    share: Fraction
    nap: dt.timedelta
    meal: dt.time
    access: Access


class Site(pydantic.BaseModel):
    url: pydantic.AnyUrl
    network: pydantic.IPvAnyAddress
    secret: pydantic.SecretStr
    rule: re.Pattern[str]
    more: Any = None


@pydantic.dataclasses.dataclass
class Stay:
    until: dt.datetime
    guests: dict[str, int | float]


_Samples: TypeAlias = dict[Any, list[Any]]

NOW = dt.datetime(2030, 7, 1, 9, tzinfo=dt.UTC)
NAIVE = NOW.replace(tzinfo=None)
ZONED = NOW.replace(tzinfo=ZoneInfo("Europe/Berlin"))
CAT = Cat(age=1, born=NOW, toys={"ball"})
DOG = Dog.model_validate(
    {"home": "a", "share": "1/3", "nap": 60, "meal": "09:00", "access": 1, "further": 1}
)
SITE = Site.model_validate(
    {"url": "https://example.org/a", "network": "::1", "secret": "s", "rule": "a+", "more": [1]}
)

STANDARD_KEYS: _Samples = {
    bool: [True],
    int: [7],
    float: [0.5],
    complex: [1 + 2j],
    str: ["text"],
    bytes: [b"ab"],
    dt.datetime: [NOW, ZONED, NAIVE, NAIVE.replace(fold=1)],
    dt.date: [NOW.date()],
    dt.time: [dt.time(9, 30), NOW.timetz(), dt.time(2, fold=1)],
    dt.timedelta: [dt.timedelta(1, 2, 3)],
    UUID: [UUID(int=7)],
    Decimal: [Decimal("1.5e3")],
    Fraction: [Fraction(1, 3)],
    IPv4Address: [IPv4Address("10.0.0.1")],
    IPv6Address: [IPv6Address("fe80::1")],
    Path: [Path("a/b")],
    PurePosixPath: [PurePosixPath("/a")],
    PureWindowsPath: [PureWindowsPath("c:/a")],
}
"""These types can be keys with and without an annotation."""

_OWN_KEYS: _Samples = {
    Color: [Color.RED],
    Level: [Level.LOW],
    Access: [Access.READ | Access.WRITE],
    Mask: [Mask.READ],
    EndlessMask: [EndlessMask.READ],
    Point: [Point(0.5, ZONED)],
    Pair: [Pair(1, b"a")],
}
KEYS = STANDARD_KEYS | _OWN_KEYS

_RECORDS: _Samples = {
    Tree: [Tree(Decimal(1), [Tree(Decimal(2))])],
    Row: [Row("a", frozenset({1, 2}))],
    Patch: [Patch(1.5, 2)],
    Part: [Part(Color.RED, {1: 0.5})],
    Cat: [CAT],
    Dog: [DOG],
    Site: [SITE],
    Stay: [Stay(NOW, {"a": 1})],
}
OWN_CLASSES = [*_OWN_KEYS, *_RECORDS]

_SINGLE: _Samples = {
    **KEYS,
    **_RECORDS,
    NoneType: [None],
    bytearray: [bytearray(b"ab")],
    memoryview: [memoryview(b"ab")],
    slice: [slice(1, None, 2)],
    Money: [Money(5)],
}

_UNTYPED = [
    *chain(*_SINGLE.values()),
    *(..., [1], (1,), {1}, frozenset({1}), {"a": 1}, {(1, Decimal(1)): 1}, {ZONED: 1}),
    *(Counter("a"), OrderedDict(a=1), deque([1], 2), defaultdict(int, a=1)),
    *(np.arange(2), np.float32(1), np.datetime64("2030-01-01")),
]

TABLES: list[list[Any]] = [
    [{"at": ZONED, "price": Decimal(1), "tags": ["a"]}] * 16,
    [(1, UUID(int=7), NOW.date(), dt.time(9), dt.timedelta(1), Path("a"))] * 16,
    [(NAIVE,), (None,), (NOW,), (ZONED,)] * 4,
]
"""The results that a server sends as tables."""

SAMPLES: _Samples = {
    **_SINGLE,
    **{GenericAlias(dict, (cls, int)): [{values[0]: 1}] for cls, values in KEYS.items()},
    **{
        GenericAlias(set, cls): [{KEYS[cls][0]}]
        for cls in (int, float, complex, Decimal, dt.datetime, dt.time, PureWindowsPath, Point)
    },
    Any: _UNTYPED,
    Movie: [{"year": NOW.date(), "note": "a"}],
    Literal["a", 1]: ["a"],
    list: [[1, (2,)]],
    set: [{1, "a"}],
    dict: [{"a": 1, (1, 2): 2, Decimal(1): 3}],
    tuple: [(1, Decimal(1))],
    list[float]: [[0.5, 1]],
    tuple[int, str]: [(1, "a")],
    tuple[float, ...]: [(0.5,)],
    frozenset[tuple[float, str]]: [frozenset({(0.5, "a")})],
    dict[tuple[float, dt.datetime], str]: [{(0.5, ZONED): "a"}],
    dict[dt.datetime | None, str]: [{ZONED: "a", None: "b"}],
    Sequence[int]: [[1]],
    Mapping[str, float]: [{"a": 0.5}],
    AbstractSet[str]: [{"a"}],
    Counter[str]: [Counter("ab")],
    OrderedDict[int, float]: [OrderedDict({1: 0.5})],
    deque[int]: [deque([1]), deque([1], 2)],
    defaultdict[str, list[int]]: [defaultdict(list, a=[1])],
    Annotated[int, pydantic.Field(gt=0)]: [1],
    Annotated[float, msgspec.Meta(le=9)]: [0.5],
    Annotated[set[int], pydantic.Field(min_length=2)]: [{1, 2}],
    Annotated[dict[str, int], pydantic.Field(min_length=2)]: [{"a": 1, "b": 2}],
    Annotated[dt.datetime, msgspec.Meta(tz=True)]: [ZONED],
    int | float | str | None: [1],
    str | Path: ["a", Path("a")],
    Cat | Dog: [CAT, DOG],
    Point | Tree | None: [Point(0.5)],
    dt.datetime | dt.date: [ZONED, NOW.date()],
    list[int] | tuple[str, ...] | set[float]: [[1], ("a",), {0.5}],
    Color | Level | bytes: [Color.RED, Level.LOW],
    Decimal | float: [Decimal(1), 0.5],
    np.ndarray: [np.arange(2)],
    NDArray[np.floating]: [np.ones(2)],
    np.ndarray[tuple[int, Literal[3]], np.dtype[Any]]: [np.ones((2, 3))],
}
