"""A client and a server with different versions of an interface, with either side newer."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import msgspec
import pytest

import liferaft
from liferaft.errors import InterfaceMismatch, InvalidArgument, ProtocolError
from liferaft.rpc.schema.compatibility import Adapters, encoded_description
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.transport.leaky import Leak, LeakyNetwork
from liferaft.rpc.wire.frames import Bound, Welcome
from tests.rpc.manual_client import ONE, ManualClient, RecordedConnection
from tests.rpc.modules import module_of
from tests.rpc.objects import connection_of
from tools.memory_network import MemoryNetwork

Connect = Callable[..., Any]


@pytest.fixture
def connect() -> Iterator[Connect]:
    """Return a function that connects the `Shop` of one module to that of another, with faults."""
    with ExitStack() as stack:

        def connected(client: Any, server: Any) -> Any:
            network = MemoryNetwork()
            leaky = LeakyNetwork(network, seed=1, outgoing=Leak(duplicate=0.5))
            stack.enter_context(liferaft.serve(server.Shop(), "memory:shop", network=network))
            stub: Any = liferaft.connect(client.Shop, "memory:shop", network=leaky)
            return stack.enter_context(stub)

        yield connected


def with_parameters(parameters: str) -> Any:
    return module_of(f"""
        seen = []
        class Shop:
            def buy(self, {parameters}) -> int:
                seen.append({{k: v for k, v in locals().items() if k != "self"}})
                return len(seen)
            def ping(self) -> int:
                return 1
    """)


def with_type(definitions: str, hint: str = "Item") -> Any:
    """Return a module whose shop stores a value in `seen`, and returns the module's `answer`."""
    return module_of(f"""{definitions}
seen = []
class Shop:
    def put(self, item: {hint}) -> None:
        seen.append(item)
    def get(self) -> {hint}:
        return answer
""")


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        ("deque[Item] | None", "deque([Item.A], 2)"),
        ("deque[Item]", "deque([Item.A])"),
        ("defaultdict[str, list[Item]]", "defaultdict(list, a=[Item.A])"),
        ("Counter[Item]", "Counter([Item.A])"),
    ],
)
def test_the_items_of_a_container_are_converted(connect: Connect, hint: str, value: str) -> None:
    source = "import enum\nfrom collections import *\nclass Item(enum.Enum): A = {}\nanswer = {}"
    client = with_type(source.format(1, value), hint)
    server = with_type(source.format(2, value), hint)

    assert repr(client.answer) == repr(connect(client, server).get())


ONE_MEMBER = "class Item(enum.Enum): A = 1"
TWO_MEMBERS = "class Item(enum.Enum): A = 1; B = 2"
IN_MODEL = "\nclass Box(pydantic.BaseModel): items: dict[Item, int] | None"
KEY = "import pathlib\nclass Item(TypedDict): a: {}"
FIELD = "class Item(msgspec.Struct): a: int{}"


@pytest.mark.parametrize(
    ("old", "new", "hint", "may_refuse"),
    [
        (ONE_MEMBER, TWO_MEMBERS, "Item", True),
        (ONE_MEMBER + IN_MODEL, TWO_MEMBERS + IN_MODEL, "list[Box]", True),
        (TWO_MEMBERS, ONE_MEMBER, "Item", False),
        (ONE_MEMBER, ONE_MEMBER.replace("1", "2"), "Item", True),
        ("Item = Literal['a']", "Item = Literal['a', 'b']", "tuple[Item, int]", True),
        (KEY.format("int"), KEY.format("NotRequired[int]"), "dict[str, Item]", True),
        (KEY.format("pathlib.Path"), KEY.format("NotRequired[pathlib.Path]"), "Item", True),
        (KEY.format("NotRequired[int]"), KEY.format("int"), "Item", False),
        (FIELD.format(""), FIELD.format(" | msgspec.UnsetType = msgspec.UNSET"), "Item", True),
        (FIELD.format(""), FIELD.format(" = 1"), "Item", False),
        (FIELD.format("; b: int = 0"), FIELD.format("; c: int = 0"), "list[Item]", True),
        (FIELD.format("; b: int = 0"), FIELD.format(""), "Item", False),
        (FIELD.format(""), FIELD.format("; c: int = 0"), "Item", False),
        (
            "@dataclass\nclass Item: a: int",
            "@dataclass\nclass Item: a: int = field(default_factory=int)",
            "Item",
            False,
        ),
    ],
)
def test_an_adapter_knows_whether_a_result_may_be_refused(old, new, hint, may_refuse):
    client, server = (Interface.of(with_type(each, hint).Shop) for each in (old, new))

    adapters = Adapters(client, encoded_description(server))

    assert may_refuse == adapters.calls[client.methods["get"].key].may_refuse_result


def test_equal_interfaces_need_no_adapter(connect: Connect) -> None:
    shop = connect(with_parameters("name: str"), with_parameters("name: str"))

    assert {} == connection_of(shop)._calls.handshake.adapters.calls


@pytest.mark.parametrize(
    ("client", "server", "expected"),
    [
        ("a: int, b: int", "b: int, a: int", {"a": 1, "b": 2}),
        ("a: int, b: int", "a: int, c: int = 7, *, b: int", {"a": 1, "b": 2, "c": 7}),
        ("a: int, b: int, c: int = 7", "a: int, b: int", {"a": 1, "b": 2}),
        ("a: int, b: int, c: int = 7", "a: int, b: int, c: int = 8", {"a": 1, "b": 2, "c": 7}),
        ("a: int, b: int, c: float = float('nan')", "a: int, b: int", {"a": 1, "b": 2}),
        ("a: int, b: int, c: list[int] = []", "a: int, b: int", {"a": 1, "b": 2}),
        ("a: int, b: int", "a: int, b: int | None", {"a": 1, "b": 2}),
    ],
)
def test_parameters_match_by_name(
    connect: Connect, client: str, server: str, expected: object
) -> None:
    served = with_parameters(server)

    assert 1 == connect(with_parameters(client), served).buy(1, 2)
    assert [expected] == served.seen


@pytest.mark.parametrize(
    ("client", "server", "text"),
    [
        ("a: int, b: int = 7", "a: int", r"Shop\.buy\(b\) is set, but the receiver lacks it"),
        ("a: int, b: int", "a: int", r"Shop\.buy\(b\) is set"),
        ("a: int, b: int", "a: int, b: int, c: int", r"Shop\.buy\(c\) has no default"),
        ("a: int, b: int", "a: int, b: str", r"Shop\.buy\(b\) has another type"),
        ("a: int, b: int | None", "a: int, b: str | None", r"Shop\.buy\(b\) has another type"),
    ],
)
def test_only_the_call_that_does_not_fit_fails(
    connect: Connect, client: str, server: str, text: str
) -> None:
    served = with_parameters(server)
    shop = connect(with_parameters(client), served)

    with pytest.raises(InterfaceMismatch, match=text):
        shop.buy(1, 2)

    assert (1, []) == (shop.ping(), served.seen)


def test_a_method_that_the_server_lacks_fails_alone(connect: Connect) -> None:
    client = module_of("class Shop:\n def ping(self) -> int: ...\n def prune(self) -> None: ...")
    shop = connect(client, with_parameters(""))

    with pytest.raises(InterfaceMismatch, match=r"has no method Shop\.prune"):
        shop.prune()
    assert 1 == shop.ping()


RECORDS = [
    "@dataclass\nclass Item:",
    "class Item(msgspec.Struct):",
    "class Item(msgspec.Struct, array_like=True, tag=True):",
    "class Item(msgspec.Struct, forbid_unknown_fields=True, rename='upper'):",
    "class Item(NamedTuple):",
    "class Item(pydantic.BaseModel):",
    "class Item(pydantic.BaseModel, extra='forbid'):",
    "import attrs\n@attrs.define\nclass Item:",
]


@pytest.mark.parametrize("head", RECORDS)
@pytest.mark.parametrize("hint", ["Item", "dict[str, list[tuple[int, Item | None]]]"])
def test_a_field_can_be_added_and_fields_can_be_reordered(
    connect: Connect, head: str, hint: str
) -> None:
    old = with_type(f"{head}\n a: int\n b: int = 0", hint)
    new = with_type(f"{head}\n b: int\n c: int = 7\n a: int = 0", hint)
    to_new, to_old = connect(old, new), connect(new, old)

    def value(module: Any, **more: int) -> Any:
        item = module.Item(a=1, b=2, **more)
        return item if hint == "Item" else {"k": [(1, item), (2, None)]}

    to_new.put(value(old))
    to_old.put(value(new))
    with pytest.raises(InterfaceMismatch, match=r"(?i)Shop\.put\(item\)\.c is set"):
        to_old.put(value(new, c=8))
    old.answer, new.answer = value(old), value(new, c=8)

    assert ([value(new)], [value(old)]) == (new.seen, old.seen)
    assert (value(old), value(new)) == (to_new.get(), to_old.get())


def test_a_record_that_contains_itself_is_converted_at_every_level(connect: Connect) -> None:
    item = "@dataclass\nclass Item:\n inner: 'Item | None'"
    old, new = with_type(item), with_type(f"{item}\n tags: set[int] = field(default_factory=set)")
    shop = connect(new, old)

    shop.put(new.Item(new.Item(None)))
    with pytest.raises(InterfaceMismatch, match="tags is set"):
        shop.put(new.Item(new.Item(new.Item(None, {1}))))

    assert [old.Item(old.Item(None))] == old.seen


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [("a: int = 1", "a: int = 2", "1"), ("a: Kind = Kind(1)", "a: Kind = Kind(1)", "Kind.OLD")],
)
def test_a_field_that_a_struct_omits_has_the_senders_default(
    connect: Connect, before: str, after: str, expected: str
) -> None:
    head = "Kind = enum.Enum('Kind', '{}')\nclass Item(msgspec.Struct, omit_defaults=True):\n {}"
    old, new = with_type(head.format("OLD", before)), with_type(head.format("NEW OLD", after))

    connect(old, new).put(old.Item())

    assert [expected] == [str(each.a) for each in new.seen]


def test_combined_flags_match_by_name(connect: Connect) -> None:
    old, new = (with_type(f"Item = enum.Flag('Item', '{n}READ WRITE')") for n in ("", "ADMIN "))

    for flags in (old.Item.READ | old.Item.WRITE, old.Item(0)):
        connect(old, new).put(flags)
    with pytest.raises(InterfaceMismatch, match=r"is ADMIN\|READ"):
        connect(new, old).put(new.Item.ADMIN | new.Item.READ)

    assert [new.Item.READ | new.Item.WRITE, new.Item(0)] == new.seen


@pytest.mark.parametrize("is_client_newer", [True, False])
def test_the_attributes_of_an_exception_match_by_name(
    connect: Connect, *, is_client_newer: bool
) -> None:
    source = """
        class Full(Exception):
            {}
        class Shop:
            @liferaft.raises(Full)
            def buy(self) -> None:
                error = Full()
                error.a, error.b = 1, 2
                raise error
    """
    old, new = (
        module_of(source.format(f)) for f in ("a: int; b: int", "c: int = 0; b: int; a: int")
    )
    client, server = (new, old) if is_client_newer else (old, new)

    with pytest.raises(client.Full) as caught:
        connect(client, server).buy()

    assert (1, 2) == (caught.value.a, caught.value.b)


def test_a_result_without_a_required_field_is_refused_before_the_call(connect: Connect) -> None:
    old, new = (with_type(f"@dataclass\nclass Item:\n a: int\n {more}") for more in ("", "b: int"))

    with pytest.raises(InterfaceMismatch, match=r"the result of Shop\.get\.b has no default"):
        connect(new, old).get()


@pytest.mark.parametrize("hint", ["Item", "dict[Item, Item | None]"])
def test_enum_members_match_by_name_if_a_new_one_changes_the_numbers(
    connect: Connect, hint: str
) -> None:
    old = with_type("Item = enum.Enum('Item', 'RED BLUE')", hint)
    new = with_type("Item = enum.Enum('Item', 'RED GREEN BLUE')", hint)
    to_new, to_old = connect(old, new), connect(new, old)

    def value(member: Any) -> Any:
        return member if hint == "Item" else {member: member}

    to_new.put(value(old.Item.BLUE))
    to_old.put(value(new.Item.BLUE))
    with pytest.raises(InterfaceMismatch, match="is GREEN, which the receiver lacks"):
        to_old.put(value(new.Item.GREEN))
    new.answer = value(new.Item.GREEN)
    with pytest.raises(ProtocolError, match=r"was executed, but .* is GREEN"):
        to_new.get()

    assert ([value(new.Item.BLUE)], [value(old.Item.BLUE)]) == (new.seen, old.seen)


def test_each_member_of_a_union_is_converted_as_its_own_type(connect: Connect) -> None:
    others = "@dataclass\nclass Other:\n c: int\n@dataclass\nclass Item:\n a: int"
    old, new = (
        with_type(others, "Item | Other"),
        with_type(f"{others}\n c: int = 0", "Item | Other | str"),
    )
    shop = connect(new, old)

    shop.put(new.Other(5))
    shop.put(new.Item(1))
    for unfit in (new.Item(1, 5), "text"):
        with pytest.raises(InvalidArgument):
            shop.put(unfit)

    assert [old.Other(5), old.Item(1)] == old.seen


def test_a_record_as_a_key_is_refused_and_not_sent_unconverted(connect: Connect) -> None:
    head = "@dataclass(frozen=True)\nclass Item:\n a: int"
    old, new = (with_type(head + more, "dict[Item, int]") for more in ("", "\n b: int = 0"))

    with pytest.raises(InvalidArgument):
        connect(new, old).put({new.Item(1, 2): 3})
    assert [] == old.seen


FEATURES = """
class Item(NamedTuple):
    {fields}

class Basket:
    def echo(self, {parameters}) -> Item:
        return Item(a=a, b=b)

class Shop:
    def basket(self) -> Basket:
        return Basket()
    def ask(self, basket: Basket, function: Callable[[Item], Item]) -> Item:
        return function(basket.echo(a=1, b=2))
    def relay(self, items: Iterator[Item]) -> Iterator[Item]:
        return (Item(a=each.a, b=each.b) for each in items)
    @liferaft.oneway
    def tell(self, {parameters}) -> None:
        told.put((a, b))

import queue
told = queue.Queue()
"""


@pytest.mark.parametrize("is_client_newer", [True, False])
def test_references_callbacks_streams_and_one_way_calls_are_converted(
    connect: Connect, *, is_client_newer: bool
) -> None:
    old = module_of(FEATURES.format(fields="a: int; b: int", parameters="a: int, b: int"))
    new = module_of(
        FEATURES.format(fields="b: int; a: int; c: int = 0", parameters="b: int, a: int")
    )
    client, server = (new, old) if is_client_newer else (old, new)
    shop, item = connect(client, server), client.Item(a=1, b=2)

    assert item == shop.basket().echo(a=1, b=2)
    assert client.Item(a=11, b=2) == shop.ask(client.Basket(), lambda it: it._replace(a=it.a + 10))
    assert [item, item] == list(shop.relay(iter([item, item])))
    shop.tell(a=1, b=2)
    assert (1, 2) == server.told.get(timeout=30)


ACCOUNTS = """
@dataclass
class Account:
    {flag}: bool = False

class Shop:
    def find(self, flag: bool, count: int) -> list[Account]:
        return [Account(flag)] * count
    def stream(self) -> Iterator[Account]:
        yield Account(True)
    def ask(self, function: Callable[[], Account]) -> None:
        function()
"""


def test_a_field_that_may_have_been_renamed_is_dropped_only_with_its_default(connect) -> None:
    old, new = (module_of(ACCOUNTS.format(flag=each)) for each in ("is_blocked", "is_suspended"))
    shop = connect(old, new)
    text = "is set, but the receiver has is_.* instead, .* renamed. The method has run"

    assert [old.Account()] == shop.find(False, 1)
    for count in (1, 1000):
        with pytest.raises(ProtocolError, match=text):
            shop.find(True, count)
    with pytest.raises(ProtocolError, match=text):
        list(shop.stream())
    with pytest.raises(liferaft.RemoteError, match=text):
        shop.ask(lambda: old.Account(True))


def test_a_stream_cannot_change_its_position(connect: Connect) -> None:
    old, new = (
        with_parameters("a: Iterator[int], b: int"),
        with_parameters("b: int, a: Iterator[int]"),
    )

    with pytest.raises(InterfaceMismatch, match="has other streams"):
        connect(old, new).buy(iter([1]), 2)


def test_a_connected_client_follows_a_server_through_its_versions() -> None:
    network, client = MemoryNetwork(), with_parameters("a: int, b: int")
    with liferaft.serve(client.Shop(), "memory:shop", network=network):
        shop = liferaft.connect(client.Shop, "memory:shop", network=network)
    for parameters in ("b: int, a: int", "a: int, b: int"):
        served = with_parameters(parameters)
        with liferaft.serve(served.Shop(), "memory:shop", network=network):
            shop.buy(1, 2)

        assert [{"a": 1, "b": 2}] == served.seen
    liferaft.close(shop)


@pytest.mark.parametrize(
    ("given", "text"),
    [
        ({"item": {"a": 1}, "more": 1}, "has no parameter 'more'"),
        ({"item": {"a": 1, "b": 2}}, r"put\(item\): .* unknown field `b`"),
        ({}, "'item' is missing"),
    ],
)
def test_a_server_refuses_arguments_by_name_that_it_would_drop(given: object, text: str) -> None:
    codec = (
        Interface.of(with_type("@dataclass\nclass Item:\n a: int").Shop).methods["put"].arguments
    )

    with pytest.raises(InvalidArgument, match=text):
        codec.decode(msgspec.msgpack.encode(given))


def test_a_stored_reply_is_not_read_if_the_positions_in_it_may_have_changed() -> None:
    old, new = (
        with_type(f"class Item(NamedTuple):\n {f}") for f in ("a: int; b: int", "b: int; a: int")
    )
    interface, client = Interface.of(old.Shop), ManualClient()
    client.protocol = RecordedConnection(interface, lambda: ONE)
    client.bind(is_durable=True)
    client.call(interface.methods["get"])
    client.protocol.lost(liferaft.ConnectionLost("the leader has changed"))

    client.protocol.opened(0.0)
    description = encoded_description(Interface.of(new.Shop))
    client.give(Welcome(1, ONE, 1000), Bound("", "Shop", is_durable=True, description=description))

    assert [liferaft.OutcomeUnknown] == list(map(type, client.outcomes()))


def test_an_invalid_description_is_a_protocol_error() -> None:
    with pytest.raises(ProtocolError, match="invalid description"):
        Adapters(Interface.of(with_parameters("").Shop), b"\x01")
