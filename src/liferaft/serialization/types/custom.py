"""The types that other code adds: those that users register with `liferaft.codec`, and `Opaque`."""

import builtins
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeVar

from liferaft.errors import ConfigurationError
from liferaft.serialization.types.generics import hints_of

ValueT = TypeVar("ValueT")

_BUILT_IN: Final = (bool, int, float, str, bytes, list, tuple, set, frozenset, dict)


class Opaque:
    """Base of classes that stay unchanged in a wire type, such as the markers of references."""


class CustomCodec(NamedTuple):
    """Two functions that convert between instances of `cls` and values that can be sent."""

    cls: type
    encode: Callable[[Any], Any]
    decode: Callable[[Any], Any]

    def encoded_type(self) -> Any:
        """Return the result type of `encode`, or `Any` if it is not annotated."""
        if self.encode in _BUILT_IN:
            return self.encode
        try:
            return hints_of(self.encode).get("return", Any)
        except (NameError, TypeError):
            # The annotation cannot be resolved, for example because it uses a name that is imported
            # only under `TYPE_CHECKING`.
            return Any


CODECS: Final[dict[type, CustomCodec]] = {}


def codec(
    type: builtins.type[ValueT],  # noqa: A002 - the name that users expect
    encode: Callable[[ValueT], Any],
    decode: Callable[[Any], ValueT],
) -> None:
    """Register how instances of a class are sent, and stored in snapshots.

    `encode` converts an instance to a value of any supported type, and `decode` converts it back.
    If the result of `encode` is annotated, received data is checked against that type before
    `decode` gets it. The data comes from the network, so `decode` must not unpickle or evaluate it.

    Call this in every process, before the first `serve` or `connect` with an interface that uses
    the class. Raises `ConfigurationError` for a basic type such as `int` or `dict`.
    """
    if not all((isinstance(type, builtins.type), callable(encode), callable(decode))):
        raise ConfigurationError(
            f"liferaft.codec takes a class and two functions, not {type!r}, {encode!r}, {decode!r}"
        )
    if type in (*_BUILT_IN, object, builtins.type(None)):
        raise ConfigurationError(
            f"the encoding of {type.__name__} is part of the protocol: register a subclass instead"
        )
    CODECS[type] = CustomCodec(type, encode, decode)


def codec_of(cls: type) -> CustomCodec | None:
    """Return the codec of a class or of its nearest base class, or None."""
    for base in cls.__mro__:
        if base in CODECS:
            return CODECS[base]
    return None
