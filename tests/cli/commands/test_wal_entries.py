"""The lines of `liferaft wal inspect --entries`."""

import sys
from datetime import UTC, datetime

import pytest
from msgspec import Raw
from msgspec.msgpack import Ext, encode

from liferaft.cli.commands.wal_entries import describe_entry
from liferaft.cluster.divergence import Verdict
from liferaft.cluster.upgrades.active_code import ActiveCode, ClassCode, ClassId
from liferaft.raft.types import Configuration, Entry, EntryKind
from liferaft.replicated.command import CommandKind, pack
from liferaft.rpc.wire.frames import Call
from liferaft.serialization.messagepack import TYPE_EXTENSION, ZONED_TIME_EXTENSION
from tests.replicated.commands import ALICE, Log

CODE = encode(ActiveCode(1, {"Cart": ClassCode(ClassId(1, ""), "shop:Cart", b"")}))


def text_of(arguments: object, method: str = "add") -> str:
    frame = encode(Call(1, 1, "Cart", method, None, Raw(encode(arguments))))
    (line,) = describe_entry(Log().calls((ALICE, frame)))
    return line.text


def internal(kind: CommandKind, body: bytes = b"") -> Entry:
    data = pack(kind, session=ALICE, wall_now=0, reading=0, seed=0, body=body)
    return Entry(2, 7, EntryKind.COMMAND, data)


@pytest.mark.parametrize(
    ("arguments", "shown"),
    [
        (["tea", 2, 0.5, None, True], '"tea", 2, 0.5, None, True'),
        ({"item": "thé", "count": 2}, 'item="thé", count=2'),
        ([b"key", {"a": [1, 2]}], "b'key', {\"a\": [1, 2]}"),
        ([[Ext(TYPE_EXTENSION, b"tuple"), [1, 2]]], "[1, 2]"),
        ([datetime(2030, 1, 2, tzinfo=UTC)], "2030-01-02 00:00:00+00:00"),
        ([Ext(ZONED_TIME_EXTENSION, b"2030-01-02T00:00Z[UTC]")], '"2030-01-02T00:00Z[UTC]"'),
        ([Ext(99, b"abc")], "<3 bytes>"),
        ([[Ext(99, b"abc"), 1]], "[<3 bytes>, 1]"),
        ([{("a", 1): 2}], '{["a", 1]: 2}'),
    ],
)
def test_a_command_is_shown_as_a_call(arguments: object, shown: str) -> None:
    assert f"Cart.add({shown})" == text_of(arguments)


@pytest.mark.parametrize(
    ("arguments", "shown"),
    [
        ([Raw(b"\xa1\xff"), 1], r"<MessagePack b'\xa1\xff'>, 1"),
        ([Raw(b"\x81\x80\x01"), 1], r"<MessagePack b'\x81\x80\x01'>, 1"),
        (5, r"<MessagePack b'\x05'>"),
    ],
    ids=["invalid UTF-8", "a record as a key", "no array"],
)
def test_an_undecodable_argument_is_shown_as_bytes(arguments: object, shown: str) -> None:
    assert f"Cart.add({shown})" == text_of(arguments)


def test_a_long_argument_does_not_hide_the_next() -> None:
    assert f'Cart.add("{"x" * 116}..., 1)' == text_of(["x" * 1000, 1])


def test_a_huge_argument_is_shown_as_its_size() -> None:
    assert "Cart.add(<100005 bytes>, 1)" == text_of([bytes(100_000), 1])


def test_a_huge_call_is_shown_as_its_size() -> None:
    assert "Cart.add(<2000005 bytes>)" == text_of([0] * 2_000_000)


def test_long_undecodable_arguments_are_cut() -> None:
    assert text_of("\0" * 1000).endswith("...>)")


@pytest.mark.parametrize("arguments", [[0] * 10_000, ["\u202e" * 100] * 3], ids=["many", "escaped"])
def test_a_long_line_is_cut(arguments: object) -> None:
    text = text_of(arguments)

    assert 400 == len(text)
    assert text.endswith("...")


def test_deep_levels_are_left_out() -> None:
    assert "Cart.add([[[[[[[[[...]]]]]]]]])" == text_of([Raw(b"\x91" * 250 + b"\x00")])


@pytest.mark.parametrize(
    "level",
    [b"\x81\x01", b"\x92" + encode(Ext(TYPE_EXTENSION, b"tuple"))],
    ids=["dict", "named type"],
)
def test_deep_levels_of_other_containers_are_left_out(level: bytes) -> None:
    text = text_of([Raw(level * 20 + b"\x07")])

    assert "..." in text
    assert "7" not in text


def test_nesting_near_the_limit_of_the_decoder_gives_a_short_line() -> None:
    for depth in [*range(sys.getrecursionlimit() - 200, sys.getrecursionlimit()), 60_000]:
        assert len(text_of([Raw(b"\x91" * depth + b"\x00")])) < 200


def test_control_characters_are_escaped() -> None:
    text = text_of({"a\r": "\n\x9b\u202e"}, method="\x1b[2J")

    assert r'Cart.\x1b[2J(a\r="\n\x9b\u202e")' == text


@pytest.mark.parametrize(
    ("entry", "kind", "shown"),
    [
        (Entry(2, 7, EntryKind.NOOP, b""), "noop", "the empty entry of a new leader"),
        (
            Entry(2, 7, EntryKind.CONFIGURATION, encode(Configuration(("a",), learners=("b",)))),
            "configuration",
            "sets the configuration: voters a; learners b",
        ),
        (
            Entry(2, 7, EntryKind.CONFIGURATION, encode(Configuration(("a",), ("b",)))),
            "configuration",
            "sets the configuration: voters a; outgoing voters b",
        ),
        (
            internal(CommandKind.OPEN_SESSION),
            "session",
            "opens a client session  [session 61616161]",
        ),
        (
            internal(CommandKind.OPEN_SESSION, CODE),
            "session",
            "opens a client session and activates the code of Cart  [session 61616161]",
        ),
        (internal(CommandKind.TIME), "time", "advances log time"),
        (internal(CommandKind.CODE, CODE), "code", "activates the code of Cart"),
        (
            internal(CommandKind.VERDICT, encode(Verdict(("a", "b"), "c differs"))),
            "verdict",
            "keeps the state of a, b: c differs",
        ),
        (Entry(2, 7, 9, b"new"), "unknown", "unknown format (kind 9, 3 bytes): b'new'"),
    ],
)
def test_an_entry_without_commands_says_what_it_is(entry: Entry, kind: str, shown: str) -> None:
    (line,) = describe_entry(entry)

    assert kind == line.kind
    assert f"7: term 2, {shown}" == str(line)


@pytest.mark.parametrize(
    "entry",
    [
        internal(CommandKind.CALL, encode([])),
        internal(CommandKind.CALL, b"\xc1"),
        internal(CommandKind.CODE, b"\xc1"),
        Entry(2, 7, EntryKind.COMMAND, b"\x63" * 1000),
    ],
    ids=["no calls", "invalid calls", "invalid code", "a new kind of command"],
)
def test_an_entry_in_an_unknown_format_is_shown_as_its_first_bytes(entry: Entry) -> None:
    (line,) = describe_entry(entry)

    assert line.text.startswith("unknown format (kind 0, ")
    assert len(line.text) < 170
