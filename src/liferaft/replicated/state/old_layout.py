"""Keeps snapshots readable for the active class, on a node that runs newer code.

During an upgrade without a pause, a node with the old class may have to catch up from the
snapshot of a node with the new class. The old class refuses attributes and fields that it does not
know. So the new class leaves its new attributes and fields out of snapshots while they have their
initial values.
"""

from collections.abc import Iterable
from typing import Any, Final

import msgspec
from msgspec import UNSET
from msgspec.structs import force_setattr

from liferaft.cluster.upgrades.active_code import ClassCode
from liferaft.errors import ConfigurationError
from liferaft.rpc.wire.converters import Compiler, make_decoder
from liferaft.rpc.wire.records import Layout


def record_fields(hints: Iterable[object]) -> dict[str, tuple[str, ...]]:
    """Return the field names of all record classes in these types, by class name."""
    found: dict[str, set[str]] = {}

    def note(struct: Any, layout: Layout) -> Any:
        found.setdefault(struct.__name__, set()).update(field.name for field in layout.fields)
        return struct

    compiler = Compiler(is_exact=True, adapt=note)
    for hint in hints:
        compiler.compile(hint)
    return {name: tuple(sorted(found[name])) for name in sorted(found)}


class OldLayout:
    """The attributes and fields that the node's class `own` has, and the `active` class lacks."""

    def __init__(self, active: ClassCode, own: ClassCode) -> None:
        self._versions = active.id.version, own.id.version
        self.new_attributes: Final = sorted(own.attributes.keys() - active.attributes.keys())
        self._records = active.records

    def new_fields_in(self, hint: object) -> list[str]:
        """Return the new fields of the records in a type, as `Record.field`."""
        return [
            f"{record}.{field}"
            for record, fields in record_fields([hint]).items()
            for field in fields
            if self._is_new(record, field)
        ]

    def _is_new(self, record: str, field: str) -> bool:
        return record in self._records and field not in self._records[record]

    def without_new_fields(self, hint: object, body: bytes) -> Any:
        """Decode `body` to a value whose encoding lacks the new fields."""
        compiler = Compiler(is_exact=True, has_limits=False, adapt=self._adapt)
        return make_decoder(compiler.compile(hint).wire_type()).decode(body)

    def _adapt(self, struct: Any, layout: Layout) -> Any:
        slots = [
            slot
            for slot, field in zip(struct.__struct_fields__, layout.fields, strict=True)
            if self._is_new(struct.__name__, field.name)
        ]

        def remove(record: msgspec.Struct) -> None:
            for slot in slots:
                force_setattr(record, slot, UNSET)

        return msgspec.defstruct(
            struct.__name__,
            [(slot, Any, UNSET) for slot in struct.__struct_fields__],
            bases=(struct,),
            namespace={"__post_init__": remove} if slots else {},
            kw_only=True,
        )

    def refusal(self, where: str) -> ConfigurationError:
        """Return the error for a new attribute or field that cannot be left out."""
        old, new = self._versions
        return ConfigurationError(
            f"{where} is new in version {new} and does not have its initial value, so nodes with"
            f" the active version {old} could not read a snapshot. No snapshot was written. Change"
            f" it only if liferaft.version() >= {new}"
        )
