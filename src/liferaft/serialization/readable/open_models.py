"""The JSON converter of the pydantic models that allow extra fields."""

import functools
from typing import Any, Final

import msgspec

from liferaft.serialization.converters.records import Adapt, RecordConverter
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.formats.library_errors import split_path
from liferaft.serialization.modes import Mode, UnknownFields
from liferaft.serialization.packing import Packing
from liferaft.serialization.records.layout import Layout
from liferaft.serialization.records.pydantic_models import EXTRA_FIELDS

_UNTYPED: Final = msgspec.json.Decoder()


class OpenModelConverter(RecordConverter):
    """A model whose extra fields stand beside the others, as in pydantic's JSON.

    A Struct cannot keep unknown keys. So the wire type is a dict, whose values `unpack` decodes.
    """

    def __init__(
        self, hint: Any, mode: Mode, layout: Layout, unknown: UnknownFields, adapt: Adapt
    ) -> None:
        super().__init__(hint, mode, layout, unknown, adapt)
        self.is_native = False
        declared = getattr(layout.cls, "model_fields", {})  # The copy of a model has no aliases.
        aliases = {name: field.validation_alias for name, field in declared.items()}
        self._names_by_alias = {each: name for name, each in aliases.items() if type(each) is str}

    def pack(self, value: Any, packing: Packing | None = None) -> Any:
        struct = super().pack(value, packing)
        items = {
            name: item
            for name, slot, _ in self._unpacks
            if (item := getattr(struct, slot)) is not msgspec.UNSET
        }
        extra = items.pop(EXTRA_FIELDS, {})
        return items | {name: each for name, each in extra.items() if not self._is_field(name)}

    def unpack(self, value: Any) -> Any:
        items = {}
        for name, raw in value.items():
            decoder = self._decoders[name] if self._is_field(name) else _UNTYPED
            try:
                items[name] = decoder.decode(raw)
            except msgspec.ValidationError as error:
                reason, path = split_path(str(error))
                raise Mismatch(reason, f".{name}{path}") from error
        items = self.nested(items)
        for field in self.layout.fields:
            if field.is_required and field.name not in items:
                raise Mismatch(f"Object missing required field `{field.name}`")
        given = {slot: items[name] for name, slot, _ in self._unpacks if name in items}
        return super().unpack(self.struct(**given))

    def nested(self, items: dict[str, Any]) -> dict[str, Any]:
        """Move the extra fields of a JSON object into the field that the layout has for them."""
        extra = {name: each for name, each in items.items() if not self._is_field(name)}
        if EXTRA_FIELDS in extra:
            # A client of 0.1.0's gateway would otherwise get one extra field with this name.
            raise Mismatch("Expected the extra fields beside the others", f".{EXTRA_FIELDS}")
        for alias, name in self._names_by_alias.items():
            if alias in extra:  # The field would silently keep its default.
                raise Mismatch(f"Expected the field's name `{name}`, got its alias", f".{alias}")
        return {name: items[name] for name in items if name not in extra} | {EXTRA_FIELDS: extra}

    def _is_field(self, name: str) -> bool:
        return name in self._names and name != EXTRA_FIELDS

    @functools.cached_property
    def _decoders(self) -> dict[str, Any]:
        return {n: msgspec.json.Decoder(c.wire_type()) for n, c in self._by_name.items()}

    def wire_type(self) -> Any:
        return dict[str, msgspec.Raw]
