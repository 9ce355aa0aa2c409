"""Refuses encoded records whose fields do not fit their class.

A decoder skips unknown fields, so a snapshot would lose the data of a renamed field. It also calls
the default factory of a missing field, so `uuid4` would give each node a different value.
`FieldCheck` detects both problems: it decodes the data into stricter subclasses of the records'
wire types.
"""

import re
from collections.abc import Collection
from typing import Any, Final

import msgspec
from msgspec import UNSET, Raw

from liferaft.rpc.wire.converters import Compiler, encode, make_decoder
from liferaft.rpc.wire.frames import NOTHING
from liferaft.rpc.wire.records import Layout

_CONSTANT_FACTORIES: Final = (list, dict, set, frozenset, tuple, str, bytes, bytearray, int, float)
_EMPTY: Final = frozenset(map(encode, (None, "", b"", [], {})))
_UNKNOWN_FIELD: Final = re.compile(r"Object contains unknown field `([^`]*)`")


class FieldCheck:
    """Checks encoded values of one type, from a snapshot or from the arguments of a command.

    The default factories in `deterministic` are allowed in addition to the constant ones.
    """

    def __init__(
        self, hint: Any, *, is_snapshot: bool, deterministic: Collection[object] = ()
    ) -> None:
        self._hint = hint
        self._is_snapshot = is_snapshot
        self._allowed = (None, *_CONSTANT_FACTORIES, *deterministic)
        self.is_needed = False
        """Whether the checked type contains a record class that can fail the check."""
        self._decoder = self._make_decoder(())

    def check(self, data: Raw | bytes) -> None:
        """Raise `msgspec.ValidationError` if a record in `data` does not fit its class."""
        decoder, removed = self._decoder, list[str]()
        while self.is_needed:
            try:
                decoder.decode(data)
            except msgspec.ValidationError as error:
                unknown = _UNKNOWN_FIELD.match(str(error))
                if unknown is None or unknown[1] in removed or not self._is_snapshot:
                    raise
                # The error names the unknown field but not its values. Decode again with that field
                # added, to find out whether it holds any data.
                removed.append(unknown[1])
                decoder = self._make_decoder(removed)
            else:
                return

    def _make_decoder(self, removed: Collection[str]) -> msgspec.msgpack.Decoder[Any]:
        compiler = Compiler(
            is_exact=True, adapt=lambda struct, layout: self._stricter(struct, layout, removed)
        )
        return make_decoder(compiler.compile(self._hint).wire_type())

    def _stricter(self, struct: Any, layout: Layout, removed: Collection[str]) -> Any:
        name, config, slots = struct.__name__, struct.__struct_config__, struct.__struct_fields__
        needed = {
            slot: field.name
            for slot, field in zip(slots, layout.fields, strict=True)
            if field.factory not in self._allowed and not _returns_literal(field.factory)
        }
        self.is_needed |= self._is_snapshot or bool(needed)
        known = (*struct.__struct_encode_fields__, config.tag_field)
        dropped = {
            f"_removed_{index}": key
            for index, key in enumerate(removed)
            if key not in known and not config.array_like
        }
        advice = "give it a constant default" if self._is_snapshot else "pass a value for it"

        def check(record: object) -> None:
            for slot, key in dropped.items():
                if bytes(getattr(record, slot)) not in _EMPTY:
                    raise ValueError(
                        f"{name}.{key} has data, and the class has no such field here: keep the"
                        " field until a command has set all its values to None"
                    )
            for slot, key in needed.items():
                if getattr(record, slot) is UNSET:
                    raise ValueError(
                        f"{name}.{key} is missing, and its default factory may give each node"
                        f" another value: {advice}"
                    )

        # All fields are optional here, so that a renamed field is reported with its old name.
        fields: list[Any] = [(slot, Any, UNSET) for slot in slots]
        fields += [(s, Raw, msgspec.field(default=NOTHING, name=key)) for s, key in dropped.items()]
        return msgspec.defstruct(
            name,
            fields,
            bases=(struct,),
            namespace={"__post_init__": check} if needed or dropped else {},
            kw_only=True,
            forbid_unknown_fields=self._is_snapshot,
        )


def _returns_literal(factory: object) -> bool:
    """Return whether a function uses no variables and no other code, such as `lambda: [1]`."""
    code = getattr(factory, "__code__", None)
    if code is None or any(isinstance(each, type(code)) for each in code.co_consts):
        return False
    return not (code.co_names or code.co_freevars or code.co_varnames)
