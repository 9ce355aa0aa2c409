"""The encoded arguments of a mail.

A mail may wait while its class changes, so arguments are stored by the names of their parameters.
A worker refuses arguments that it cannot decode without losing a part, or without changing a value.
`argument_types` compares their types for that.
"""

from collections import OrderedDict, deque
from collections.abc import Callable
from typing import Any, Final, Literal

import msgspec
from msgspec import Raw

from liferaft.actors.argument_types import changed_types, types_of
from liferaft.actors.mail import MailKind
from liferaft.actors.state.untyped import UNTYPED_VALUE, as_written, needed_annotation
from liferaft.errors import InvalidArgument
from liferaft.rpc.schema.interface import MethodSignature
from liferaft.rpc.wire.codec import encode
from liferaft.serialization.context import Source
from liferaft.serialization.corrections import ALL_CORRECTIONS, Correction
from liferaft.serialization.packing import Packing
from liferaft.serialization.records.classes import attributes_of, is_record
from liferaft.serialization.stored.forms import Form, forms_differ
from liferaft.serialization.values import ENCODING_ERRORS


class _Arguments(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """The encoded arguments of a mail, by the names of their parameters.

    `defaults` has the arguments whose value is the parameter's default, even if the caller has
    passed it explicitly. A worker whose method lacks such a parameter ignores it. An unknown name
    in `given` is an error. `forms` are those of the caller's method; see `state.untyped`. So
    are the `types`; see `argument_types`. `checked_by` says which process checks the constraints of
    the parameters. Timers and the mail of 0.2.0 are not checked.
    """

    given: dict[str, Raw]
    defaults: dict[str, Raw]
    forms: dict[str, Form] = {}
    types: bytes = b""
    checked_by: Literal["sender", "worker"] | None = None


_decode_array: Final = msgspec.msgpack.Decoder(list[Raw]).decode
_NONE: Final = msgspec.Raw(encode(None))
_decode_arguments: Final = msgspec.msgpack.Decoder(_Arguments).decode


def encode_arguments(
    method: MethodSignature, values: tuple[Any, ...], given: int = 0, *, is_timer: bool = False
) -> bytes:
    """Encode the values of all parameters by name; raises `InvalidArgument`.

    The first `given` values are stored as explicit arguments, even if they equal their defaults.
    """
    codec = method.arguments
    checked_by: Any = None if is_timer else "sender" if codec.has_checks else "worker"
    arguments = _Arguments({}, {}, method.sent_forms, types_of(method), checked_by)
    try:
        array = codec.encode(values)
    except InvalidArgument as error:
        for name, value in zip(codec.names, values, strict=True):
            if method.forms.get(name) is Form.ANY and (needed := needed_annotation(value)):
                error.args = (f"{error}. Write `{name}: {needed}`",)
        raise
    # The leader would refuse the whole batch, with the mails of other callers.
    codec.check_before_sending(array, is_checked=not is_timer)
    for name, value, data in zip(codec.names, values, _decode_array(array), strict=True):
        if value is ... and codec.defaults.get(name) is ...:
            given -= 1
            continue  # This stands for a default that is not sent. The worker uses its own.
        has_default = name in codec.defaults and len(arguments.given) >= given
        is_default = has_default and value is codec.defaults[name]
        (arguments.defaults if is_default else arguments.given)[name] = data
    return encode(arguments)


def decode_arguments(method: MethodSignature, data: bytes, kind: MailKind) -> tuple[Any, ...]:
    """Decode the values of all parameters.

    Raises `InvalidArgument` if the arguments do not fit the method, for example if the caller has
    passed an argument for which the method has no parameter.
    """
    codec = method.arguments
    try:
        arguments = _decode_arguments(data)
    except (ValueError, RecursionError) as error:
        raise InvalidArgument(f"{method.name}: {error}") from error
    if arguments.forms != method.forms:
        _adapt_forms(method, arguments)
        if kind in ("call", "query") and _differs_in_form(method, arguments, "return"):
            raise _annotated_at_one_end(f"the result of {method.name}")
    if arguments.types and arguments.types != types_of(method):
        for name, change in changed_types(method, arguments.types).items():
            sent = arguments.given.get(name, arguments.defaults.get(name, _NONE))
            # A value that was sent without an annotation names its own type.
            if arguments.forms.get(name) is not Form.ANY and sent != _NONE:
                raise InvalidArgument(
                    f"{method.name} could get another value than was sent, because {change}. Keep"
                    " the old type, and add a method for the new one"
                )
    known = {name: each for name, each in arguments.defaults.items() if name in codec.names}
    # A message that its sender has accepted must run, even if its date is no longer in the future.
    is_new = arguments.checked_by == "worker" or (bool(arguments.checked_by) and kind != "message")
    ordered = codec.in_order(encode(arguments.given | known))
    return codec.decode(ordered, source=Source.NEW if is_new else None)


def _adapt_forms(
    method: MethodSignature, arguments: _Arguments, without: tuple[Correction, ...] = ()
) -> None:
    """Encode arguments again that were sent without their annotation; raises `InvalidArgument`."""
    for values in (arguments.given, arguments.defaults):
        for name, data in values.items():
            if not _differs_in_form(method, arguments, name):
                continue
            if arguments.forms[name] is not Form.ANY:
                raise _annotated_at_one_end(f"{method.name}({name})")
            try:
                pack = method.arguments.converters[name].pack
                values[name] = Raw(encode(pack(UNTYPED_VALUE.decode(data), Packing(without))))
            except ENCODING_ERRORS as error:
                raise InvalidArgument(f"{method.name}({name}): {error}") from error


def _differs_in_form(method: MethodSignature, arguments: _Arguments, name: str) -> bool:
    return forms_differ(arguments.forms.get(name), method.forms.get(name))


def _annotated_at_one_end(subject: str) -> InvalidArgument:
    return InvalidArgument(
        f"{subject} could change its type, because the caller's or the worker's class annotates it"
        " less completely than the other. Both need the same annotation"
    )


def timer_identity(method: MethodSignature, data: bytes) -> bytes:
    """Return equal bytes for equal arguments, whichever version of the class has encoded them."""
    codec = method.arguments
    arguments = _decode_arguments(data)
    # A timer from 0.1.0 may have 1.0 where a new one keeps 1. It must still be cancelled by 1.
    _adapt_forms(method, arguments, ALL_CORRECTIONS)
    given = codec.in_order(encode(arguments.given), ALL_CORRECTIONS, may_drop=True)
    values = codec.decode(codec.encode(codec.decode(given), ALL_CORRECTIONS))
    _sort_dicts(values)
    return bytes(codec.encode(values, ALL_CORRECTIONS))


def _sort_dicts(value: Any) -> None:
    """Give equal dicts the same order, in place. The order of an `OrderedDict` is part of it."""
    if isinstance(value, dict):
        for key in () if isinstance(value, OrderedDict) else sorted(value, key=repr):
            value[key] = value.pop(key)
        value = list(value.values())
    elif not isinstance(value, list | tuple | deque):
        value = attributes_of(value).values() if is_record(type(value)) else ()
    for each in value:
        _sort_dicts(each)


def plain_arguments(data: bytes, decode: Callable[[Raw], Any] = as_written) -> dict[str, Any]:
    """Decode arguments without their class, for people to read."""
    try:
        arguments = _decode_arguments(data)
    except (ValueError, RecursionError):
        return {"": data}
    return {name: decode(each) for name, each in (arguments.given | arguments.defaults).items()}
