"""The types of its parameters that a mail carries, and their comparison with a worker's types.

Encoded values do not name their types: a set is a list in its bytes, and a `Decimal` a string. So
a method whose annotation has changed could decode a waiting mail into another value. The decoder
refuses a value of a kind that the new type merely lacks. This module finds the other changes, in
which one kind has taken the place of another.
"""

import functools
import zlib
from typing import Final

import msgspec

from liferaft.errors import InvalidArgument
from liferaft.rpc.schema.interface import MethodSignature
from liferaft.rpc.wire.codec import encode
from liferaft.serialization.stored.type_graph import NAMED, Kind, TypeGraph, graph_of

TYPES_BYTES_MAX: Final = 1024
"""Each mail has the types, so larger ones are cut off: their deepest parts are not compared."""

_EXPANDED_BYTES_MAX: Final = 256 * 1024
_WINDOW_BITS: Final = -15  # The data has no header and no checksum.
_CACHED_METHODS_MAX: Final = 4096

_ANY: Final = -2
"""Stands for the node of a part about which a type says nothing, such as the item of a `list`."""
_KINDS_LIKE_ANY: Final = {"None", "bool", "int", "float", "str", "bytes", "list", "dict"}

_decode_graphs: Final = msgspec.msgpack.Decoder(dict[str, TypeGraph]).decode


@functools.lru_cache(maxsize=_CACHED_METHODS_MAX)
def types_of(method: MethodSignature) -> bytes:
    """Return the types of a method's parameters, in the form that a mail carries."""
    # The annotations of a class that was made from a description only resemble the real ones.
    graphs = {} if method._is_described else _graphs_of(method)  # noqa: SLF001
    count = max(map(len, graphs.values()), default=0)
    while count:
        first = {name: dict(list(graph.items())[:count]) for name, graph in graphs.items()}
        compressed = zlib.compress(encoded := encode(first), wbits=_WINDOW_BITS)
        if len(compressed) <= TYPES_BYTES_MAX and len(encoded) <= _EXPANDED_BYTES_MAX:
            return compressed
        count = count * 3 // 4
    return b""


@functools.lru_cache(maxsize=_CACHED_METHODS_MAX)
def changed_types(method: MethodSignature, sent: bytes) -> dict[str, str]:
    """Describe the change of each parameter that could get another value than the one sent."""
    try:
        old = _decode_graphs(zlib.decompressobj(_WINDOW_BITS).decompress(sent, _EXPANDED_BYTES_MAX))
    except (ValueError, zlib.error) as error:
        raise InvalidArgument(f"{method.name}: the types are invalid: {error}") from error
    changes = {
        name: _change(name, old.get(name, {}), new) for name, new in _graphs_of(method).items()
    }
    return {name: change for name, change in changes.items() if change}


def _graphs_of(method: MethodSignature) -> dict[str, TypeGraph]:
    return {name: graph_of(each) for name, each in method.arguments.converters.items()}


def _change(name: str, old: TypeGraph, new: TypeGraph) -> str | None:
    old = old | {_ANY: {}}
    new = new | {_ANY: {}}
    waiting = [(0, 0, name)]
    seen = {(0, 0)}
    for old_node, new_node, place in waiting:  # The list grows meanwhile.
        if old_node not in old or new_node not in new:
            continue  # The node was cut off, or is a member of an enum.
        before = old[old_node] or dict.fromkeys(_KINDS_LIKE_ANY, Kind())
        after = new[new_node] or dict.fromkeys(_KINDS_LIKE_ANY, Kind())
        # While a union keeps its way of tagging, the decoder refuses the tag of a lost member.
        tagging = set(map(_tagging_of, before.keys() & after.keys())) - {None}
        lost = sorted(e for e in before.keys() - after.keys() if _tagging_of(e) not in tagging)
        gained = sorted(e for e in after.keys() - before.keys() if _tagging_of(e) not in tagging)
        # `Any` reads each value, so it would also read one of a kind that it does not restore.
        if lost and (gained or not new[new_node]):
            was = " or ".join(lost) if old[old_node] else "Any"
            now = " or ".join(gained) if new[new_node] else "Any"
            return f"`{place}` was {was}, and is now {now}"
        for kind in sorted(before.keys() & after.keys()):
            old_parts = _parts(before[kind], after[kind], old)
            new_parts = _parts(after[kind], before[kind], new)
            if old_parts.keys() - new_parts.keys() and new_parts.keys() - old_parts.keys():
                return f"`{place}` has other fields now"
            for label in sorted(old_parts.keys() & new_parts.keys()):
                if (pair := (old_parts[label], new_parts[label])) not in seen:
                    seen.add(pair)
                    waiting.append((*pair, place + label))
    return None


def _tagging_of(kind: str) -> str | None:
    """Return what a kind's name says about its tag, without the tag's value; None without a tag."""
    start, has_own_tag, _ = kind.partition("=")
    return NAMED if kind.endswith(NAMED) else start if has_own_tag else None


def _parts(kind: Kind, other: Kind, graph: TypeGraph) -> dict[str, int]:
    """Return the nodes of the fields and items of a kind, without the members of an enum."""
    if kind.parts is None:
        return {label: _ANY for label, node in (other.parts or {}).items() if node >= 0}
    if "[]" in kind.parts and other.parts and "[]" not in other.parts:
        # The items stand for each position of a tuple, or for each key of a `TypedDict`.
        keys = graph.get(kind.parts.get(".keys()", _ANY), {})
        if keys.keys() <= {"str"}:
            return dict.fromkeys(other.parts, kind.parts["[]"])
    return {label: node for label, node in kind.parts.items() if node >= 0}
