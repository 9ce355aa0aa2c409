"""Stores an invalid state exactly as it is: its values with their types, order and sharing.

A state is *invalid* if it does not fit its annotations, as with a float in an `int`, or with one
list in two places. The command that caused this was acknowledged long before a snapshot notices it.
That snapshot must still succeed, because corrected code can only continue from a snapshot.

The graph of the values is a flat sequence of tokens, so neither side needs recursion. A container
or a record is followed by its items. Each token that is no basic value and no `Reference` creates
an object, and these objects are numbered from 0. Two attributes with the same list `[0.5]` are:

    Container("dict", 4), "all", Container("list", 1), 0.5, "best", Reference(1)

Loading imports nothing, converts nothing, and runs no hook of a record. It creates only standard
values, classes with a codec, and the classes of `_KnownClasses`. So no decoder checks the values
for a class with other annotations. The dry run does that: see `ReplicatedMachine.migrations`.

Invariant: `write_graph` ends without an error only if loading its tokens gives the same graph.
"""

import enum
import functools
import hashlib
import inspect
import math
import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import is_dataclass
from itertools import chain
from operator import or_
from types import MemberDescriptorType
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

from liferaft.errors import ConfigurationError, DamagedSnapshot
from liferaft.replicated.blob_type import Blob
from liferaft.replicated.state.encoding import ObjectState, Pieces, PlainState
from liferaft.replicated.state.history import History
from liferaft.replicated.state.parts import state_attributes
from liferaft.replicated.versions.determinism import watch_variables
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.messagepack import NAMED_TYPES, encode
from liferaft.serialization.modes import Mode
from liferaft.serialization.records.classes import is_record_or_enum, layout_of, record_fields
from liferaft.serialization.stored.encoding_check import EncodingCheck, is_mutable
from liferaft.serialization.types import arrays, standard_containers
from liferaft.serialization.types.custom import CODECS, codec_of
from liferaft.serialization.types.standard_types import BASIC
from liferaft.serialization.values import ValueCodec
from liferaft.storage.fork import report_progress

MEMORY_BYTES_MAX: Final = 128 * 1024 * 1024
"""The limit on the estimated memory for the graphs of one snapshot. All nodes have the same state,
so without a limit they could all exceed the memory of their containers at the same moment."""

# The estimate counts the copy that `write_graph` loads, and these costs. Loading alone needs less.
# `python -m tools.bench.invalid_state` compares the estimate with the real memory.
_OBJECT_BYTES: Final = 256
"""The entries of an object in the tables of numbers."""
_ITEM_BYTES: Final = 24
"""The reference to an item while its container is incomplete, and the allocator's rounding."""
_LEVEL_BYTES: Final = 900
"""An entry of the stack, which is as deep as a linked list is long."""
_DECODED_FACTOR: Final = 10
"""The assumed size of the parts of a leaf, such as a path, relative to its encoding."""

_BATCH_BYTES: Final = 64 * 1024

_BUILT_IN: Final = (list, tuple, dict, set, frozenset)
_HASHED: Final = (dict, set, frozenset)
_CONTAINERS: Final = {cls.__name__: cls for cls in _BUILT_IN} | standard_containers.BY_NAME
_HOOKS: Final = ("__post_init__", "__attrs_post_init__", "__pydantic_post_init__")
_NUMPY_SCALAR: Final = "numpy.generic"
"""The class in the `Leaf` of each NumPy scalar. Its data has the encoding of `Any`."""
_FIELDS_SET: Final = "__pydantic_fields_set__"
"""The slot with the names of a model's assigned fields. It is the only set that a model needs."""


class Container(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """A standard container with `count` items. The keys and the values of a dict alternate."""

    cls: str
    count: int
    setting: int | str | None = None


class Record(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A record. Its items are the values of the attributes with these names.

    `undeclared` has those of the names that are not fields of its class.
    """

    cls: str
    names: tuple[str, ...]
    undeclared: tuple[str, ...] = ()


class Leaf(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A value without items, such as a date or an enum member, in the encoding of its class."""

    cls: str
    data: bytes


class LargeInt(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """An int that is too large for MessagePack."""

    hexadecimal: str


class Reference(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A further place of the object with this number."""

    number: int


class Bytes(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """A basic value that needs a tag, because msgspec has no union of `str` and `bytes`."""

    data: bytes


class PartialFlag(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """A flag with only a part of a member, such as `ALL & ~WRITE` if `ALL` is 0xFF.

    `members` is the `Leaf` of the members that it has entirely. `bits` are its other bits.
    """

    members: Leaf
    bits: int


_Object: TypeAlias = Container | Record | Leaf | LargeInt | PartialFlag
Token: TypeAlias = bool | int | float | str | Bytes | Reference | _Object | None


class GraphHead(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Why a state is invalid, and the result of `types_of` for the class that has stored it."""

    mismatch: str
    types: list[str]


def types_of(state: ObjectState) -> list[str]:
    """Describe the annotations of a state. Classes with equal results expect the same objects."""
    shapes = {f"{name}#{shape}" for name, shape in state.compared_shapes.items()}
    # A shape is the same for a dataclass, a model and a TypedDict with the same fields.
    classes = {f"{each.__name__}({type(each).__name__})" for each in _annotated_classes(state)}
    return sorted(shapes | classes)


class _KnownClasses:
    """The classes of records and of leaves that a graph may have, if their names are unambiguous.

    A record or an enum must be in the annotations of the state, or in the module of its class.
    """

    def __init__(self, state: PlainState) -> None:
        module = sys.modules.get(type(state.instance).__module__)
        candidates = [*_annotated_classes(state), *getattr(module, "__dict__", {}).values()]
        # `isinstance` would evaluate a lazy proxy, such as Django's settings.
        classes = {each for each in candidates if issubclass(type(each), type)}
        own = {each for each in classes if is_record_or_enum(each) and not codec_of(each)}
        own.discard(Blob)  # A node would delete the value of a blob that no annotation names.
        self.enums: Final = {each for each in own if issubclass(each, enum.Enum)}
        self.records: Final = _by_name(own - self.enums)
        # A memoryview or an array can share its memory with another value, so neither is a leaf.
        self.leaves: Final = _by_name({*NAMED_TYPES, *CODECS, *self.enums} - {memoryview})
        self._codecs: Final = {_NUMPY_SCALAR: ValueCodec(Any, mode=Mode.STATE)}

    def codec(self, name: str) -> ValueCodec:
        """Return the codec for the leaves with this name."""
        if name not in self._codecs:
            self._codecs[name] = ValueCodec(_needed(name, self.leaves), mode=Mode.STATE)
        return self._codecs[name]


def _by_name(classes: Collection[type]) -> dict[str, type]:
    names = Counter(each.__name__ for each in classes)
    return {each.__name__: each for each in classes if names[each.__name__] == 1}


def _needed(name: str, classes: dict[str, type]) -> type:
    if name not in classes:
        raise ValueError(f"it needs the class {name}, so keep that class for one release")
    return classes[name]


def _needed_field(cls: type, name: str) -> ValueError:
    return ValueError(f"it needs {cls.__name__}.{name}, so keep that field for one release")


def _annotated_classes(state: ObjectState) -> Iterator[type]:
    for codec in state.codecs.values():
        yield from codec.classes
        records = codec.converter.reach.records  # These include the generic ones.
        yield from (each.layout.cls for each in records)


class MemoryBudget:
    """The memory that the graphs of one snapshot may still need."""

    def __init__(self, size_bytes: float) -> None:
        self._left_bytes = size_bytes

    def spend(self, size_bytes: int, cause: str = "it is too large") -> None:
        """Count memory before it is used; raises `ValueError` with `cause` above the limit."""
        self._left_bytes -= size_bytes
        if self._left_bytes < 0:
            raise ValueError(
                f"{cause}, and would need more than {MEMORY_BYTES_MAX >> 20} MiB of"
                " additional memory"
            )


def write_graph(state: PlainState, budget: MemoryBudget) -> Iterator[bytes]:
    """Yield the tokens of a state in batches, each encoded as an array.

    Raises `ConfigurationError` if the state cannot be stored exactly, or within the budget. That
    may happen after the last batch, and all batches are then useless.
    """
    with _refusing():
        reader = GraphReader(state)
        written = hashlib.sha256()
        attributes = state_attributes(state.instance)
        outside = _ids_outside(state, budget)
        for batch in _batches(_Walk(state, budget, outside).tokens(attributes)):
            written.update(batch)
            reader.read(msgspec.msgpack.decode(batch, type=list[Token]))
            yield batch
        if not reader.has_stable_hashes():
            raise ValueError("it has a key whose hash would change during loading")
        loaded = hashlib.sha256()
        for batch in _batches(_Walk(state, MemoryBudget(math.inf)).tokens(reader.end())):
            loaded.update(batch)
            report_progress()
        if written.digest() != loaded.digest():
            raise ValueError("one of its values would be different after loading")


def _ids_outside(state: PlainState, budget: MemoryBudget) -> Collection[int]:
    """Return the ids of the objects in global variables, classes and default values."""
    cls = type(state.instance)
    known = _KnownClasses(state)
    found = {}  # It keeps the objects alive, so that no other one gets their ids.
    for value in watch_variables(cls).held([cls, *known.records.values(), *known.enums]):
        budget.spend(_OBJECT_BYTES, "the global variables of its class are too large to search")
        found[id(value)] = value
    return found


def _batches(tokens: Iterable[Token]) -> Iterator[bytes]:
    batch: list[Token] = []
    size_bytes = 0
    for token in tokens:
        batch.append(token)
        size_bytes += len(encode(token))
        if size_bytes >= _BATCH_BYTES:
            yield encode(batch)
            batch.clear()
            size_bytes = 0
    yield encode(batch)


class _Walk:
    """Turns the values of one state into tokens; raises `ValueError` for one that would change."""

    def __init__(
        self, state: PlainState, budget: MemoryBudget, outside: Collection[int] = ()
    ) -> None:
        self._instance: Final = state.instance
        self._budget: Final = budget
        self._known: Final = _KnownClasses(state)
        self._outside: Final = outside
        self._check: Final = EncodingCheck(may_share=True)
        self._numbers: Final[dict[int, int]] = {}
        # No other object may get one of the ids in `_numbers`.
        self._alive: Final[list[object]] = []

    def tokens(self, attributes: Pieces) -> Iterator[Token]:
        """Yield the tokens of the attributes, depth first."""
        # The attributes have the contents of each history, and not the history itself.
        histories = [id(each) for each in vars(self._instance).values() if type(each) is History]
        if len(set(histories)) < len(histories):
            raise ValueError("it has one History in two attributes")
        stack: list[Iterator[Any]] = [iter([attributes])]
        depth_max = 0
        while stack:
            for value in stack[-1]:
                cls = type(value)
                if cls in BASIC and (cls is not int or value.bit_length() < 64):
                    self._budget.spend(_ITEM_BYTES + _size_of_basic(value))
                    yield Bytes(value) if cls is bytes else value
                elif id(value) in self._numbers:
                    self._budget.spend(_ITEM_BYTES)
                    yield Reference(self._numbers[id(value)])
                else:
                    token, items = self._visit(value)
                    yield token
                    stack.append(iter(items))
                    break
            else:
                stack.pop()
            if len(stack) > depth_max:
                depth_max = len(stack)
                self._budget.spend(_LEVEL_BYTES)

    def _visit(self, value: Any) -> tuple[Token, Iterable[object]]:
        """Give an object its number, and return its token and its items."""
        cls: type = type(value)
        name = cls.__name__
        # Loading would give the state a copy, which the other holder does not share.
        if value is self._instance:
            raise ValueError(f"it refers to the {name} itself")
        if id(value) in self._outside and is_mutable(cls):
            raise ValueError(f"it shares a `{name}` with a global variable or a default value")
        self._budget.spend(_OBJECT_BYTES + sys.getsizeof(value))
        self._numbers[id(value)] = len(self._alive)
        self._alive.append(value)
        if _CONTAINERS.get(name) is cls:
            count = 2 * len(value) if isinstance(value, dict) else len(value)
            return Container(name, count, standard_containers.setting_of(value)), self._items(value)
        if self._known.records.get(name) is cls:
            attributes = _attributes_of(value)
            if cls.__dictoffset__:
                self._budget.spend(sys.getsizeof(attributes))
            fields = record_fields(cls)
            undeclared = tuple(each for each in attributes if each not in fields)
            return Record(name, tuple(attributes), undeclared), attributes.values()
        if cls is int:
            return LargeInt(hex(value)), ()
        return self._flag(value) if issubclass(cls, enum.Flag) else self._leaf(value), ()

    def _items(self, container: Collection[object]) -> Iterable[object]:
        if isinstance(container, dict):
            return chain.from_iterable(container.items())
        if not isinstance(container, set | frozenset):
            return container
        if not getattr(self._instance, "liferaft_ignores_set_order", False):
            raise ValueError("it has a set, whose order would change")
        # Any order will do that the loaded set has too. A digest needs less memory than a text.
        self._budget.spend(_OBJECT_BYTES * len(container))
        return sorted(container, key=lambda each: hashlib.sha256(ascii(each).encode()).digest())

    def _flag(self, flag: enum.Flag) -> Leaf | PartialFlag:
        try:
            return self._leaf(flag)
        except Mismatch:
            cls = type(flag)
            contained = (each for each in cls.__members__.values() if each in flag)
            members = functools.reduce(or_, contained, cls(0))
            return PartialFlag(self._leaf(members), flag.value & ~members.value)

    def _leaf(self, value: object) -> Leaf:
        cls = type(value)
        name = _NUMPY_SCALAR if arrays.is_scalar(value) else cls.__name__
        if name != _NUMPY_SCALAR and self._known.leaves.get(name) is not cls:
            raise ValueError(f"it has a value of the unsupported type `{cls.__qualname__}`")
        codec = self._known.codec(name)
        data = encode(codec.pack(value))
        self._budget.spend(_DECODED_FACTOR * len(data))
        try:
            self._check.compare(value, codec.decode(data), name)
        except ConfigurationError as error:
            raise ValueError(f"it has a `{name}` that would be different after loading") from error
        return Leaf(name, data)


def _size_of_basic(value: object) -> int:
    if type(value) is str and not value.isascii():
        # A character takes up to 4 bytes. Encoding also leaves the UTF-8 in the original and the
        # copy, so `getsizeof` would depend on whether the text was ever encoded.
        return _OBJECT_BYTES + 4 * len(value) + 2 * len(value.encode())
    return sys.getsizeof(value)


def _attributes_of(record: Any) -> dict[str, object]:
    """Return everything that a record holds, also what its class does not declare."""
    cls: type = type(record)
    found = dict(getattr(record, "__dict__", ()))
    for name, slot in _slots_of(cls).items():
        try:
            found[name] = slot.__get__(record)
        except AttributeError:
            continue  # The slot is empty.
    for name in record_fields(cls):
        # A dataclass may read a default from its class, and the next release may have another one.
        if name not in found and hasattr(record, name):
            member = inspect.getattr_static(cls, name, None)
            if is_dataclass(cls) and inspect.isdatadescriptor(member):
                # Loading would put the value into `__dict__`, and msgspec would keep sending that
                # copy when the property has long changed.
                raise ValueError(f"the field {cls.__name__}.{name} is a property or a descriptor")
            found[name] = getattr(record, name)
    if _FIELDS_SET in found:
        found[_FIELDS_SET] = sorted(found[_FIELDS_SET])
    return found


class _Unfinished(NamedTuple):
    """A container or a record whose items are still being read."""

    number: int
    length: int
    items: list[Any]
    finish: Callable[[list[Any]], object]
    """Gets all items, and returns the complete object."""


class GraphReader:
    """Builds the attributes of one object from tokens, without changing its present state."""

    def __init__(self, state: PlainState) -> None:
        self._class_name: Final = state.class_name
        self._known: Final = _KnownClasses(state)
        # A mutable object is here before its items, so that a cycle can refer to it. A tuple or a
        # frozen set is None until it is complete.
        self._objects: Final[list[object]] = []
        self._stack: Final[list[_Unfinished]] = []
        self._roots: Final[list[object]] = []
        # The dicts and sets with other than basic keys, each with the sum of the keys' hashes.
        self._hashes: Final[list[tuple[Collection[object], int]]] = []
        self.is_complete = True
        """Whether each record certainly has all attributes that its class would give it."""

    def read(self, tokens: Iterable[Token]) -> None:
        """Add the next tokens; raises `ConfigurationError` if the class cannot load them."""
        stack = self._stack
        with _refusing():
            for token in tokens:
                if type(token) in BASIC:
                    self._put(token)
                else:
                    self._add(token)
                while stack and len(stack[-1].items) == stack[-1].length:
                    self._finish(stack.pop())

    def end(self) -> Pieces:
        """Return the attributes; raises `DamagedSnapshot` unless they are complete."""
        match self._roots:
            case [dict(attributes)] if not self._stack and {*map(type, attributes)} <= {str}:
                return attributes
        raise DamagedSnapshot(f"the values of {self._class_name} are not its complete attributes")

    def has_stable_hashes(self) -> bool:
        """Return False if a key in a cycle was hashed before it had its fields."""
        return all(sum(map(hash, keys)) == total for keys, total in self._hashes)

    def _add(self, token: Token) -> None:
        match token:
            case Container():
                self._begin_container(token)
            case Record():
                self._begin_record(token)
            case Leaf(name, data):
                self._objects.append(self._known.codec(name).decode(data))
                self._put(self._objects[-1])
            case PartialFlag(Leaf(name, data), bits):
                members = self._known.codec(name).decode(data)
                self._objects.append(type(members)(members.value | bits))
                self._put(self._objects[-1])
            case LargeInt(hexadecimal):
                self._objects.append(int(hexadecimal, 16))
                self._put(self._objects[-1])
            case Reference(number):
                if self._objects[number] is None:
                    raise ValueError("it has a tuple or a frozen set that contains itself")
                self._put(self._objects[number])
            case Bytes(data):
                self._put(data)

    def _put(self, value: object) -> None:
        items = self._stack[-1].items if self._stack else self._roots
        items.append(value)

    def _begin(self, empty: object, length: int, finish: Callable[[list[Any]], object]) -> None:
        self._stack.append(_Unfinished(len(self._objects), length, [], finish))
        self._objects.append(empty)

    def _finish(self, unfinished: _Unfinished) -> None:
        value = self._objects[unfinished.number] = unfinished.finish(unfinished.items)
        if isinstance(value, _HASHED) and not BASIC.issuperset(map(type, value)):
            self._hashes.append((value, sum(map(hash, value))))
        self._put(value)

    def _begin_container(self, token: Container) -> None:
        cls = _CONTAINERS[token.cls]
        if cls in (tuple, frozenset):
            self._begin(None, token.count, cls)
            return
        if cls in _BUILT_IN:
            empty = cls()
        else:
            items: object = {} if issubclass(cls, dict) else []
            empty = standard_containers.build(cls, items, token.setting)
        self._begin(empty, token.count, functools.partial(_fill_container, empty))

    def _begin_record(self, token: Record) -> None:
        cls = _needed(token.cls, self._known.records)
        # All records of a class should share the strings of their names.
        names = [*map(sys.intern, token.names)]
        fields = record_fields(cls)
        for name in names:
            # A migration that copies the record would drop a renamed field without any error.
            if name not in fields and name not in token.undeclared:
                raise _needed_field(cls, name)
        missing = tuple(name for name in fields if name not in names)
        if missing or _has_hook(cls):  # An edited hook may set further attributes.
            self.is_complete = False
        empty = _empty_record(cls)

        def finish(items: list[Any]) -> object:
            attributes = dict(zip(names, items, strict=True))
            return _fill_record(cls, empty, attributes | _defaults_of(cls, missing))

        self._begin(empty, len(names), finish)


def _fill_container(container: Any, items: list[Any]) -> object:
    if isinstance(container, dict):
        pairs = iter(items)
        for key, value in zip(pairs, pairs, strict=True):
            container[key] = value  # The `update` of a `Counter` would count the pairs.
    elif isinstance(container, set):
        container.update(items)
    else:
        container.extend(items)
    return container


def _empty_record(cls: type) -> object:
    """Return an instance without attributes, or None for a named tuple."""
    if issubclass(cls, tuple):
        return None
    if not issubclass(cls, msgspec.Struct):
        return object.__new__(cls)
    # Only its constructor can create a Struct.
    if _has_hook(cls):
        raise ValueError(f"{cls.__name__} is a Struct, whose `__post_init__` would run again")
    record = cls(**dict.fromkeys(cls.__struct_fields__))
    for name in cls.__struct_fields__:
        _slots_of(cls)[name].__delete__(record)
    return record


def _fill_record(cls: Any, record: Any, attributes: dict[str, Any]) -> object:
    if issubclass(cls, tuple):
        if missing := [name for name in cls._fields if name not in attributes]:
            raise ValueError(f"{cls.__name__}.{missing[0]} is new, so give it a default")
        record = cls._make(map(attributes.pop, cls._fields))
    slots = _slots_of(cls)
    for name, value in attributes.items():
        if name in slots:
            slots[name].__set__(record, set(value) if name == _FIELDS_SET else value)
        elif cls.__dictoffset__:
            record.__dict__[name] = value
        else:
            raise _needed_field(cls, name)
    return record


@functools.lru_cache
def _defaults_of(cls: type, missing: tuple[str, ...]) -> dict[str, object]:
    """Return the constant defaults of the missing fields. A migration must set the other ones."""
    if not missing:
        return {}
    if _has_hook(cls):
        # An ordinary snapshot would let the hook decide the value.
        raise ValueError(f"{cls.__name__}.{missing[0]} is missing, so add it in a later release")
    layout = layout_of(cls)
    assert layout is not None, "the class is a record"
    return {
        field.name: field.default
        for field in layout.fields
        if field.name in missing
        and not (field.is_required or field.factory or is_mutable(type(field.default)))
    }


@functools.lru_cache
def _has_hook(cls: type) -> bool:
    return any(getattr(cls, each, None) for each in _HOOKS)


@functools.lru_cache
def _slots_of(cls: type) -> dict[str, MemberDescriptorType]:
    members = chain.from_iterable(vars(base).items() for base in reversed(cls.__mro__))
    slots = {name: each for name, each in members if isinstance(each, MemberDescriptorType)}
    slots.pop("__msgspec_cached_hash__", None)  # A hash may be valid only in its own process.
    return slots


@contextmanager
def _refusing() -> Iterator[None]:
    try:
        yield
    except MemoryError:
        raise
    except Exception as error:  # The `__hash__` or the codec of a user's class may raise anything.
        raise ConfigurationError(str(error)) from error
