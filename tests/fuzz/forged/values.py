"""Forged values. An accepted one prints, compares, and comes back equal from wherever it goes."""

import contextlib
import functools
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from itertools import chain
from random import Random
from types import GenericAlias, SimpleNamespace
from typing import Any, NamedTuple

import msgspec
import numpy as np
import pydantic

from liferaft.errors import ConfigurationError, InvalidArgument
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.state.digest import encoded_state
from liferaft.rpc.wire.codec import ArgumentsCodec, ResultCodec
from liferaft.serialization.context import Source
from liferaft.serialization.errors import Mismatch, UnsupportedType
from liferaft.serialization.formats.nesting import is_nested_too_deep
from liferaft.serialization.messagepack import encode
from liferaft.serialization.modes import Mode, UnknownFields
from liferaft.serialization.stored.encoding_check import EncodingCheck, is_mutable
from liferaft.serialization.stored.rules import ACTOR, REPLICATED, StateRules
from liferaft.serialization.stored.state_codec import StateCodec
from liferaft.serialization.types.arrays import contains_array_type
from liferaft.serialization.values import ENCODING_ERRORS, ValueCodec
from tests.fuzz.forged import trees
from tests.fuzz.forged.batch import Step, check_size
from tests.fuzz.forged.limits import Failure, limit_for
from tests.fuzz.forged.samples import KEYS, OWN_CLASSES, SAMPLES, STANDARD_KEYS, TABLES
from tests.fuzz.forged.trees import Node
from tests.fuzz.target import Broken
from tests.support.json_codec import json_codec

CHANGES_PER_SAMPLE = 100


class Format(NamedTuple):
    """A format in which values arrive."""

    name: str
    write: Callable[[Node], bytes]
    edges: Sequence[Node]


MESSAGEPACK = Format("MessagePack", trees.to_messagepack, trees.MESSAGEPACK_EDGES)
JSON = Format("JSON", trees.to_json, trees.JSON_EDGES)


def items_of(value: Any) -> Iterable[Any] | None:
    """Return the keys, items or fields of a value, or None if it has none."""
    if isinstance(value, dict):
        return chain.from_iterable(value.items())
    if isinstance(value, list | tuple | deque | set | frozenset):
        return value
    if isinstance(value, pydantic.BaseModel):
        return chain.from_iterable(value)
    if type(value) in OWN_CLASSES and (names := type(value).__annotations__):
        return [getattr(value, name) for name in names]
    return None


def parts_of(value: object) -> Iterator[object]:
    """Yield a value, and all values inside it."""
    yield value
    for item in items_of(value) or ():
        yield from parts_of(item)


def depth_of(value: object) -> int:
    return 1 + max(map(depth_of, items_of(value) or ()), default=0)


def fingerprint(value: Any) -> object:
    """Return something that is equal for two values if a program cannot tell them apart."""
    cls = type(value)
    if isinstance(value, np.ndarray | np.generic):
        return cls, value.dtype.str, value.shape, value.tobytes()
    if (items := items_of(value)) is None:
        return cls, bytes(value) if cls is memoryview else repr(value)
    prints = list(map(fingerprint, items))
    if isinstance(value, set | frozenset):
        prints.sort(key=str)
    return cls, getattr(value, "maxlen", None), getattr(value, "default_factory", None), prints


def check_same(original: object, copy: object) -> None:
    if fingerprint(original) != fingerprint(copy):
        raise Broken(f"{original!r:.200} comes back as {copy!r:.200}")


# The places to which an accepted value can go. Each function returns the value that comes back.

_Trip = Callable[[Any], Any]


def _call(hint: Any, mode: Mode) -> _Trip:
    codec = ValueCodec(hint, OWN_CLASSES, mode=mode)
    return lambda value: codec.decode(encode(codec.pack(value)))


def _state(hint: Any, rules: StateRules) -> _Trip:
    codec = StateCodec(hint, rules)
    return lambda value: codec.decode(codec.encode(value, "value", EncodingCheck()))


def _snapshot(hint: Any, initial: object) -> _Trip:
    """Store a value in a real snapshot, which also keeps a state that has become invalid."""

    class Holder:
        liferaft_ignores_set_order = True

        def __init__(self) -> None:
            self.value = initial

        def close(self) -> None: ...

    Holder.__annotations__["value"] = hint

    def trip(value: object) -> object:
        before, after = Holder(), Holder()
        machine = ReplicatedMachine({"Holder": before})
        before.value = value
        snapshot = list(machine.snapshot())
        ReplicatedMachine({"Holder": after}).prepare(snapshot).install()
        return after.value

    return trip


class _Destinations:
    """Sends the values of one annotation on. `use` says what a method has made of its argument."""

    def __init__(self, use: str, hint: Any, make: Callable[[Any], Any], sample: object) -> None:
        self._use = use
        self._make = make
        self._trips = {
            "result": _call(hint, Mode.CALL),
            "stored call": _call(hint, Mode.STORED_CALL),
        }
        self._snapshot = _snapshot(hint, make(sample))
        for name, rules in (("actor's state", ACTOR), ("replicated state", REPLICATED)):
            with contextlib.suppress(UnsupportedType):  # A class with such a state is refused.
                self._trips[name] = _state(hint, rules)

    def steps(self, value: object) -> Iterator[Step]:
        for name, trip in self._trips.items():
            yield f"{name}{self._use}", functools.partial(self._check, trip, value)
        if "replicated state" in self._trips:
            yield f"snapshot{self._use}", functools.partial(self._check_snapshot, value)
            yield f"digest{self._use}", functools.partial(self._check_digest, value)

    def _check(self, trip: _Trip, value: object) -> None:
        made = self._make(value)
        check_same(made, trip(made))

    def _check_snapshot(self, value: object) -> None:
        # A snapshot is slow, and does the same as the state's codec unless that refuses the value.
        try:
            self._check(self._trips["replicated state"], value)
        except ConfigurationError:
            self._check(self._snapshot, value)

    def _check_digest(self, value: object) -> None:
        try:
            state = SimpleNamespace(value=self._make(value))
            self._trips["replicated state"](state.value)
        except (ConfigurationError, TypeError):
            return  # Other steps report this. Only a valid state must have a digest.
        encoded_state("Holder", state)


def _destinations_of(hint: Any, sample: object) -> Iterator[_Destinations]:
    yield _Destinations("", hint, lambda value: value, sample)
    if hint in KEYS:
        yield _Destinations(", as a key", GenericAlias(dict, (hint, int)), _as_key, sample)
        yield _Destinations(", in a set", GenericAlias(set, hint), lambda value: {value}, sample)
        pair = GenericAlias(dict, (GenericAlias(tuple, (int, hint)), int))
        yield _Destinations(", in a key", pair, lambda value: _as_key((1, value)), sample)
    if hint in STANDARD_KEYS:
        yield _Destinations(", as a key under Any", Any, _as_key, sample)
        yield _Destinations(", as a key of a plain dict", dict, _as_key, sample)


def _as_key(value: Hashable) -> dict[Hashable, int]:
    return {value: 1}


class ValueBatch:
    """The forged values of one annotation, in one format."""

    def __init__(self, hint: Any, form: Format, parts: list[Node]) -> None:
        """`parts` are the nodes of all valid trees in this format. The batch adds its own."""
        label = hint.__name__ if isinstance(hint, type) else str(hint)
        self.name = f"{form.name} {label.replace('tests.fuzz.forged.samples.', '')}"
        self._hint = hint
        self._format = form
        self._samples = SAMPLES[hint]
        self._arguments = ArgumentsCodec("method", ["value"], [hint], known=OWN_CLASSES)
        self._json = None
        if not contains_array_type(hint):
            self._json = json_codec(hint, unknown=UnknownFields.REFUSE)
        self.trees = self._json_trees() if form is JSON else self._messagepack_trees()
        self._parts = parts
        parts += (node for tree in self.trees for _, node in trees.places(tree))

    def _messagepack_trees(self) -> list[Node]:
        encoded = (bytes(self._arguments.encode((each,))) for each in self._samples)
        return [trees.from_messagepack(each)[0] for each in encoded]

    def _json_trees(self) -> list[Node]:
        found = []
        for sample in self._samples if self._json else ():
            assert self._json is not None
            with contextlib.suppress(TypeError):  # JSON lacks some keys and unions.
                data = self._json.encode(sample)
                self._json.decode(data)
                found.append(trees.from_json(data))
        return found

    @functools.cached_property
    def _destinations(self) -> list[_Destinations]:
        return list(_destinations_of(self._hint, self._samples[0]))

    @functools.cached_property
    def _has_json(self) -> bool:
        return bool(self._json_trees())

    def inputs(self, chance: Random) -> Iterator[bytes]:
        """Yield each edge value in place of the first key or item, and then random changes."""
        _, write, edges = self._format
        first = self.trees[0]
        leaf = next(path for path, node in trees.places(first) if not isinstance(node, list))
        yield from (write(trees.replaced(first, leaf, edge)) for edge in edges)
        for tree in self.trees:
            yield write(tree)
            paths = [path for path, _ in trees.places(tree)]
            for _ in range(CHANGES_PER_SAMPLE):
                yield write(trees.replaced(tree, chance.choice(paths), chance.choice(edges)))
                changed = tree
                for _ in range(chance.choice([1, 1, 2, 3])):
                    changed = trees.mutated(changed, chance, edges, self._parts)
                yield write(changed)

    def decode(self, data: bytes) -> Sequence[Any]:
        if self._format is MESSAGEPACK:
            arguments = b"\x91" + data
            # A server refuses such a frame. The arguments of an actor's call can be deeper, but
            # our own walk over a value is recursive, so this test does not cover them.
            if is_nested_too_deep(b"\x91" + arguments):
                return ()
            with contextlib.suppress(InvalidArgument):
                return self._arguments.admit(arguments)
            return ()
        assert self._json is not None
        with contextlib.suppress(msgspec.DecodeError, Mismatch, *ENCODING_ERRORS):
            return (self._json.decode(data, Source.NEW),)
        return ()

    def steps(self, value: Any, data: bytes) -> Iterator[Step]:
        yield "print", lambda: check_size(repr(value) + str(value), data)
        yield "compare", lambda: self._compare(value, data)
        yield "hash", lambda: _hash_if_possible(value)
        for each in self._destinations:
            yield from each.steps(value)
        if self._has_json:
            yield "JSON", lambda: self._check_json(value, data)

    def _compare(self, value: object, data: bytes) -> None:
        for other in (*self.decode(data), self._samples[0]):
            try:
                _ = value == other
            except (ValueError, TypeError, OverflowError):
                # NumPy refuses to compare many honest arrays too.
                if not any(isinstance(each, np.ndarray | np.generic) for each in parts_of(value)):
                    raise

    def _check_json(self, value: object, data: bytes) -> None:
        assert self._json is not None
        encoded = self._json.encode(value)
        check_size(encoded, data)
        if self._format is JSON:  # Otherwise it may lose details, such as the name of a time zone.
            check_same(value, self._json.decode(encoded))

    def limit_for(self, step: str, value: Any) -> str | None:
        step, _, use = step.partition(", ")
        parts = list(parts_of(value))
        return limit_for(
            Failure(step, use, self._hint, parts, depth_of(value), self._format is JSON)
        )


class TableBatch(ValueBatch):
    """The forged tables that a client gets as a result."""

    def __init__(self, parts: list[Node]) -> None:
        self._result = ResultCodec("method", Any, OWN_CLASSES)
        self._decode_table = functools.partial(
            self._result.decode, read_table=self._result.tables.read
        )
        super().__init__(Any, MESSAGEPACK, parts)
        self.name = "MessagePack table"

    def _messagepack_trees(self) -> list[Node]:
        assert self._result.tables is not None
        tables = [self._result.tables.pack(rows) for rows in TABLES]
        assert None not in tables
        found = [trees.from_messagepack(encode(each)) for each in tables]
        assert TABLES == [self._decode_table(trees.to_messagepack(each)) for each in found]
        return found

    def inputs(self, chance: Random) -> Iterator[bytes]:
        """Also yield each edge value as a key, as a type, and as a cell of each column."""
        yield from super().inputs(chance)
        tree = self.trees[0]
        for path in [(1, 0), (2, 0), *((column, 0) for column in range(3, len(tree)))]:
            for edge in MESSAGEPACK.edges:
                yield trees.to_messagepack(trees.replaced(tree, path, edge))
        yield trees.to_messagepack([tree[0], ["key" * 1000], [None], [100_000] * 2000])

    def decode(self, data: bytes) -> Sequence[Any]:
        if not is_nested_too_deep(b"\x91" + data):
            with contextlib.suppress(msgspec.DecodeError, *ENCODING_ERRORS):
                return (self._decode_table(data),)
        return ()

    @functools.cached_property
    def _has_json(self) -> bool:
        return False  # The batch of `Any` covers that for each cell.


def _hash_if_possible(value: object) -> None:
    if not any(is_mutable(type(each)) or type(each).__hash__ is None for each in parts_of(value)):
        hash(value)


def batches() -> list[ValueBatch]:
    found = []
    for form in (MESSAGEPACK, JSON):
        parts: list[Node] = []
        found += [ValueBatch(hint, form, parts) for hint in SAMPLES]
        if form is MESSAGEPACK:
            found.append(TableBatch([]))
    return [each for each in found if each.trees]
