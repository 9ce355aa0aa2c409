"""Converters: check values against an annotation, and convert those that msgspec would change.

msgspec encodes a value without knowing its annotation, so it silently reduces a subclass to its
base and drops the time zone of a `datetime`. `Compiler` therefore builds a tree of converters for
each annotation. `pack` checks a value before it is encoded, and returns most values unchanged.

Each converter also has a *wire type*, an annotation that msgspec supports. msgspec validates the
received data against it, and `unpack` converts the result to the annotated type. Wire types come in
two forms. The *exact* form is used for MessagePack. The *public* form is used for signatures,
descriptions and JSON; it omits details that matter only to Python, such as whether a value
annotated as `int` is really a `bool`.
"""

import contextlib
import datetime as dt
import enum
import functools
import inspect
import sys
import types
import typing
from collections import Counter, abc, defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import is_dataclass
from decimal import Decimal
from ipaddress import IPv4Network, IPv6Network
from itertools import chain, count, repeat
from operator import attrgetter, or_
from typing import Any, Final, Self
from uuid import UUID

import msgspec
import typing_extensions
from msgspec import UNSET
from msgspec.msgpack import Ext

from liferaft.serialization import arrays, containers
from liferaft.serialization.array_types import array_type_of
from liferaft.serialization.constraints import (
    Limits,
    checkable,
    limits_in,
    may_change_value,
    merged,
    restricts,
)
from liferaft.serialization.custom import CODECS, CustomCodec, codec_of
from liferaft.serialization.generics import class_name, is_alias, without_aliases
from liferaft.serialization.records import (
    Layout,
    attributes_of,
    is_model,
    is_model_date,
    is_model_datetime,
    is_record,
    layout_of,
    model_field_codec,
)
from liferaft.serialization.standard_types import STANDARD_CODECS

STUB_SLOT: Final = "_liferaft"
"""The slot in which a stub keeps its core. This layer recognises a stub by it."""

TYPE_EXTENSION: Final = 2
"""The MessagePack extension that names the type of a value whose annotation is `Any`."""

ZONED_TIME_EXTENSION: Final = 3
"""The MessagePack extension for a `datetime` with a named time zone, as text (RFC 9557)."""

STAND_IN: Final = "__liferaft_stand_in__"
"""The attribute that marks a Struct as the wire type of a record, and has its `Layout`."""

encode: Final = msgspec.msgpack.Encoder(enc_hook=arrays.encode_array).encode

_EXPONENT_MAX: Final = 400
"""By how much the exponent of a `Decimal` in a model may exceed its length. In `int | Decimal`,
pydantic computes all digits of 1e999999999, and 1 MB of 1e3999 takes it 5 s. Each `float` fits."""
_DECIMAL_LENGTH_MAX: Final = 4000
"""The characters of such a `Decimal`. pydantic's time grows with the square of their number."""
_FOLD: Final = "_fold=1"
_KEEP_MEMBER: Final = "."
"""Precedes the stored name of a member in a model that otherwise holds the values of members."""
_NONE: Final = type(None)
_ABSENT: Final = (_NONE, msgspec.UnsetType)
_BUFFERS: Final = (bytes, bytearray, memoryview)
_BASIC: Final = frozenset({_NONE, bool, int, float, str, bytes})
_TEXTUAL: Final = (dt.datetime, dt.date, dt.time, dt.timedelta, UUID, Decimal)
_SCALARS: Final = (*_BASIC, *_BUFFERS, *_TEXTUAL, Ext, msgspec.Raw, msgspec.UnsetType)
_UNIONS: Final = (typing.Union, types.UnionType)
_QUALIFIERS: Final = (Final, typing.Required, typing.NotRequired, typing_extensions.ReadOnly)
_VIEWS: Final = (abc.KeysView, abc.ValuesView, abc.ItemsView)
_COLLECTIONS: Final[dict[Any, type]] = {
    **dict.fromkeys((list, abc.Collection, abc.Sequence, abc.MutableSequence), list),
    **dict.fromkeys((set, abc.Set, abc.MutableSet), set),
    frozenset: frozenset,
    tuple: tuple,
}
"""Maps each collection annotation to the class of the value that the receiver gets."""
_MAPPINGS: Final = (dict, abc.Mapping, abc.MutableMapping)
_NO_LIMITS: Final[Limits] = {}
_COUNT_ADVICE: Final = "use an int that a command increments"
_SAME_NAME: Final = (
    "If the interface comes from `interface_class`, pass the class to it in `types=`. If the class"
    " was defined again, as in a notebook, define the interface again too, and then make the"
    " server, the stub and the value anew"
)


class UnsupportedType(Exception):
    """Values of an annotation cannot be sent. Users get an error that also names the parameter."""


class Mismatch(ValueError):
    """A value does not match its annotation. The text has the format of msgspec's messages."""

    def __init__(self, reason: str, path: str = "") -> None:
        super().__init__(reason)
        self.reason = reason
        self.path = path

    def inside(self, step: str) -> Self:
        """Add the position of the value in its container to the path."""
        self.path = step + self.path
        return self

    def __str__(self) -> str:
        return f"{self.reason} - at `${self.path}`" if self.path else self.reason


def make_decoder(wire_type: Any) -> msgspec.msgpack.Decoder[Any]:
    """Return a decoder for a wire type."""
    return msgspec.msgpack.Decoder(wire_type, dec_hook=arrays.decode_array, ext_hook=_extension)


class Converter:
    """Base class of the converters; there is one subclass for each kind of annotation."""

    name: str
    """The name of the type in error messages and in the tags of unions."""
    outline: Any
    """The wire type without item or field types, such as `list` for `list[int]`. It is used to
    check whether the decoder can tell the members of a union apart."""
    parts: Sequence["Converter"] = ()
    plain: frozenset[type] = frozenset()
    """Values of exactly these classes need no check, so containers do not call `pack` for them."""
    is_native = True
    """Whether msgspec supports this type directly. Item and field types are checked separately."""
    needs_trial = False
    """Whether the sender must decode each value as a trial, to see that it arrives unchanged."""

    def __init__(self, hint: Any, compiler: "Compiler") -> None:
        self.hint = hint
        self.is_exact = compiler.is_exact

    def pack(self, value: Any) -> Any:
        """Return the value for msgspec's encoder; raises `Mismatch`."""
        raise NotImplementedError

    def unpack(self, value: Any) -> Any:
        """Convert a value of the wire type to the annotated type; raises `Mismatch`."""
        return value

    def are_plain(self, values: Collection[Any]) -> bool:
        """Return True if no value needs `pack`. For speed, the loop over the values runs in C."""
        return self.plain.issuperset(map(type, values))

    def wire_type(self) -> Any:
        """Return the annotation for msgspec's decoder."""
        if not self.is_exact and all(each.is_native for each in reachable([self])):
            return self.hint
        return self._wire_type()

    def _wire_type(self) -> Any:
        return self.hint

    def _mismatch(self, value: Any, base: Any = ()) -> Mismatch:
        found = "None" if value is None else type(value).__name__
        reason = f"Expected `{self.name}`, got `{found}`"
        if found == self.name.partition("[")[0]:
            reason += (
                f", a different class of the same name, from the module {type(value).__module__}."
                f" {_SAME_NAME}"
            )
        elif isinstance(value, base) and type(value) is defaultdict:
            reason += (
                ": in an actor, name `defaultdict` in the annotation. Otherwise use a dict with"
                " `setdefault` to add, and with `get` to read"
            )
        elif isinstance(value, base):
            reason += (
                f", a subclass that would arrive as `{self.name}`: convert the value, or name"
                f" `{found}` in the annotation"
            )
        return Mismatch(reason)


def reachable(roots: Iterable[Converter]) -> list[Converter]:
    """Return the converters with all their direct and indirect parts."""
    found = list(roots)
    for converter in found:
        found += [part for part in converter.parts if part not in found]
    return found


def has_set(roots: Iterable[Converter]) -> bool:
    """Return whether the types have a set or a frozen set, at any depth."""
    return any(isinstance(each, _Items) and each.is_set for each in reachable(roots))


class Form(enum.IntEnum):
    """How a stored value is encoded, for a reader that may have other annotations."""

    ANY = 0
    """`Any` restores the value. The annotation is `Any`, or a list or a dict with `Any` in it."""
    ANNOTATED = 1
    """Only an annotation restores the type. `Any` would read a set as a list, for example."""
    MIXED = 2
    """The value needs its annotation, which has `Any` in it, as in `tuple[Decimal, Any]`."""


def forms_of(converters: Mapping[str, Converter]) -> dict[str, Form]:
    """Return the forms by name. A type that fits each form, like `list[int]`, is left out."""
    forms = {}
    for name, converter in converters.items():
        if not all(map(_is_encoded_like_any, reachable([converter]))):
            forms[name] = Form.MIXED if _has_any(converter) else Form.ANNOTATED
        elif _has_any(converter):
            forms[name] = Form.ANY
    return forms


def _has_any(converter: Converter) -> bool:
    # The fields of a class do not count, because a class may gain a field of the type `Any`.
    if isinstance(converter, _Record | _Custom):
        return False
    return isinstance(converter, Untyped) or any(map(_has_any, converter.parts))


def _is_encoded_like_any(converter: Converter) -> bool:
    if isinstance(converter, _Scalar):
        return converter.cls in _BASIC
    if isinstance(converter, _Items):
        return converter.is_list
    # The parts of a union that needs tags are `_Tagged`.
    return isinstance(converter, Untyped | _Dict | _Union | _Literal | _Array)


def _check_decimal_size(value: Decimal) -> None:
    """Raise `Mismatch` for a number that would take pydantic long to check."""
    length = len(str(value))
    if length > _DECIMAL_LENGTH_MAX:
        raise Mismatch(f"Expected a `Decimal` of at most {_DECIMAL_LENGTH_MAX} characters")
    exponent_max = _EXPONENT_MAX + length
    # A zero is cheap, and each multiplication lowers its exponent: interest makes it 0E-4052.
    if not value.is_zero() and abs(value.adjusted()) > exponent_max:
        raise Mismatch(f"Expected a `Decimal` with an exponent of at most ±{exponent_max}")


class _Scalar(Converter):
    """Converts a type without items or fields. msgspec checks its `constraints`."""

    def __init__(self, hint: Any, compiler: "Compiler", constraints: Sequence[Any]) -> None:
        super().__init__(_constrained(hint, constraints), compiler)
        self.cls = typing.get_origin(hint) or hint
        self.outline = self.cls
        self.name = "None" if hint is _NONE else self.cls.__name__
        self.needs_trial = bool(constraints)
        self._is_number = hint in (int, float)
        self._compiler = compiler
        if hint in _BUFFERS:
            self.plain = frozenset(_BUFFERS)
        elif hint not in (dt.datetime, dt.time):
            has_bool = self._is_number and self.is_exact
            self.plain = frozenset({self.cls, bool} if has_bool else {self.cls})

    def pack(self, value: Any) -> Any:
        cls = type(value)
        if cls in self.plain or self.cls is msgspec.Raw:
            return value
        if cls is self.cls:
            return _pack_time(value) if self.is_exact else value
        if cls is bool and self._is_number:
            return self.cls(value)
        if cls is int and self.cls is float:
            if float(value) != value:
                raise Mismatch("Expected `float`, got an `int` that a `float` would round")
            return value
        if self.cls in _BASIC and arrays.is_basic_scalar(value):
            return self.pack(value.item())
        raise self._mismatch(value, self.cls)

    def unpack(self, value: Any) -> Any:
        if type(value) is Ext and self.cls is dt.datetime:
            return _call(msgspec.convert, _call(_unpack_time, value), self.hint)
        is_limited = self.cls is Decimal and self._compiler.limits_exponents
        if is_limited:
            _check_decimal_size(value)
        if type(value) is bool and self._is_number and self.needs_trial:
            _call(msgspec.convert, int(value), self.hint)
        return value

    def _wire_type(self) -> Any:
        if not self.is_exact:
            return self.hint
        if self._is_number:
            return self.hint | bool
        return self.hint | Ext if self.cls is dt.datetime else self.hint


def _pack_time(value: dt.datetime | dt.time) -> Any:
    zone = value.tzinfo
    offset = value.utcoffset()
    if zone is None and value.fold and isinstance(value, dt.datetime):
        # Preserve `fold=1`. `datetime.now()` sets it during the hour that repeats when daylight
        # saving time ends.
        return Ext(ZONED_TIME_EXTENSION, f"{value.isoformat()}[{_FOLD}]".encode())
    if zone is None or zone is dt.UTC:
        return value
    if offset is None:
        raise Mismatch(f"the time zone {zone} has no UTC offset for this value: use a `datetime`")
    # Send the value as text to keep its UTC offset. A MessagePack timestamp would arrive in UTC,
    # with a different hour and possibly a different day.
    text = value.isoformat()
    key = getattr(zone, "key", None)
    if isinstance(value, dt.datetime) and key is not None and key in _zones():
        return Ext(ZONED_TIME_EXTENSION, f"{text}[{key}]".encode())
    if offset % dt.timedelta(minutes=1):
        raise Mismatch(f"the UTC offset of {text} has seconds: convert the value to UTC")
    return text


def _unpack_time(value: Ext) -> dt.datetime:
    if value.code != ZONED_TIME_EXTENSION:
        raise Mismatch("Expected `datetime`, got `ext`")
    text, _, key = str(value.data, "utf-8").removesuffix("]").partition("[")
    if key == _FOLD:
        return dt.datetime.fromisoformat(text).replace(fold=1)
    # `ZoneInfo` looks for a file or a package with this name, so pass it only known names.
    if key not in _zones():
        raise Mismatch(f"the receiver does not know the time zone {key[:64]!r}: install tzdata")
    sent = dt.datetime.fromisoformat(text)
    local = sent.replace(tzinfo=sys.modules["zoneinfo"].ZoneInfo(key))
    return local if local.utcoffset() == sent.utcoffset() else local.replace(fold=1)


@functools.cache
def _zones() -> set[str]:
    import zoneinfo  # noqa: PLC0415 - few programs need it

    return zoneinfo.available_timezones() - {"localtime"}


class _Array(Converter):
    """A NumPy array. The receiver checks its elements and its shape in `arrays.decode_array`."""

    name = arrays.ARRAY_NAME

    def __init__(self, hint: Any, compiler: "Compiler") -> None:
        super().__init__(hint, compiler)
        self.outline = typing.get_origin(hint) or hint
        self._type = array_type_of(hint)
        if self._type.constraints:
            # `msgspec.inspect` drops the arguments of `ndarray`, so a description needs a wire type
            # that has them as metadata.
            self.is_native = self.is_exact
        else:
            self.plain = frozenset({self.outline})

    def pack(self, value: Any) -> Any:
        if type(value) is not self.outline:
            raise self._mismatch(value, self.outline)
        try:
            self._type.check(value)
        except ValueError as error:
            raise Mismatch(str(error)) from None
        return value

    def _wire_type(self) -> Any:
        if self.is_exact:
            return self.hint
        return typing.Annotated[self.hint, msgspec.Meta(extra={self.name: self._type})]


class _Literal(Converter):
    def __init__(self, hint: Any, compiler: "Compiler") -> None:
        super().__init__(hint, compiler)
        self.outline = hint
        self._values = [(type(each), each) for each in typing.get_args(hint)]
        self.name = f"Literal[{', '.join(sorted(map(repr, typing.get_args(hint))))}]"

    def pack(self, value: Any) -> Any:
        if (type(value), value) in self._values:
            return value
        if type(value) in (int, str):
            raise Mismatch(f"Expected `{self.name}`, got {value!r:.80}")
        raise self._mismatch(value)

    def are_plain(self, values: Collection[Any]) -> bool:
        return all(map(self._values.__contains__, zip(map(type, values), values, strict=True)))


class _Name(enum.Enum):
    """The outline of a stored enum. With `str`, a union with a `Literal` would get no tags."""

    ANY = "any"


class _Enum(Converter):
    """A stored enum member, as its name."""

    is_native = False
    outline = _Name

    def __init__(self, cls: Any, compiler: "Compiler") -> None:
        super().__init__(cls, compiler)
        self.name = cls.__name__
        self._members = dict(cls.__members__)  # It includes the aliases.

    def pack(self, value: Any) -> Any:
        if type(value) is not self.hint:
            raise self._mismatch(value)
        name = value._name_
        if self._members.get(name) is not value:
            raise Mismatch(f"{value!r} has no name in `{self.name}`, so it cannot be stored")
        if name.startswith(_KEEP_MEMBER):
            raise Mismatch(f"the name {name!r} in `{self.name}` cannot be stored: rename it")
        return name

    def unpack(self, value: Any) -> Any:
        name = value.removeprefix(_KEEP_MEMBER)
        if name not in self._members:
            raise Mismatch(
                f"`{self.name}` has no member {name!r:.80}: keep the name, if only as an alias"
            )
        return self._members[name]

    def _wire_type(self) -> Any:
        return str


class _Flag(Converter):
    """A stored flag: the names of its members, joined by "|", and any further bits as a number."""

    is_native = False
    outline = _Name

    def __init__(self, cls: Any, compiler: "Compiler") -> None:
        super().__init__(cls, compiler)
        self.name = cls.__name__
        self._enum = _Enum(cls, compiler)
        names = {each.value: each._name_ for each in cls.__members__.values()}
        # Omit a member that only combines others: a name such as ALL may get further members.
        self._members = sorted(
            (name, bits)
            for bits, name in names.items()
            if bits != _combined(part for part in names if part != bits and part & bits == part)
        )
        # A negative member, such as `ALL = -1`, gives no meaning to any particular bit.
        self._named_bits = _combined(bits for bits in names if bits > 0)

    def pack(self, value: Any) -> Any:
        if type(value) is not self.hint:
            raise self._mismatch(value)
        names = []
        whole = value.value
        unnamed = whole
        for name, bits in self._members:
            if whole & bits == bits:
                if not name or name.isdecimal() or "|" in name:
                    raise Mismatch(
                        f"the name {name!r} in `{self.name}` cannot be stored: rename it"
                    )
                names.append(self._enum.pack(self.hint[name]))
                unnamed &= ~bits
        if unnamed < 0 or unnamed & self._named_bits:
            raise Mismatch(
                f"{value!r} has only a part of a member, so it cannot be stored: give each of its"
                f" bits a name in `{self.name}`"
            )
        return "|".join([*names, str(unnamed)] if unnamed else names)

    def unpack(self, value: Any) -> Any:
        bits = 0
        for name in filter(None, value.removeprefix(_KEEP_MEMBER).split("|")):
            if not name.isdecimal():
                bits |= self._enum.unpack(name).value
            elif int(name) & self._named_bits:
                raise Mismatch(f"a member of `{self.name}` now uses the unnamed bits {name}")
            else:
                bits |= int(name)
        return _call(self.hint, bits)

    def _wire_type(self) -> Any:
        return str


def _combined(bits: Iterable[int]) -> int:
    return functools.reduce(or_, bits, 0)


class _ModelEnum(Converter):
    """An enum in a model with `use_enum_values`, or a `Literal` of the members of one enum.

    It is encoded and described as the plain enum. So a field may change between these forms, and a
    client that has only a description, such as the gateway, stores names too.
    """

    is_native = False

    def __init__(self, hint: Any, compiler: "Compiler", members: Converter) -> None:
        super().__init__(hint, compiler)
        self.name = members.name
        self.outline = members.outline
        self.parts = [members]
        self._choices = typing.get_args(hint)
        # Validation replaces a member by its value, and a strict model accepts only members. A
        # state is not validated.
        self._restores_values = compiler.uses_enum_values and compiler.is_state

    def pack(self, value: Any) -> Any:
        members = self.parts[0]
        is_member = isinstance(value, enum.Enum)
        if not is_member:
            value = _call(members.hint, value)
        packed = members.pack(value)
        self._check_choice(value)
        # A default or an assigned value stays a member, because pydantic does not validate it.
        return _KEEP_MEMBER + packed if is_member and self._restores_values else packed

    def unpack(self, value: Any) -> Any:
        member = self.parts[0].unpack(value)
        self._check_choice(member)
        if self._restores_values and not value.startswith(_KEEP_MEMBER):
            return member.value
        return member

    def _check_choice(self, member: Any) -> None:
        if self._choices and member not in self._choices:
            raise Mismatch(f"Expected one of {list(self._choices)}, got {member!r}")

    def _wire_type(self) -> Any:
        return self.parts[0].wire_type()


class _MixedLiteral(Converter):
    """A stored `Literal` in a model, with members of an enum and other choices.

    It has no tags, so that it can gain and lose choices. A member is stored as its name, and any
    other choice as itself.
    """

    name = "Literal"
    is_native = False
    outline = Any

    def __init__(self, hint: Any, compiler: "Compiler") -> None:
        super().__init__(hint, compiler)
        choices = typing.get_args(hint)
        members = [each for each in choices if isinstance(each, enum.Enum)]
        self.parts = [compiler.compile(typing.Literal[each]) for each in members]
        self._others = [(type(each), each) for each in choices if not isinstance(each, enum.Enum)]
        # A description calls this type `Any`, so a client without the class sends values in mail.
        self._by_value = {
            each.value: each for each in members if compiler.has_limits and type(each.value) is str
        }
        for choice in choices:
            stored = self.pack(choice)
            if len(self._meanings(stored)) > 1:
                raise UnsupportedType(
                    f"two choices of {hint} would be stored as {stored!r}: rename a member"
                )

    def pack(self, value: Any) -> Any:
        if (type(value), value) in self._others:
            return value
        for part in self.parts:
            with contextlib.suppress(Mismatch):
                return part.pack(value)
        raise self._mismatch(value)

    def unpack(self, value: Any) -> Any:
        if meanings := self._meanings(value):
            return meanings[0]
        if type(value) is str and value in self._by_value:
            return self._by_value[value]
        raise Mismatch(f"{value!r:.80} is not the name of a choice of {self.hint}")

    def _meanings(self, stored: Any) -> list[Any]:
        found = [stored] if (type(stored), stored) in self._others else []
        if type(stored) is str:
            for part in self.parts:
                with contextlib.suppress(Mismatch):
                    found.append(part.unpack(stored))
        return found

    def _wire_type(self) -> Any:
        return Any


class _Items(Converter):
    """A list, a set, or a tuple of any length."""

    outline = list

    def __init__(self, hint: Any, compiler: "Compiler", constraints: Sequence[Any]) -> None:
        super().__init__(_constrained(hint, constraints), compiler)
        self._declared = typing.get_origin(hint) or hint
        self._cls = _COLLECTIONS[self._declared]
        self.is_set = self._cls in (set, frozenset)
        self.is_list = self._cls is list
        self._takes_views = self.is_list and not compiler.is_state
        self._item = compiler.compile((*typing.get_args(hint), Any)[0])
        self._constraints = constraints
        self.name = self._declared.__name__
        self.parts = [self._item]
        self.needs_trial = bool(constraints)

    def pack(self, value: Any) -> Any:
        if self.is_list and type(value) is list and self._item.plain.issuperset(map(type, value)):
            return value  # a shortcut for the most common case, such as `list[int]`
        is_set = isinstance(value, (set, frozenset))
        if type(value) is not self._cls:
            is_allowed = self._declared is not self._cls and isinstance(value, self._declared)
            is_allowed |= self._takes_views and isinstance(value, _VIEWS)
            if not is_allowed or isinstance(value, (str, bytes, abc.Mapping)):
                raise self._mismatch(value, self._cls)
            value = tuple(value)
        # For a single record, a check field by field takes three times as long as `pack`.
        if len(value) == 1 or not self._item.are_plain(value):
            value = _convert_items(repeat(self._item.pack), value)
        # Sort sets. Their iteration order differs between processes, but replicas must store the
        # same bytes.
        return tuple(sorted(value, key=encode)) if is_set else value

    def unpack(self, value: Any) -> Any:
        return _call(self._cls, _convert_items(repeat(self._item.unpack), value))

    def are_plain(self, values: Collection[Any]) -> bool:
        return (
            self._cls in (list, tuple)
            and {self._cls}.issuperset(map(type, values))
            and self._item.are_plain(list(chain.from_iterable(values)))
        )

    def _wire_type(self) -> Any:
        item = self._item.wire_type()
        # Decode sets and tuples as tuples. Unlike a list, a tuple can be a dictionary key; unlike a
        # set, it accepts unhashable items.
        if self._cls is list:
            return _constrained(types.GenericAlias(list, (item,)), self._constraints)
        return _constrained(types.GenericAlias(tuple, (item, ...)), self._constraints)


class _Tuple(Converter):
    """A tuple with a type for each position, such as the arguments of a call."""

    name = "tuple"
    outline = list

    def __init__(self, hint: Any, compiler: "Compiler") -> None:
        super().__init__(hint, compiler)
        self.parts = [compiler.compile(each) for each in typing.get_args(hint)]
        self._plain = [part.plain for part in self.parts]
        self._packs = [part.pack for part in self.parts]

    def pack(self, value: Any) -> Any:
        if type(value) is not tuple:
            raise self._mismatch(value, tuple)
        plain = self._plain
        if len(value) != len(plain):
            raise Mismatch(f"Expected `tuple` of length {len(plain)}, got {len(value)}")
        index = 0
        for item in value:
            if type(item) not in plain[index]:
                try:
                    packed = self._packs[index](item)
                except Mismatch as error:
                    error.inside(f"[{index}]")
                    raise
                if packed is not item:
                    value = (*value[:index], packed, *value[index + 1 :])
            index += 1  # noqa: SIM113 - every call runs this loop, and `enumerate` is slower
        return value

    def unpack(self, value: Any) -> Any:
        return _convert_items([part.unpack for part in self.parts], value)

    def are_plain(self, values: Collection[Any]) -> bool:
        if set(map(type, values)) != {tuple} or set(map(len, values)) != {len(self.parts)}:
            return False
        columns = zip(*values, strict=True)
        return all(part.are_plain(next(columns)) for part in self.parts)

    def _wire_type(self) -> Any:
        return types.GenericAlias(tuple, tuple(part.wire_type() for part in self.parts))


def _convert_items(functions: Iterable[Callable[[Any], Any]], items: Any) -> tuple[Any, ...]:
    converted: list[Any] = []
    try:
        for convert, item in zip(functions, items):  # noqa: B905 - `functions` may be endless
            converted.append(convert(item))
    except Mismatch as error:
        error.inside(f"[{len(converted)}]")
        raise
    return tuple(converted)


class _Dict(Converter):
    name = "dict"
    outline = dict

    def __init__(self, hint: Any, compiler: "Compiler", constraints: Sequence[Any]) -> None:
        super().__init__(_constrained(hint, constraints), compiler)
        self._is_abstract = (typing.get_origin(hint) or hint) is not dict
        self._subclasses = () if compiler.is_state else containers.DICT_KINDS
        self.parts = [compiler.compile(each) for each in typing.get_args(hint) or (Any, Any)]
        self._constraints = constraints
        self.needs_trial = bool(constraints)

    def pack(self, value: Any) -> Any:
        if type(value) is not dict:
            is_allowed = self._is_abstract and isinstance(value, abc.Mapping)
            if not is_allowed and type(value) not in self._subclasses:
                raise self._mismatch(value, dict)
            value = dict(value)
        keys, items = self.parts
        if keys.are_plain(value) and items.are_plain(value.values()):
            return value
        return _convert_dict(keys.pack, items.pack, value)

    def unpack(self, value: Any) -> Any:
        keys, items = self.parts
        return _convert_dict(keys.unpack, items.unpack, value)

    def _wire_type(self) -> Any:
        parts = tuple(part.wire_type() for part in self.parts)
        return _constrained(types.GenericAlias(dict, parts), self._constraints)


def _convert_dict(
    convert_key: Callable[[Any], Any],
    convert_item: Callable[[Any], Any],
    value: dict[Any, Any],
) -> dict[Any, Any]:
    converted = {}
    for key, item in value.items():
        try:
            new_key = convert_key(key)
            new_item = convert_item(item)
        except Mismatch as error:
            error.inside(f"[{key!r:.80}]" if type(key) in _BASIC else "[...]")
            raise
        if type(new_key) is Ext and type(key) is dt.datetime:
            new_key = key.isoformat()  # msgspec cannot decode an extension as a key.
        try:
            converted[new_key] = new_item
        except TypeError as error:
            text = f"this `{type(key).__name__}` cannot be a key: send a list of pairs instead"
            raise Mismatch(text) from error
    return converted


class StandardContainer(Converter):
    """A `Counter`, `OrderedDict`, `deque` or `defaultdict`. Its only part is a list or a dict."""

    is_native = False

    def __init__(self, hint: Any, compiler: "Compiler", constraints: Sequence[Any]) -> None:
        super().__init__(hint, compiler)
        self.cls = typing.get_origin(hint) or hint
        self.name = self.cls.__name__
        self.outline = Any if self.cls in (deque, defaultdict) else dict
        arguments = typing.get_args(hint)
        if self.cls is Counter and arguments:
            arguments = (arguments[0], int)
        base = list if self.cls is deque else dict
        items = types.GenericAlias(base, arguments) if arguments else base
        self.parts = [compiler.compile(items, constraints)]
        # JSON has no factory. In a model, pydantic derives one from the annotation.
        lacks_factory = self.cls is defaultdict and compiler.is_validated and not self.is_exact
        self._model_codec = model_field_codec(hint) if lacks_factory else None

    def pack(self, value: Any) -> Any:
        """See `Converter`."""
        if type(value) is not self.cls:
            raise self._mismatch(value, self.cls)
        items = self.parts[0].pack(containers.items_of(value))
        setting = _call(containers.setting_of, value) if self.is_exact else None
        return containers.wrap(self.cls, items, setting)

    def unpack(self, value: Any) -> Any:
        """See `Converter`."""
        items, setting = _call(containers.unwrap, self.cls, value)
        container = _call(containers.build, self.cls, _call(self.parts[0].unpack, items), setting)
        if self._model_codec is not None:
            container.default_factory = _call(self._model_codec.decode, {}).default_factory
        return container

    def _wire_type(self) -> Any:
        items = self.parts[0].wire_type()
        if not self.is_exact:
            return typing.Annotated[items, msgspec.Meta(extra={containers.NAME_KEY: self.name})]
        if self.cls is deque:
            return items | types.GenericAlias(dict, (str, items | int))
        return items | types.GenericAlias(tuple, (items, str)) if self.cls is defaultdict else items


class _Record(Converter):
    """A class with fields. Its wire type is a generated Struct with the same name and encoding."""

    def __init__(self, hint: Any, compiler: "Compiler", layout: Layout) -> None:
        super().__init__(hint, compiler)
        self.name = class_name(hint)
        self._layout = layout
        # The wire Struct omits no defaults. The class that reads stored data may have other ones.
        config = getattr(layout.cls, "__struct_config__", None)
        would_omit = compiler.is_stored and config is not None and config.omit_defaults
        self.is_native = layout.is_native and not compiler.is_strict and not would_omit
        self.needs_trial = layout.runs_user_code
        self._names = frozenset(field.name for field in layout.fields)
        options = dict(layout.options) | (
            {"forbid_unknown_fields": True} if compiler.is_strict else {}
        )
        self.outline = msgspec.defstruct(self.name, [], **options)
        # Replace field names that a Struct cannot have: a TypedDict key can be any string.
        self._slots = [
            field.name if field.name.isidentifier() and field.name[:2] != "__" else f"field_{index}"
            for index, field in enumerate(layout.fields)
        ]
        slots = list(zip(self._slots, layout.fields, strict=True))
        options.setdefault("rename", {slot: field.name for slot, field in slots})
        self._struct = _make_struct(
            self.name,
            [(slot, Any) if field.is_required else (slot, Any, UNSET) for slot, field in slots],
            {STAND_IN: layout, "__doc__": (typing.get_origin(hint) or hint).__doc__},
            **options,
        )
        self._struct = compiler.adapt(self._struct, layout)
        self._has_wire_types = False
        # Whether `pack` must reject attributes that are not fields. Classes with code such as
        # `__post_init__` are exempt, because that code may recreate the attributes at the receiver.
        # For such classes, the sender decodes the value once and compares the attributes.
        self._has_dict = bool(layout.cls.__dictoffset__) and not layout.runs_user_code
        self._may_lack_fields = bool(layout.cls.__dictoffset__) and is_dataclass(layout.cls)
        # Register this converter before compiling the fields, which may refer to their own class.
        compiler.records[hint] = self
        self.parts = [compiler.compile_field(hint, f.name, f.hint) for f in layout.fields]
        self._fields = [
            (field.name, part.plain, part.pack, field.is_required)
            for field, part in zip(layout.fields, self.parts, strict=True)
        ]

    def pack(self, value: Any) -> Any:
        layout = self._layout
        if type(value) is not layout.cls:
            raise self._mismatch(value, layout.cls)
        if layout.cls is dict:
            self._refuse_undeclared(value)
        elif self._has_dict and not self._names.issuperset(value.__dict__):
            self._refuse_undeclared(attributes_of(value))
        if self._may_lack_fields and len(value.__dict__) < len(self._names):
            self._complete(value)
        read = layout.read
        converted = {}
        for name, plain, pack, is_required in self._fields:
            item = read(value, name, UNSET)
            if item is UNSET:
                if is_required:
                    raise Mismatch(f"Object missing required field `{name}`")
            elif type(item) not in plain:
                try:
                    packed = pack(item)
                except Mismatch as error:
                    error.inside(f".{name}")
                    raise
                if packed is not item:
                    converted[name] = packed
        return value if self.is_native and not converted else self._as_struct(value, converted)

    def _complete(self, value: Any) -> None:
        """Copy defaults from the class to a dataclass that was decoded without these fields.

        msgspec would leave them out again, and a receiver with other defaults would get others.
        """
        for name in self._names.difference(value.__dict__):
            if hasattr(value, name):
                value.__dict__[name] = getattr(value, name)

    def _as_struct(self, value: Any, converted: dict[str, Any]) -> Any:
        """Return the wire Struct of a record, with the `converted` values in place of its own."""
        read = self._layout.read
        items = {
            slot: converted[name] if name in converted else read(value, name, UNSET)
            for slot, (name, _, _, _) in zip(self._slots, self._fields, strict=True)
        }
        return self._struct(**items)

    def _refuse_undeclared(self, names: Iterable[str]) -> None:
        for name in names:
            if name not in self._names:
                raise Mismatch(f"`{name}` would be lost: declare it as a field of `{self.name}`")

    def unpack(self, value: Any) -> Any:
        if type(value) is not self._struct:
            return value  # msgspec has already decoded the value as the user's class.
        values = {}
        for slot, field, part in zip(self._slots, self._layout.fields, self.parts, strict=True):
            if (item := getattr(value, slot)) is not UNSET:
                try:
                    values[field.name] = part.unpack(item)
                except Mismatch as error:
                    error.inside(f".{field.name}")
                    raise
        return _call(self._layout.create, values)

    @functools.cached_property
    def _has_columns(self) -> bool:
        # `are_plain` checks many records at once, field by field. Exclude recursive classes: for a
        # cyclic value, that check would exhaust the memory.
        return self.is_native and self._layout.cls is not dict and self not in reachable(self.parts)

    def are_plain(self, values: Collection[Any]) -> bool:
        if not self._has_columns or not {self._layout.cls}.issuperset(map(type, values)):
            return False
        if not values:
            return True
        if self._has_dict and not all(map(self._names.issuperset, map(vars, values))):
            return False
        if self._may_lack_fields and {*map(len, map(vars, values))} != {len(self._names)}:
            for value in values:
                self._complete(value)
        try:
            return all(
                part.are_plain(list(map(attrgetter(field.name), values)))
                for field, part in zip(self._layout.fields, self.parts, strict=True)
            )
        except AttributeError:
            return False  # `pack` names the missing field.

    def _wire_type(self) -> Any:
        if not self._has_wire_types:
            self._has_wire_types = True
            wire_types = [part.wire_type() for part in self.parts]
            self._struct.__annotations__.update(zip(self._slots, wire_types, strict=True))
        return self._struct


def _make_struct(name: str, fields: list[Any], namespace: dict[str, Any], **options: Any) -> Any:
    # `eq=False` makes instances hashable by identity, so that they can be dictionary keys.
    return msgspec.defstruct(name, fields, namespace=namespace, kw_only=True, eq=False, **options)


class _Union(Converter):
    """A union. If the encodings of its members are ambiguous, each value is sent with a tag."""

    outline = Any

    def __init__(self, hint: Any, compiler: "Compiler", limits: Limits) -> None:
        super().__init__(hint, compiler)
        members = [compiler.compile(each, limits=limits) for each in typing.get_args(hint)]
        self._members: list[Converter] = []
        for member in members:
            self._members += member._members if isinstance(member, _Union) else [member]  # noqa: SLF001
        # Sort the members, so that `A | B` and `B | A` have the same tags. Members with a custom
        # codec come last, because they also accept subclasses.
        self._members.sort(key=lambda each: (isinstance(each, _Custom), each.name, str(each.hint)))
        self.parts = self._members
        self.name = " | ".join(member.name for member in members)
        if _are_ambiguous(self._members):
            names = [member.name for member in self._members]
            self.parts = [
                each
                if each.hint in _ABSENT
                else _Tagged(each, compiler, names[:n].count(each.name))
                for n, each in enumerate(self._members)
            ]
        self.plain = frozenset().union(*(part.plain for part in self.parts))
        self._present = [part for part in self.parts if part.hint not in _ABSENT]
        # For each class of value, the union members to try, in order. The exact class comes first,
        # because an `int` would also match `float`.
        self._candidates = {
            member.hint: [part, *(other for other in self._present if other is not part)]
            for member, part in zip(self._members, self.parts, strict=True)
            if isinstance(member.hint, type)
        }
        self._by_wire_class: dict[Any, Converter] = {}

    def pack(self, value: Any) -> Any:
        if type(value) in self.plain:
            return value
        detailed = None
        for part in self._candidates.get(type(value), self._present):
            try:
                return part.pack(value)
            except Mismatch as error:
                if str(error) != str(part._mismatch(value)):  # noqa: SLF001 - of the base class
                    detailed = detailed or error
        raise detailed or self._mismatch(value)

    def unpack(self, value: Any) -> Any:
        part = self._by_wire_class.get(type(value)) or self._by_wire_class.get(Any)
        is_none = value is None and _NONE in self.plain
        return value if part is None or is_none else part.unpack(value)

    def are_plain(self, values: Collection[Any]) -> bool:
        if super().are_plain(values):
            return True
        others = [value for value in values if type(value) not in self.plain]
        return any(part.are_plain(others) for part in self.parts)

    def _wire_type(self) -> Any:
        wire_types = tuple(part.wire_type() for part in self.parts)
        for part, wire_type in zip(self.parts, wire_types, strict=True):
            self._by_wire_class |= dict.fromkeys(_classes_of(wire_type), part)
        self._by_wire_class |= {p.hint: p for p in self.parts if p.hint in (bool, Ext)}
        if len(self._present) == 1:
            self._by_wire_class[Any] = self._present[0]
        return Any if Any in wire_types else typing.Union[wire_types]  # noqa: UP007 - of any length


def _classes_of(hint: Any) -> list[Any]:
    origin = typing.get_origin(hint)
    arguments = typing.get_args(hint)
    if origin in _UNIONS:
        return [cls for member in arguments for cls in _classes_of(member)]
    return _classes_of(arguments[0]) if origin is typing.Annotated else [origin or hint]


def _are_ambiguous(members: Sequence[Converter]) -> bool:
    others = [each for each in members if each.hint not in _ABSENT]
    outlines = tuple(each.outline for each in others)
    if len(outlines) < 2:
        return False
    if Any in outlines or len(set(outlines)) < len(outlines):
        return True
    try:
        msgspec.msgpack.Decoder(typing.Union[outlines])  # noqa: UP007 - of any length
    except TypeError:
        return True
    return False


class _Tagged(Converter):
    """A member of an ambiguous union: `{"type": name, "value": value}`."""

    is_native = False

    def __init__(self, member: Converter, compiler: "Compiler", same_name_count: int) -> None:
        super().__init__(member.hint, compiler)
        self.name = member.name
        self.parts = [member]
        tag = f"{member.name}{same_name_count + 1}" if same_name_count else member.name
        name = f"Tagged_{''.join(filter(str.isalnum, tag))}"
        struct = _make_struct(name, [("value", Any)], {}, tag=tag)
        # A JSON schema tells classes of the same name apart by their qualified names.
        struct.__qualname__ = f"{name}_{len(compiler.tagged_structs)}"
        self._struct = compiler.tagged_structs.setdefault((tag, str(member.hint)), struct)

    def pack(self, value: Any) -> Any:
        return self._struct(value=self.parts[0].pack(value))

    def unpack(self, value: Any) -> Any:
        return self.parts[0].unpack(value.value)

    def _wire_type(self) -> Any:
        self._struct.__annotations__["value"] = self.parts[0].wire_type()
        return self._struct


class _Custom(Converter):
    """Converts instances of a class by calling its custom codec."""

    is_native = False
    outline = Any

    def __init__(self, hint: Any, compiler: "Compiler", codec: CustomCodec) -> None:
        super().__init__(hint, compiler)
        self.name = getattr(hint, "__name__", str(hint))
        self._codec = codec
        self.parts = [compiler.compile(codec.encoded_type())]

    def pack(self, value: Any) -> Any:
        codec = self._codec
        if not isinstance(value, codec.cls):
            raise self._mismatch(value)
        encoded = _call(codec.encode, value)
        # Accept an instance of a subclass only if decoding restores that subclass, as the codec of
        # `Path` does for `PosixPath`. Skip this check for pydantic field codecs (`cls` is
        # `object`), because the sender decodes and compares the whole model.
        is_subclass = codec.cls not in (type(value), object)
        if is_subclass and type(_call(codec.decode, encoded)) is not type(value):
            raise self._mismatch(value, codec.cls)
        try:
            return self.parts[0].pack(encoded)
        except Mismatch as error:
            raise Mismatch(f"the codec of `{self.name}` has an invalid result ({error})") from error

    def unpack(self, value: Any) -> Any:
        return _call(self._codec.decode, self.parts[0].unpack(value))

    def _wire_type(self) -> Any:
        return self.parts[0].wire_type()


def _call(function: Callable[..., Any], *arguments: Any) -> Any:
    """Call user code.

    Any exception except `MemoryError` is converted to a `Mismatch`, so that the error message can
    say where the invalid value is.
    """
    try:
        return function(*arguments)
    except (Mismatch, MemoryError):
        raise
    except Exception as error:
        raise Mismatch(f"{type(error).__name__}: {error}") from error


_CONTAINERS_BY_NAME: Final[dict[str, type]] = {c.__name__: c for c in (tuple, set, frozenset)}
_CONTAINER_PREFIX: Final = "collections."
"""Precedes the name of a standard container, because a user's class may be named `Counter` too."""
_NUMPY_SCALAR: Final = "numpy"
_STANDARD: Final = (*_TEXTUAL, bytearray, memoryview, *STANDARD_CODECS)

_StandardName: Final[Any] = enum.Enum(  # type: ignore[misc] # the members are computed
    "_StandardName",
    {cls.__name__: Ext(TYPE_EXTENSION, cls.__name__.encode()) for cls in (*_STANDARD, tuple)},
)
"""The extensions that name standard types. msgspec encodes a member as its `Ext`, but unlike an
`Ext`, a member is hashable. So the pair of a name and a value can be a dictionary key."""

_STANDARD_NAMES: Final = {each.value.data: each for each in _StandardName}


def _extension(code: int, data: bytes | memoryview) -> Any:
    """Return an `Ext`, or the member of `_StandardName` that stands for it."""
    member = _STANDARD_NAMES.get(bytes(data)) if code == TYPE_EXTENSION else None
    return member or Ext(code, data)


class Untyped(Converter):
    """Converts values annotated as `Any`. Types that MessagePack lacks are sent with a name.

    The receiver accepts only the names of some standard types, of classes with a codec, and of the
    compiler's `known` classes. The two ends of a call may have different versions of a known class,
    and no adapter converts it here. So it has the form of stored data, with the names of its
    members and fields.
    """

    name = "Any"
    outline = Any
    plain = _BASIC

    def __init__(self, compiler: "Compiler") -> None:
        super().__init__(Any, compiler)
        self._compiler = compiler

    @functools.cached_property
    def _known(self) -> Collection[type]:
        return dict.fromkeys((*_STANDARD, *self._compiler.known))

    def pack(self, value: Any) -> Any:
        """See `Converter`."""
        cls = type(value)
        if cls in _BASIC or cls is msgspec.Raw or (cls is dt.datetime and value.tzinfo is dt.UTC):
            return value
        if cls is list:
            return value if self.are_plain(value) else _convert_items(repeat(self.pack), value)
        if cls is dict:
            if self.are_plain(value) and self.are_plain(value.values()):
                return value
            return _convert_dict(self._pack_key, self.pack, value)
        if cls in (tuple, set, frozenset):
            items = _convert_items(repeat(self.pack), value)
            return self._named(cls.__name__, items if cls is tuple else sorted(items, key=encode))
        if arrays.is_array_type(cls):
            return value if self.is_exact else value.tolist()
        if arrays.is_scalar(value):
            array = sys.modules["numpy"].asarray(value)
            return self._named(_NUMPY_SCALAR, array if self.is_exact else value.item())
        if containers.is_container(cls):
            form = _call(containers.form_of if self.is_exact else containers.items_of, value)
            return self._named(_CONTAINER_PREFIX + cls.__name__, self.pack(form))
        if isinstance(value, _VIEWS) and not self._compiler.is_state:
            return self.pack(list(value))
        return self._pack_instance(value)

    def _pack_instance(self, value: Any) -> Any:
        cls = type(value)
        if cls not in self._known:
            if (codec := codec_of(cls)) is not None:
                cls = codec.cls
            elif self.is_exact:
                raise Mismatch(
                    f"`Any` cannot restore a value of type `{cls.__name__}`, and a missing"
                    f" annotation means `Any`: {self._advice(value)}"
                )
            elif not is_model(cls):
                return value  # JSON carries no type names, so pass the value on unchanged.
        if self._class_named(cls.__name__) not in (cls, None):
            raise Mismatch(f"two classes are named `{cls.__name__}`: name one in the annotation")
        return self._named(cls.__name__, self._compile(cls)[0].pack(value))

    def _advice(self, value: object) -> str:
        name = type(value).__name__
        if any(each.__name__ == name for each in self._known):
            return f"the interface has another class of this name. {_SAME_NAME}"
        if inspect.isroutine(value) or isinstance(value, functools.partial):
            return "to pass a function, use an annotation such as `Callable[[int], None]`"
        if hasattr(type(value), STUB_SLOT):
            return "a stub is not a value: send its data, or its address for liferaft.connect"
        # A stream that is dropped unread may never run. Only a generator's caller expects that.
        if inspect.isgenerator(value) or inspect.isasyncgen(value):
            return "convert the value to a list, or annotate it as `Iterator` for a stream"
        if hasattr(type(value), "readable"):
            return "read the file, and send its bytes or text"
        if isinstance(value, abc.Iterator | abc.AsyncIterator | abc.MappingView):
            return _COUNT_ADVICE if type(value) is count else "convert the value to a list"
        return self._advice_for_class(type(value))

    def _advice_for_class(self, cls: type) -> str:
        if issubclass(cls, enum.Enum) or is_record(cls):
            advice = "name the type in the annotation"
            if_served = (
                "For a served class that you cannot change, annotate the method in a Protocol, and"
                " pass that to serve and connect"
            )
        elif _is_standard(cls) or any("__eq__" in vars(each) for each in cls.__mro__[:-1]):
            return replacement_advice(cls)  # Such a class cannot be a reference.
        else:
            advice = replacement_advice(cls)
            if_served = (
                "These send a copy. For a reference to the object, annotate the served method with"
                f' "{cls.__name__}", and annotate the results of the methods of that plain class'
            )
        return advice if self._compiler.is_stored else f"{advice}. {if_served}"

    def _pack_key(self, key: Any) -> Any:
        # A tuple that is a dictionary key needs no type name, because msgspec decodes such keys as
        # tuples anyway.
        return tuple(map(self._pack_key, key)) if type(key) is tuple else self.pack(key)

    def _named(self, name: str, packed: Any) -> Any:
        return (_extension(TYPE_EXTENSION, name.encode()), packed) if self.is_exact else packed

    def unpack(self, value: Any) -> Any:
        """See `Converter`."""
        cls = type(value)
        if cls is _StandardName:
            return self.unpack(value.value)
        if cls is Ext and value.code == arrays.EXTENSION:
            array = _call(arrays.read_array, value)
            return array.copy() if self._compiler.is_state else array  # A view is read-only.
        if cls is Ext and value.code == ZONED_TIME_EXTENSION:  # The sender has annotated it.
            return _call(_unpack_time, value)
        if cls is Ext and value.code == TYPE_EXTENSION:
            # An annotation such as `list[Any]` has taken the pair of a name and a value for a list.
            name = str(value.data[:80], "utf-8", "replace")
            raise Mismatch(f"Expected the annotated type, got `{name}`")
        if cls is dict:
            return _convert_dict(self.unpack, self.unpack, value)
        if cls not in (list, tuple) or self.are_plain(value):
            return value
        if len(value) == 2 and type(value[0]) is _StandardName:
            return _call(self._unpack_named, value[0].name, value[1])
        if len(value) == 2 and type(value[0]) is Ext and value[0].code == TYPE_EXTENSION:
            return _call(self._unpack_named, str(value[0].data, "utf-8", "replace"), value[1])
        return cls(_convert_items(repeat(self.unpack), value))

    def _unpack_named(self, name: str, packed: Any) -> Any:
        if name in _CONTAINERS_BY_NAME:
            items = self.unpack(packed)
            # Other iterables, such as a `range` from a codec, can have far more items than bytes.
            if type(items) not in (list, tuple):
                raise Mismatch(f"Expected the items of a `{name}`, got `{type(items).__name__}`")
            return _CONTAINERS_BY_NAME[name](items)
        if name.startswith(_CONTAINER_PREFIX):
            container = containers.BY_NAME[name.removeprefix(_CONTAINER_PREFIX)[:80]]
            return containers.build(container, *containers.unwrap(container, self.unpack(packed)))
        if name == _NUMPY_SCALAR:
            return arrays.read_array(packed)[()]
        cls = self._class_named(name)
        if cls is None:
            raise Mismatch(
                f"the receiver does not know the type `{name[:80]}`: name it in the annotation, or"
                " call liferaft.codec there"
            )
        converter, decode = self._compile(cls)
        return converter.unpack(decode(encode(packed)))

    def _class_named(self, name: str) -> type | None:
        """Return the class with this name, None if it is unknown, or `object` if ambiguous."""
        # A class that was defined again replaces its earlier definition.
        found = {str(cls): cls for cls in (*CODECS, *self._known) if cls.__name__ == name}
        return object if len(found) > 1 else next(iter(found.values()), None)

    def _compile(self, cls: type) -> tuple[Converter, Callable[[bytes], Any]]:
        outer = self._compiler
        key = cls, outer.is_stored, outer.limits_exponents
        if key not in outer.named:
            is_by_name = self.is_exact and cls in self._known and cls not in _STANDARD
            compiler = Compiler(
                is_exact=self.is_exact,
                is_strict=is_by_name and not outer.may_drop,
                has_limits=outer.has_limits,
                is_stored=outer.is_stored or is_by_name,
                known=outer.known,
                may_drop=outer.may_drop,
            )
            compiler.limits_exponents = outer.limits_exponents
            # Otherwise each new path through fields of the type `Any` would compile a class again.
            compiler.named = outer.named
            converter = _call(compiler.compile, cls)
            outer.named[key] = converter, make_decoder(converter.wire_type()).decode
        return outer.named[key]


class Opaque:
    """Base of classes that stay unchanged in a wire type, such as the markers of references."""


class Compiler:
    """Builds the converters for annotations.

    `is_exact` selects the exact wire types (MessagePack) or the public ones (JSON and signatures).
    Instances of the `known` classes may be sent where the annotation is `Any`; `known` is read when
    the first value needs it. Such an instance may have unknown fields only with `may_drop`.

    With `is_strict`, the wire types refuse unknown fields. `adapt` may replace the wire type of
    each record by a subclass.

    With `has_limits`, the limits of pydantic and annotated-types are checked (`constraints`), and
    the validators of models run. A state is compiled without them: nothing stops a command from
    exceeding a limit, a valid date can become invalid, and the state must stay readable.

    With `is_stored`, enum members and the fields of named tuples are encoded by name. The two ends
    of a call compare their classes, but stored data does not know the class that will read it.
    """

    def __init__(
        self,
        *,
        is_exact: bool,
        is_strict: bool = False,
        has_limits: bool = True,
        is_stored: bool = False,
        known: Iterable[type] = (),
        may_drop: bool = True,
        adapt: Callable[[Any, Layout], Any] = lambda struct, _: struct,
    ) -> None:
        self.adapt = adapt
        self.is_strict = is_strict
        self.is_exact = is_exact
        self.has_limits = has_limits
        self.is_stored = is_stored
        self.is_state = is_stored and not has_limits
        """Whether the values are a state, in which a container has exactly its declared type."""
        self._is_translating = has_limits
        self.known = known
        self.may_drop = may_drop
        self.records: dict[Any, Converter] = {}
        self.tagged_structs: dict[tuple[str, str], Any] = {}
        self.named: dict[tuple[type, bool, bool], tuple[Converter, Callable[[bytes], Any]]] = {}
        """The converters and decoders for values under `Any`, by class and settings."""
        self.limits_exponents = False
        """Whether pydantic validates any part of the value. `_EXPONENT_MAX` then applies to all
        parts, because a record has one converter for its uses inside and outside of a model."""
        self._model: Any = None
        self._aliases: list[Any] = []

    @property
    def is_validated(self) -> bool:
        """Whether pydantic validates the values of the annotation that is being compiled."""
        return self._model is not None and self.has_limits

    @property
    def uses_enum_values(self) -> bool:
        """Whether the annotation that is being compiled is in a model with `use_enum_values`."""
        return self._model is not None and bool(self._model.model_config.get("use_enum_values"))

    def compile(
        self, hint: Any, constraints: Sequence[Any] = (), limits: Limits = _NO_LIMITS
    ) -> Converter:
        """Return the converter of an annotation; raises `UnsupportedType`."""
        origin = typing.get_origin(hint) or hint
        arguments = typing.get_args(hint)
        if origin is typing.Annotated:
            return self._compile_annotated(arguments[0], arguments[1:], constraints, limits)
        if origin in _QUALIFIERS:
            return self.compile((*arguments, Any)[0], constraints, limits)
        if isinstance(hint, typing.TypeVar):
            return self.compile(hint.__bound__ or Any, constraints, limits)
        if isinstance(hint, typing.NewType):
            return self.compile(hint.__supertype__, constraints, limits)
        if is_alias(hint) and origin not in self._aliases:
            self._aliases.append(origin)
            converter = self.compile(without_aliases(hint), constraints, limits)
            self._aliases.pop()
            return converter
        hint = _NONE if hint is None else self._merge_literals(hint)
        checked = checkable(limits, hint, has_length=_has_length(hint)) if limits else {}
        if checked:
            constraints = merged(constraints, checked)
        try:
            converter = self._compile_generic(hint, constraints, limits) or self._compile_class(
                hint, constraints
            )
        except (TypeError, ValueError, NameError, RecursionError) as error:
            raise UnsupportedType(str(error)) from error
        is_checkable = isinstance(converter, _Scalar | _Items | _Dict | StandardContainer)
        if any(map(restricts, constraints)) and not is_checkable:
            raise UnsupportedType(
                f"the constraint on `{converter.name}` cannot be checked: set it on a number, a"
                " string or a collection, as in `Annotated[int, msgspec.Meta(ge=0)] | None`"
            )
        if checked:
            converter.is_native = False  # msgspec does not find the limits in the annotation.
        return converter

    def _merge_literals(self, hint: Any) -> Any:
        """Rewrite a model's literals with enum members as one `Literal`, with None beside it."""
        if self._model is None:
            return hint
        others: list[Any] = []
        choices: list[Any] = []
        for each in typing.get_args(hint) if typing.get_origin(hint) in _UNIONS else [hint]:
            if typing.get_origin(each) is not typing.Literal:
                others.append(each)
                continue
            for choice in typing.get_args(each):
                if choice is None:
                    others.append(None)
                else:
                    choices.append(choice)
        enums = [type(each) for each in choices if isinstance(each, enum.Enum)]
        if not enums or not (self.is_stored or all(map(self._is_scalar, enums))):
            return hint
        return typing.Union[typing.Literal[tuple(choices)], *others]

    def _compile_annotated(
        self, hint: Any, metadata: Sequence[object], constraints: Sequence[Any], limits: Limits
    ) -> Converter:
        found = [each for each in metadata if isinstance(each, msgspec.Meta)]
        outer = self._is_translating
        self._is_translating = outer and not may_change_value(metadata)
        try:
            limits = {**limits_in(metadata), **limits} if self._is_translating else _NO_LIMITS
            return self.compile(hint, [*constraints, *found], limits)
        finally:
            self._is_translating = outer

    def compile_field(self, owner: Any, name: str, hint: Any) -> Converter:
        """Return the converter of a field of the record class `owner`."""
        outer = self._model, self._aliases, self._is_translating
        self._model = owner if is_model(owner) else self._model
        self.limits_exponents |= self.is_validated
        self._aliases = []
        # Inside a model, pydantic checks its own constraints.
        self._is_translating = self.has_limits and self._model is None
        try:
            return self.compile(hint)
        except UnsupportedType as error:
            raise UnsupportedType(f"{class_name(owner)}.{name}: {error}") from error
        finally:
            self._model, self._aliases, self._is_translating = outer

    def _compile_generic(
        self, hint: Any, constraints: Sequence[Any], limits: Limits
    ) -> Converter | None:
        origin = typing.get_origin(hint) or hint
        arguments = typing.get_args(hint)
        if hint is Any or (origin in _UNIONS and Any in arguments):
            return Untyped(self)
        if origin in _UNIONS:
            return _Union(hint, self, limits)
        if _is_fixed_tuple(hint):
            return _Tuple(hint, self)
        if origin in _COLLECTIONS:
            return _Items(hint, self, constraints)
        if origin in _MAPPINGS:
            return _Dict(hint, self, constraints)
        if containers.is_container(origin):
            return StandardContainer(hint, self, constraints)
        if origin in _VIEWS and not self.is_state:
            if origin is abc.ItemsView and arguments:
                arguments = (types.GenericAlias(tuple, arguments),)
            view = _Items(types.GenericAlias(list, arguments or (Any,)), self, constraints)
            view.is_native = False
            return view
        return None

    def _compile_class(self, hint: Any, constraints: Sequence[Any]) -> Converter:
        cls = typing.get_origin(hint) or hint
        if codec := CODECS.get(cls) or STANDARD_CODECS.get(cls):
            return _Custom(hint, self, codec)
        if hint in self.records:
            return self.records[hint]
        if arrays.is_array_type(cls):
            return _Array(hint, self)
        if members := self._compile_enum(hint):
            return members
        if self._is_scalar(hint):
            return (
                _Literal(hint, self) if cls is typing.Literal else _Scalar(hint, self, constraints)
            )
        if layout := layout_of(hint, is_exact=self.is_exact, has_validators=self.has_limits):
            if self.is_stored and issubclass(cls, tuple):
                layout = layout._replace(options={}, is_native=False)
            return _Record(hint, self, layout)
        if self._model is not None:
            if is_model_datetime(cls):
                converter = _Scalar(dt.datetime, self, ())
                converter.is_native = False
                return converter
            if self.is_stored and (stored := self._compile_stored_field(hint)):
                return stored
            # Treat a forward reference as `Any`. It comes from a recursive type alias, and pydantic
            # cannot resolve it outside of that alias.
            codec = model_field_codec(Any if isinstance(hint, str | typing.ForwardRef) else hint)
            if codec is not None:
                return _Custom(hint, self, codec)
        raise UnsupportedType(unsupported_text(cls))

    def _compile_enum(self, hint: Any) -> Converter | None:
        """Return the converter of an enum or of a `Literal` of its members, if it is no scalar."""
        is_literal = self._model is not None and typing.get_origin(hint) is typing.Literal
        cls, *others = {type(each) for each in typing.get_args(hint)} if is_literal else [hint]
        if others or not isinstance(cls, enum.EnumType):
            return None
        if not (self._is_scalar(cls) or self.is_stored):
            return None  # A call leaves values such as floats to pydantic.
        is_plain = not (is_literal or self.uses_enum_values)
        if not self.is_stored:
            return None if is_plain else _ModelEnum(hint, self, _Scalar(cls, self, ()))
        members = _Flag(cls, self) if issubclass(cls, enum.Flag) else _Enum(cls, self)
        return members if is_plain else _ModelEnum(hint, self, members)

    def _compile_stored_field(self, hint: Any) -> Converter | None:
        """Return a converter for a type in a model that a call would leave to pydantic."""
        if is_model_date(hint) and not self.has_limits:
            converter = _Scalar(dt.date, self, ())
            converter.is_native = False
            return converter
        if _has_names(hint, set()):
            if typing.get_origin(hint) is typing.Literal:
                return _MixedLiteral(hint, self)
            raise UnsupportedType(
                f"the enums and named tuples in {hint} cannot be stored by name: use a plain `list`"
                " or `dict`"
            )
        return None

    def _is_scalar(self, hint: Any) -> bool:
        cls = typing.get_origin(hint) or hint
        if cls is not typing.Literal and not isinstance(cls, enum.EnumType):
            is_opaque = isinstance(cls, type) and issubclass(cls, Opaque)
            return cls in _SCALARS or is_opaque
        try:
            msgspec.msgpack.Decoder(hint)
        except TypeError:
            # msgspec supports only integers and strings as the values of enums and literals.
            if self._model is None:
                raise
            return False
        return True


def _has_names(hint: Any, seen: set[type]) -> bool:
    """Return whether an annotation contains an enum or a named tuple."""
    if isinstance(hint, enum.EnumType | enum.Enum):
        return True
    parts = list(typing.get_args(hint))
    if typing.get_origin(hint) is typing.Annotated:
        return _has_names(parts[0], seen)
    if isinstance(hint, type) and hint not in seen and (layout := layout_of(hint, is_exact=False)):
        if issubclass(hint, tuple):
            return True
        seen.add(hint)
        parts += [field.hint for field in layout.fields]
    return any(_has_names(each, seen) for each in parts)


def _is_fixed_tuple(hint: Any) -> bool:
    is_tuple = typing.get_origin(hint) is tuple and hasattr(hint, "__args__")
    return is_tuple and Ellipsis not in typing.get_args(hint)


def _has_length(hint: Any) -> bool:
    """Return whether msgspec can check the length of values of this type."""
    origin = typing.get_origin(hint) or hint
    if containers.is_container(origin):
        return True
    return origin in (str, *_BUFFERS, *_COLLECTIONS, *_MAPPINGS) and not _is_fixed_tuple(hint)


def unsupported_text(cls: Any) -> str:
    """Return the message for a class that cannot be sent by value."""
    name = getattr(cls, "__name__", str(cls))
    if is_alias(cls):
        return f"the type alias {name} contains itself: use a dataclass that does, or `Any`"
    if cls is object:
        return "the type object cannot be sent: use `Any`, or name the type of the values"
    if getattr(cls, "__module__", "") == "contextlib":
        return "a context manager cannot be sent: do the work of its block in one method"
    if cls in (abc.Iterator, abc.Iterable, abc.AsyncIterator, abc.AsyncIterable):
        return (
            f"the type {name} cannot be sent here: it must be a whole parameter or result, without"
            " `Annotated`. Otherwise use a list"
        )
    if cls is abc.Callable:
        return (
            "the type Callable cannot be sent here: a function needs the form"
            " `Callable[[int], str]`, and cannot be a field of a class or an item of a stream"
        )
    return f"the type {name} cannot be sent: {replacement_advice(cls)}"


def replacement_advice(cls: Any) -> str:
    """Return the advice for a class that no annotation can make sendable or storable."""
    if cls is count:
        return _COUNT_ADVICE
    name = getattr(cls, "__name__", str(cls))
    advice = "use a supported type such as str, list or dict"
    if cls in (range, IPv4Network, IPv6Network):
        return advice  # With a codec, a few bytes could stand for billions of items.
    if not _is_standard(cls):
        advice = (
            "if the class is yours, replace its __init__ by annotated fields, make it a @dataclass"
            f" and annotate with it; else {advice}"
        )
    return f"{advice}, or register it with liferaft.codec({name}, encode, decode)"


def _is_standard(cls: Any) -> bool:
    return getattr(cls, "__module__", "").partition(".")[0] in sys.stdlib_module_names


def _constrained(hint: Any, constraints: Sequence[Any]) -> Any:
    return typing.Annotated[hint, *constraints] if constraints else hint
