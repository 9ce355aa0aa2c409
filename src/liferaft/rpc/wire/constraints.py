"""Constraints in `Annotated`: those of msgspec, and those of pydantic and annotated-types."""

import re
import types
import typing
from collections.abc import Sequence
from typing import Any, Final

import msgspec

CONSTRAINTS: Final = (
    "gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern", "tz",
)  # fmt: skip

_TRANSLATED: Final = {"liferaft": "translated"}


def restricts(meta: msgspec.Meta) -> bool:
    """Return whether `meta` restricts values, and does not only document them."""
    return any(getattr(meta, name) is not None for name in CONSTRAINTS)


def is_translated(meta: msgspec.Meta) -> bool:
    """Return whether `translated` made `meta`, so that msgspec does not find it in the original."""
    return meta.extra == _TRANSLATED


def translated(hint: Any, metadata: Sequence[object]) -> Any:
    """Return `hint` with a `msgspec.Meta` for the bounds, lengths and patterns in `metadata`.

    As in pydantic, they apply to each member of a union. A type for which msgspec lacks the
    constraint, such as `Decimal`, stays unchanged.
    """
    limits = _limits_in(metadata)
    if not limits:
        return hint
    if typing.get_origin(hint) not in (typing.Union, types.UnionType):
        return _limited(hint, limits)
    return typing.Union[tuple(_limited(each, limits) for each in typing.get_args(hint))]  # noqa: UP007 - of any length


def _limits_in(metadata: Sequence[object]) -> dict[str, Any]:
    limits: dict[str, Any] = {}
    for each in metadata:
        if type(each).__module__.partition(".")[0] in ("annotated_types", "pydantic"):
            limits |= _limits_in(getattr(each, "metadata", ()))  # `pydantic.Field` has a list.
            found = {name: getattr(each, name, None) for name in CONSTRAINTS if name != "tz"}
            limits |= {name: value for name, value in found.items() if value is not None}
    return limits


def _limited(hint: Any, limits: dict[str, Any]) -> Any:
    origin = typing.get_origin(hint) or hint
    # Leave out the types of the items, which msgspec may not support without a converter.
    outline: Any = hint if origin is tuple and ... not in typing.get_args(hint) else origin
    try:
        meta = msgspec.Meta(**limits, extra=_TRANSLATED)
        msgspec.msgpack.Decoder(typing.Annotated[outline, meta])
    except (TypeError, ValueError, re.error):
        return hint
    return typing.Annotated[hint, meta]
