"""The converter of an optional field whose type cannot be sent, or only in part."""

import copy
import typing
from collections.abc import Sequence
from types import NoneType
from typing import Any, Final

from liferaft.serialization.advice import unsupported_text
from liferaft.serialization.converters.base import Converter
from liferaft.serialization.converters.rivals import union_converter
from liferaft.serialization.converters.scalars import ScalarConverter
from liferaft.serialization.converters.unions import Tags, UnionConverter
from liferaft.serialization.errors import Mismatch, UnsupportedType
from liferaft.serialization.modes import Mode
from liferaft.serialization.packing import Packing
from liferaft.serialization.records.layout import Field, Layout
from liferaft.serialization.types.generics import with_none

_EMPTY_FACTORIES: Final = (list, dict, set, frozenset, tuple)


def may_stay_unused(field: Field) -> bool:
    """Return whether a record can exist without a value of the type of this field."""
    has_constant = field.factory is None or field.factory in _EMPTY_FACTORIES
    return (has_constant and not field.is_required) or with_none(field.hint) is field.hint


class UnsendableConverter(UnionConverter):
    """The union of the `members` that can be sent. Any other value is refused with the `error`.

    A field without such members is described as None. Its record never sends it.
    """

    is_native = False

    def __init__(
        self, mode: Mode, members: Sequence[Converter], tags: Tags, error: UnsupportedType
    ) -> None:
        self._sendable_classes = {typing.get_origin(each.hint) or each.hint for each in members}
        members = members or [ScalarConverter(NoneType, mode)]
        hint: Any = typing.Union[tuple(each.hint for each in members)]  # noqa: UP007 - of any length
        super().__init__(hint, mode, members, tags)
        self._sendable = union_converter(hint, mode, members, tags)
        self.error = error
        self._mode = mode
        self._has_advice = error.reason == unsupported_text(error.unknown_class, mode)
        if not self._sendable_classes:
            self.passthrough_types = frozenset()
            self.needs_unpack = True

    @property
    def _reason(self) -> str:
        # The advice depends on the rules of the running command, which the constructor lacks.
        error = copy.copy(self.error)
        if self._has_advice:
            error.reason = unsupported_text(error.unknown_class, self._mode)
        return f"leave this field empty or at its default, because of its type. {error}"

    def has_member_for(self, value: object) -> bool:
        """Return whether the class of a value is among those that can be sent."""
        return type(value) in self._sendable_classes

    def pack(self, value: Any, packing: Packing | None = None) -> Any:
        if self.has_member_for(value):
            return self._sendable.pack(value, packing)
        # A member that only pydantic knows would accept the value, and change it.
        if not self._sendable_classes or self.error.unknown_class in type(value).__mro__:
            raise Mismatch(self._reason)
        try:
            return self._sendable.pack(value, packing)
        except Mismatch as error:
            raise error if error.path else Mismatch(self._reason) from None

    def unpack(self, value: Any) -> Any:
        if not self._sendable_classes:
            raise Mismatch(self._reason)
        return super().unpack(value)


def omitting_defaults(layout: Layout, children: Sequence[Converter]) -> Layout:
    """Return a layout that leaves out a default that cannot be sent. The receiver fills it in."""
    defaults = {}
    for field, child in zip(layout.fields, children, strict=True):
        if isinstance(child, UnsendableConverter) and not field.is_required:
            factory: Any = field.factory
            default = factory() if factory in _EMPTY_FACTORIES else field.default
            if not child.has_member_for(default):
                defaults[field.name] = default
    if not defaults or layout.options.get("array_like"):  # An array cannot have a gap.
        return layout

    def read(record: Any, name: str, missing: Any) -> Any:
        value = layout.read(record, name, missing)
        default = defaults.get(name, missing)
        is_default = value is default or (type(value) is type(default) and value == default)
        return missing if is_default is True else value

    # A description must not show these defaults either, or its clients would send them.
    fields = [Field(f.name, f.hint, False) if f.name in defaults else f for f in layout.fields]
    return layout._replace(fields=fields, read=read, is_native=False)
