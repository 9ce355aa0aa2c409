"""Encodings as trees, which can hold what no encoder would write, and random changes to them.

A node is a value of MessagePack or JSON. A map is a `Map`, so that a key can occur twice and can be
any node.
"""

import itertools
import json
import math
import re
from collections.abc import Iterable, Iterator, Sequence
from random import Random
from typing import Any, NamedTuple, TypeAlias

import msgpack  # type: ignore[import-untyped]
import numpy as np

from liferaft.serialization.messagepack import TYPE_EXTENSION, ZONED_TIME_EXTENSION
from liferaft.serialization.types.arrays import EXTENSION as ARRAY_EXTENSION

Node: TypeAlias = Any
Path: TypeAlias = tuple[int, ...]


class Map(list[Node]):
    """The keys and the values of a map, which alternate."""


class Verbatim(bytes):
    """Data that is already encoded."""


class Extension(NamedTuple):
    code: int
    data: bytes


def map_of(pairs: Iterable[tuple[Node, Node]]) -> Map:
    return Map(itertools.chain.from_iterable(pairs))


def named(name: str, content: Node) -> Node:
    """Return the form of a value with this type under `Any`."""
    return [Extension(TYPE_EXTENSION, name.encode()), content]


def array(element: str, shape: Sequence[int], fill: bytes) -> Extension:
    """Return an array that is filled with these bytes, or has too few of them if it is large."""
    head = msgpack.packb([element, shape])
    size_bytes = np.dtype(element).itemsize * math.prod(shape)
    if not size_bytes and shape:
        size_bytes = shape[0]  # Each empty row has one byte.
    return Extension(ARRAY_EXTENSION, len(head).to_bytes(2) + head + (fill * 96)[:size_bytes])


def from_messagepack(data: bytes) -> Node:
    return msgpack.unpackb(data, object_pairs_hook=map_of, strict_map_key=False, ext_hook=Extension)


def from_json(data: bytes) -> Node:
    return json.loads(data, object_pairs_hook=map_of)


def to_messagepack(node: Node) -> bytes:
    match node:
        case Verbatim():
            return bytes(node)
        case Extension(code, data):
            return b"\xc9" + len(data).to_bytes(4) + code.to_bytes(1, signed=True) + data
        case Map():
            return b"\xde" + (len(node) // 2).to_bytes(2) + b"".join(map(to_messagepack, node))
        case list():
            return b"\xdc" + len(node).to_bytes(2) + b"".join(map(to_messagepack, node))
        case _:
            return bytes(msgpack.packb(node, unicode_errors="surrogatepass"))


def to_json(node: Node) -> bytes:
    match node:
        case Verbatim():
            return bytes(node)
        case Map():
            keys = [key if type(key) is str else to_json(key)[:100].decode() for key in node[::2]]
            pairs = zip(map(to_json, keys), map(to_json, node[1::2]), strict=True)
            return b"{%b}" % b",".join(map(b":".join, pairs))
        case list():
            return b"[%b]" % b",".join(map(to_json, node))
        case _:
            return json.dumps(node).encode()


def places(node: Node, path: Path = ()) -> Iterator[tuple[Path, Node]]:
    """Yield each node of a tree after its path."""
    yield path, node
    if isinstance(node, list):
        for index, child in enumerate(node):
            yield from places(child, (*path, index))


def replaced(tree: Node, path: Path, new: Node) -> Node:
    """Return a copy of a tree with another node at `path`."""
    if not path:
        return new
    copy = type(tree)(tree)
    copy[path[0]] = replaced(tree[path[0]], path[1:], new)
    return copy


# Edge values.

NUMBERS = (
    *(0, 1, -1, 2, 3, 8, 253, 255, 2**26, 2**31, 2**46, -(2**46)),
    *(2**53 + 1, 2**63 - 1, -(2**63), 2**64 - 1),
)
_FLOATS = (-0.0, 1.0, 1.5, 1e308, 5e-324, math.nan, math.inf)
_LOCAL_TIMES = (
    "0001-01-01T00:00:00",
    "9999-12-31T23:59:59.999999",
    "2030-07-01T09:00:00",
    "2030-10-27T02:30:00",  # Berlin repeats this hour,
    "2030-03-31T02:30:00",  # skips this one,
    "1880-01-01T00:00:00",  # and had an offset with seconds here.
)
_OFFSETS = ("", "Z", "+01:00", "+02:00", "-23:59", "+23:59", "+00:53:28")
_TIMES = [time + offset for time in _LOCAL_TIMES for offset in _OFFSETS]
_ZONES = ("Europe/Berlin", "Europe/Dublin", "Pacific/Kiritimati][_fold=1", "_fold=1")
_ZONED_TIMES = [f"{time}[{zone}]" for time in _TIMES for zone in _ZONES]
_TEXTS = (
    *("", " ", "a", "\0", "\x1b[2J", "\U0010ffff", "é" * 300),
    *(".", "..", "//a", "C:", "c:a", "./c:", "//?/UNC/", "\\\\a", "a/./b/"),
    *("NaN", "-NaN", "sNaN", "NaN123", "Infinity", "-0", "1_0", "\u0663", "9" * 700),
    *("1e999999", "1e-999999", "1e999999999999999999", "0e-999999999"),
    *("1/0", "0/5", "-2/4", "nan+nanj", "-0j", "-0-0j", "infj", "1e999j"),
    *("0.0.0.0", "::", "::ffff:1.2.3.4", "fe80::1%a", "::1%\x1b"),
    *("0001-01-01", "9999-12-31", "24:00:00", "23:59:60", "23:59:59.9999999"),
    *("00:00:00+23:59", "00:00:00-00:00", "9999-12-31T23:59:59.9999999Z"),
    *("P999999999D", "-P999999999D", "P999999999DT86399.999999S", "-PT0.0000001S", "P1.5D"),
    *("0" * 32, "AA==", "list", "deque", "READ|8", "8"),
)
_TOKENS = (
    *("", "0", "00", "1", "-1", "23", "24", "59", "60", "99", "0001", "9999", "9" * 20),
    *("+", "-", ":", ".", "/", "e", "Z", "%", "\0", "UTC", "localtime", "../UTC", *_ZONES),
)
_ELEMENTS = (
    *("|b1", "<i1", ">i4", "<u8", "<f2", ">f4", "<f8", "<c8", ">c16", "|O8", "|V4"),
    *("<M8", ">M8", "<M8[ns]", ">M8[Y]", "<M8[999999Y]", "<M8[as]", "<M8[2generic]", "<M8[μs]"),
    *("<m8", "<m8[999999W]", "<m8[generic]", "|S0", "|S2", "<U0", "<U1", ">U2"),
)
_FILLS = (b"\x7f", b"\xff", b"\0\xd8\0\0", b"\0", b"\2", b"\0" * 7 + b"\x80", b"\xff" * 7 + b"\x7f")
_SHAPES = ((), (2,), (1,), (0,), (2, 3), (1, 0), (0, 2**40), (0, 2**62), (1,) * 64)
_ARRAYS = [array(*each) for each in itertools.product(_ELEMENTS, _SHAPES, _FILLS)]
_TIMESTAMPS = [
    Extension(-1, nanoseconds.to_bytes(4) + seconds.to_bytes(8, signed=True))
    for seconds in (-62_135_596_800, 253_402_300_799, 2**62)  # the years 1 and 9999, and far beyond
    for nanoseconds in (0, 999_999_999)
]
_COMMON_EDGES: tuple[Node, ...] = (
    *(None, True, False, *NUMBERS, *_FLOATS, *_TEXTS, *_TIMES),
    *([], [[]], [None], [1, 1.0, True], Map(), Map(["a", 1, "a", 2])),
)
MESSAGEPACK_EDGES = (
    *(*_COMMON_EDGES, b"", b"\xff", bytes(16), Map([[], 1]), Map([Map(), 1])),
    Verbatim(b"\xa1\xff"),  # a string that is not UTF-8
    Verbatim(b"\xca\x7f\xa0\0\0"),  # a signaling NaN
    *(Extension(code, b"") for code in (0, 1, 2, 3, 4, 99, -1, -2)),
    *(Extension(ZONED_TIME_EXTENSION, each.encode()) for each in _ZONED_TIMES),
    *_ZONED_TIMES[::5],  # Keys have this form.
    *_TIMESTAMPS,
    *(array(*each) for each in itertools.product(_ELEMENTS, _SHAPES[:2], _FILLS[:3])),
)
JSON_EDGES = (
    *_COMMON_EDGES,
    *map(Verbatim, (b"1e999", b"-0", b"1E2", b"1e999999999999999999", b'"\\ud800"')),
    *map(Verbatim, (b"9" * 30, b"-" + b"9" * 19, b"9" * 700)),
)


def mutated(tree: Node, chance: Random, edges: Sequence[Node], parts: Sequence[Node]) -> Node:
    """Return a tree with one node changed. `parts` are nodes of other valid trees."""
    all_places = list(places(tree))
    path, node = chance.choice(all_places)
    edge = chance.choice(edges)
    match chance.choices(("edge", "part", "inside", "wrap", "recurse"), (1, 2, 4, 1, 1))[0]:
        case "part":
            new = chance.choice(parts)
        case "inside":
            new = _changed_inside(node, chance, edge)
        case "wrap":
            new = chance.choice([[node], Map([node, node])])
            for _ in range(chance.choice([0, 0, 0, 30, 60, 124, 126, 200])):
                new = [new]
        case "recurse" if 0 < len(path) < 4 and isinstance(node, list) and len(all_places) < 30:
            new = node  # Put the tree inside itself, as a recursive record allows.
            for _ in range(chance.choice([1, 30, 63, 64])):
                new = replaced(tree, path, new if type(node) is Map else [new])
        case _:
            new = edge
    return replaced(tree, path, new)


def _changed_inside(node: Node, chance: Random, edge: Node) -> Node:
    """Return a node of the same kind, which the decoder is likely to accept."""
    match node:
        case Extension(code, _) if code == ARRAY_EXTENSION:
            return chance.choice(_ARRAYS)
        case Extension(code, data):
            return Extension(code, _changed_text(data.decode("latin-1"), chance).encode())
        case str():
            return _changed_text(node, chance)
        case [_, *_]:
            width = 2 if type(node) is Map else 1
            start = chance.randrange(len(node) // width) * width
            entry = node[start : start + width]
            entries = chance.choice([[], entry * 2, [*entry, edge, *entry[1:]]])
            return type(node)(node[:start] + entries + node[start + width :])
        case _:
            return edge


def _changed_text(text: str, chance: Random) -> str:
    tokens = re.findall(r"\d+|[A-Za-z_/]+|.", text, re.DOTALL) or [""]
    tokens[chance.randrange(len(tokens))] = chance.choice(_TOKENS)
    return "".join(tokens)
