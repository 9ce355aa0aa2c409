"""The converters that replace secrets by asterisks, as pydantic's JSON does. They only pack."""

import typing
from collections import abc, deque
from typing import Any

from liferaft.serialization.converters.base import Converter
from liferaft.serialization.modes import Mode
from liferaft.serialization.packing import Packing
from liferaft.serialization.readable.hiding import MASK


class SecretConverter(Converter):
    """One of pydantic's classes for secrets."""

    is_native = False
    erased_type = str

    def __init__(self, hint: Any, mode: Mode) -> None:
        super().__init__(hint, mode)
        self.name = hint.__name__

    def pack(self, value: Any, packing: Packing | None = None) -> Any:  # noqa: ARG002 - no children
        if not isinstance(value, typing.get_origin(self.hint) or self.hint):
            raise self._mismatch(value)
        return _asterisks(value.get_secret_value())

    def _wire_type(self) -> Any:
        return str


class HiddenConverter(Converter):
    """An annotation with a `Hidden`. Its values have secrets in plain form, `levels` deep."""

    name = "Secret"
    is_native = False
    erased_type = Any

    def __init__(self, hint: Any, mode: Mode, levels: int) -> None:
        super().__init__(hint, mode)
        self._levels = levels

    def pack(self, value: Any, packing: Packing | None = None) -> Any:  # noqa: ARG002 - no children
        return _masked(value, self._levels)

    def _wire_type(self) -> Any:
        return Any


def _masked(value: Any, levels: int) -> Any:
    if levels > 0 and isinstance(value, abc.Mapping):
        return {key: _masked(item, levels - 1) for key, item in value.items()}
    if levels > 0 and isinstance(value, list | tuple | set | frozenset | deque):
        return [_masked(item, levels - 1) for item in value]
    return None if value is None else _asterisks(value)


def _asterisks(secret: object) -> str:
    return MASK if secret else ""
