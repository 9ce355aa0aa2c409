"""Refuses a received record that lacks one field and has an unknown one.

A decoder drops the unknown field, and gives the missing one its default. If the sender has renamed
the field, that default would hide the real value.

This check is for values that arrive without the sender's description: the results of actors, and
the attributes of declared exceptions. It cannot know the sender's defaults, so it refuses each
value. For other results, `rpc.schema.compatibility` lets a default pass.
"""

import functools
from typing import Any, Final

import msgspec
from msgspec import UNSET, Raw

from liferaft.serialization.compiler import Compiler
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.messagepack import make_decoder
from liferaft.serialization.modes import Mode
from liferaft.serialization.records.layout import Field, Layout
from liferaft.serialization.records.pydantic_models import UNSET_FIELDS
from liferaft.serialization.values import ValueCodec

RENAMING_ADVICE: Final = "may have been renamed. The method has run: update the older side"


class _Incomplete(Exception):
    """A record lacks a field that has a default. The arguments are its class and that field."""


class RenamingCheck:
    """Checks the values that `codec`, which has this `mode`, has decoded without an error."""

    def __init__(self, codec: ValueCodec, mode: Mode) -> None:
        self._codec = codec
        self._mode = mode
        self._decoder = functools.cache(self._make_decoder)

    def check(self, data: Raw | bytes) -> None:
        """Raise `Mismatch` if a field of a record in `data` may have been renamed."""
        # Usually no field is missing, and one round suffices. Each further round refuses unknown
        # fields in one more class, whose records have turned out to be incomplete.
        missing: dict[type, str] = {}
        while self._codec.converter.reach.records:
            try:
                self._decoder(frozenset(missing)).decode(data)
            except _Incomplete as error:
                cls, name = error.args
                missing[cls] = f"{cls.__name__}.{name}"
            except msgspec.ValidationError as error:
                names = " or ".join(missing.values())
                raise Mismatch(
                    f"{error}, and {names} is missing, so it {RENAMING_ADVICE}"
                ) from error
            else:
                return

    def _make_decoder(self, incomplete: frozenset[type]) -> msgspec.msgpack.Decoder[Any]:
        compiler = Compiler(self._mode, adapt=functools.partial(self._stricter, incomplete))
        return make_decoder(compiler.compile(self._codec.hint).wire_type())

    def _stricter(self, incomplete: frozenset[type], struct: Any, layout: Layout) -> Any:
        slots = struct.__struct_fields__
        config = getattr(layout.cls, "__struct_config__", None)
        may_omit = config is not None and config.omit_defaults and not self._mode.encodes_by_name
        expected = {s: f.name for s, f in zip(slots, layout.fields, strict=True) if _has_default(f)}
        if may_omit or not expected:
            return struct

        def check(record: object) -> None:
            for slot, name in expected.items():
                if getattr(record, slot) is UNSET:
                    raise _Incomplete(layout.cls, name)

        fields: list[Any] = [(slot, Any, UNSET) for slot in slots]
        options: dict[str, Any] = {"namespace": {"__post_init__": check}}
        if layout.cls in incomplete:
            options = {"forbid_unknown_fields": True}
            if UNSET_FIELDS not in slots:  # The sender's class may be a pydantic model.
                fields.append((UNSET_FIELDS, Any, UNSET))
        return msgspec.defstruct(struct.__name__, fields, bases=(struct,), kw_only=True, **options)


def _has_default(field: Field) -> bool:
    """Return False also for a field that may be absent, such as a `NotRequired` key."""
    return not field.is_required and (field.factory is not None or field.default is not UNSET)
