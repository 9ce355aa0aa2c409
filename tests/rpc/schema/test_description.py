"""Descriptions of interfaces, and the classes made from them."""

import dataclasses
import datetime as dt
import enum
import inspect
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from decimal import Decimal
from typing import (
    Annotated,
    Any,
    Generic,
    Literal,
    NamedTuple,
    NotRequired,
    Protocol,
    TypedDict,
    TypeVar,
)

import msgspec
import pytest
from msgspec import Meta

from liferaft.errors import InterfaceError, ProtocolError
from liferaft.rpc.schema.decorators import idempotent, oneway, raises
from liferaft.rpc.schema.description import (
    Description,
    EnumDescription,
    FieldDescription,
    FieldsDescription,
    MethodDescription,
    Named,
    ParameterDescription,
    Plain,
)
from liferaft.rpc.schema.generation import interface_class
from liferaft.rpc.schema.interface import Interface, describe

ItemT = TypeVar("ItemT")


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Level(enum.IntEnum):
    LOW = 1
    HIGH = 2


@dataclasses.dataclass
class Tree:
    """A tree of numbers."""

    value: int
    left: "Tree | None" = None
    tags: list[str] = dataclasses.field(default_factory=list)
    id: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)


class Page(msgspec.Struct, Generic[ItemT], tag="page"):
    items: list[ItemT]


class Renamed(msgspec.Struct, tag="other", rename="camel", forbid_unknown_fields=True):
    the_items: list[int]
    at_most: int = 3


class Point(msgspec.Struct, array_like=True):
    x: int
    y: int = 0


class Options(TypedDict):
    depth: int
    name: NotRequired[str]


class Pair(NamedTuple):
    first: int
    second: str = "y"


@dataclasses.dataclass(kw_only=True)
class Late:
    first: int = 1
    second: str


class Broken(Exception):
    """It does not work."""

    code: int


class Branch(Protocol):
    """A part of a tree, which stays where it is."""

    async def parent(self) -> "Branch | None": ...
    async def visit(self, visitor: "Visitor") -> None: ...


class Visitor(Protocol):
    @oneway
    def seen(self, tree: Tree) -> None: ...


class Everything(Protocol):
    """All that an interface can have.

    With "quotes", a \\ and a second line.
    """

    def plain(
        self, x: int, /, y: Annotated[str, Meta(min_length=2)] = "ab", *, color: Color = Color.RED
    ) -> Tree:
        """Do something plain."""

    @idempotent
    async def union(self, page: Page[str] | Renamed | None = None) -> tuple[int, ...]: ...
    @raises(Broken)
    def classes(
        self,
        options: Options,
        pair: Pair,
        point: Point,
        late: Late,
        tree: Tree = Tree(3),  # noqa: B008
    ) -> Iterator[Tree]: ...
    def containers(
        self,
        one: Literal["a", 3],
        some: set[int],
        fixed: frozenset[str],
        row: tuple[int, str],
        none: tuple[()],
        table: dict[str, list[Level]],
    ) -> Level: ...
    def moments(
        self,
        at: Annotated[dt.datetime, Meta(tz=True)],
        since: dt.date = dt.date(2020, 1, 2),
        price: Decimal = Decimal("1.5"),
    ) -> bytes: ...
    def references(
        self, branches: list[Branch], after: Callable[[int, Tree], Awaitable[None]]
    ) -> dict[str, Branch]: ...
    def functions(self, plain: Callable[[], int] | None = None) -> Callable[[str], Branch]: ...
    def streams(self, numbers: AsyncIterator[int]) -> AsyncIterator[bytes]: ...
    @oneway
    def tell(self, what: Any, number: int | str = 4) -> None: ...


class Simple(Protocol):
    def add(self, text: str, priority: int = 1) -> Tree: ...


def carried(interface: type) -> Description:
    """Return the description as another process receives it."""
    described = describe("thing", Interface.of(interface))
    return msgspec.msgpack.decode(msgspec.msgpack.encode(described), type=Description)


def described_by(*methods: MethodDescription, **classes: Any) -> Description:
    return Description("thing", "Thing", "", list(methods), classes)


def method(name: str = "run", *, parameter: str = "x", result: Any = None) -> Any:
    parameters = [ParameterDescription(parameter, "any", Plain("int"))]
    return MethodDescription(
        name,
        "",
        "",
        parameters,
        result or Plain("int"),
        [],
        is_async=False,
        is_oneway=False,
        is_idempotent=False,
    )


@pytest.mark.slow
def test_an_interface_made_from_its_description_has_the_same_signatures() -> None:
    made = Interface.of(interface_class(carried(Everything)))

    assert Interface.of(Everything).signatures == made.signatures


def test_a_generated_interface_has_the_same_decorators_docstrings_and_exceptions() -> None:
    made = interface_class(carried(Everything))
    methods = Interface.of(made).methods

    assert inspect.getdoc(Everything) == made.__doc__
    assert "Do something plain." == methods["plain"].function.__doc__
    assert methods["union"].is_idempotent
    assert methods["union"].declaration.is_async
    assert methods["tell"].is_oneway
    assert not methods["classes"].is_idempotent
    (codec,) = methods["classes"].declared
    assert ("Broken", "It does not work.") == (codec.name, codec.cls.__doc__)


def test_the_generated_docstring_of_a_dataclass_is_left_out() -> None:
    @dataclasses.dataclass
    class Counter:
        count: int = 0

        def get(self) -> int:
            return self.count

    assert "" == carried(Counter).doc


def test_generated_classes_have_the_same_encoding_as_the_originals() -> None:
    method = Interface.of(interface_class(carried(Everything))).methods["plain"]
    tree = msgspec.msgpack.encode(Tree(1, Tree(2), ["a"]))

    made = method.result.decode(tree)

    assert ("Tree", 2, ["a"]) == (type(made).__name__, made.left.value, made.tags)
    assert msgspec.msgpack.decode(tree) == msgspec.msgpack.decode(msgspec.msgpack.encode(made))


def test_an_omitted_value_with_a_server_side_default_is_not_sent() -> None:
    method = Interface.of(interface_class(carried(Everything))).methods["plain"]
    cls = type(method.result.decode(msgspec.msgpack.encode(Tree(1))))

    assert {"value": 1, "left": None, "tags": []} == msgspec.to_builtins(cls(1))


def test_two_classes_with_the_same_name_stay_distinct() -> None:
    def inner() -> type:
        @dataclasses.dataclass
        class Tree:
            other: str

        return Tree

    namespace: dict[str, Any] = {}

    def both(self: object, one: Tree, two: Any) -> None: ...

    both.__annotations__["two"] = inner()
    namespace["both"] = both
    interface = type("Both", (), namespace)

    made = Interface.of(interface_class(carried(interface)))

    assert Interface.of(interface).signatures == made.signatures
    assert 2 == len(carried(interface).classes)


def test_calling_a_generated_interface_directly_raises_not_implemented() -> None:
    made = interface_class(carried(Simple))()

    with pytest.raises(NotImplementedError, match="connect to a server"):
        made.add("milk")


@pytest.mark.parametrize(
    "name", ["not a name", "x: __import__('os')", "class", "__init__", "", "a.b", "x=1,y"]
)
def test_an_invalid_identifier_is_refused_anywhere_in_a_description(name: str) -> None:
    field = FieldDescription(name, name, Plain("int"), is_required=True)
    faults = [
        described_by(method(name)),
        described_by(method(parameter=name)),
        described_by(Point=FieldsDescription("Point", "", "struct", [field])),
        described_by(Color=EnumDescription("Color", "", "Enum", {name: 1})),
        described_by(Point=FieldsDescription(name, "", "struct", [])),
        Description("thing", name, "", [method()], {}),
    ]

    for fault in faults:
        with pytest.raises(ProtocolError):
            interface_class(fault)


@pytest.mark.parametrize(
    "fault",
    [
        described_by(method(result=Named("Missing"))),
        described_by(method(result=Plain("socket"))),
        described_by(method(result=Plain("int", {"nonsense": 1}))),
        described_by(Color=EnumDescription("Color", "", "Flag", {"A": 1})),
        described_by(Color=EnumDescription("Color", "", "IntEnum", {"A": "x"})),
    ],
)
def test_a_malformed_description_is_refused(fault: Description) -> None:
    with pytest.raises(ProtocolError):
        interface_class(fault)


def test_a_replaced_datetime_class_is_named_as_the_reason_for_a_refusal() -> None:
    real = dt.datetime

    class Diary:
        def note(self, when: dt.datetime) -> None: ...

    # Python 3.14 would evaluate the annotation only after the replacement.
    Diary.note.__annotations__["when"] = real

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(dt, "datetime", type("FakeDatetime", (real,), {}))
        with pytest.raises(InterfaceError, match=r"Diary\.note.*freezegun"):
            Interface.of(Diary)
