"""Keeps pydantic's `ImportString` from importing a name that came from the network.

    `Source`           names
    NEW, NEW_ON_NODE   all are refused
    ACCEPTED           only what this process has imported already
    LOG, and a state   are imported, because a replay must give the old result

Only pydantic knows which text it will take for a name: in a union, even a plain dict may become a
model. It has no hook for that, so `guarded` wraps the function with which it imports.
"""

import dataclasses
import functools
import sys
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Final

from liferaft.serialization.context import Source, current_source, is_pydantic_decoding
from liferaft.serialization.types.standard_types import BASIC

_REFUSAL: Final = (
    "an `ImportString` would run code that the sender chooses: give the field the type"
    " `Literal` or `str`, and look the name up yourself"
)
_WITHOUT_IMPORTS: Final = weakref.WeakSet[type]()
"""Each model's schema has all models below it, so searching them again would be quadratic."""


def imports_names(schema: Any) -> bool:
    """Return whether a pydantic schema has an `ImportString` at any depth."""
    import_string = _import_validator()
    parts = [schema]
    models = []
    for part in parts:
        if part is import_string:
            return True
        if type(part) in (list, tuple):
            parts += part
        elif type(part) is dict:
            is_model = isinstance(part.get("cls"), type) and part.get("type") == "model"
            if not (is_model and part["cls"] in _WITHOUT_IMPORTS):
                parts += part.values()
                models += [part["cls"]] if is_model else []
    _WITHOUT_IMPORTS.update(models)
    return False


def guarded(validate: Callable[[Any], Any], schema: Any) -> Callable[[Any], Any]:
    """Return a function that lets pydantic validate a received value, under the rules above."""
    _wrap_import()
    # pydantic validates the items of an `Iterable` only when they are read, after this guard.
    lazy = [e for e in parts_of(schema) if type(e) is dict and e.get("type") == "generator"]
    is_lazy = bool(lazy) and imports_names([lazy, schema.get("definitions")])

    def validate_received(value: Any) -> Any:
        token = is_pydantic_decoding.set(True)
        try:
            result = validate(value)
            if not is_lazy or current_source.get() is Source.LOG:
                return result
            is_new = current_source.get().is_new
            if is_new and any(isinstance(each, Iterator) for each in parts_of(result)):
                raise PermissionError(_REFUSAL)
            return list(result) if schema["type"] == "generator" else result
        finally:
            is_pydantic_decoding.reset(token)

    return validate_received


def parts_of(value: object) -> list[Any]:
    """Return a value, and all that its containers, models and dataclasses hold at any depth."""
    parts: list[Any] = [value]
    seen = set()
    for part in parts:
        if type(part) in BASIC or id(part) in seen:
            continue
        seen.add(id(part))
        if isinstance(part, dict | list | tuple | set | frozenset | deque):
            parts += [*part, *part.values()] if isinstance(part, dict) else part
        elif hasattr(type(part), "__pydantic_root_model__"):
            parts += vars(part), part.model_extra
        elif dataclasses.is_dataclass(type(part)):
            parts += [getattr(part, each.name, None) for each in dataclasses.fields(part)]
    return parts


@functools.cache
def _import_validator() -> Any:
    """Return the function with which pydantic validates an `ImportString`."""
    pydantic = sys.modules["pydantic"]
    try:
        schema = pydantic.TypeAdapter(pydantic.ImportString).core_schema
    except (AttributeError, ImportError):
        return object()  # No model can have a type that pydantic cannot build.
    return schema["function"]["function"]


@functools.cache
def _wrap_import() -> None:
    validators = _import_validator().__globals__
    import_name = validators["_import_string_logic"]

    def checked(name: str) -> Any:
        if not is_pydantic_decoding.get() or current_source.get() is Source.LOG:
            return import_name(name)
        if current_source.get().is_new:
            # Not a `ValueError`: a union would try its next member, and the log would get the name.
            raise PermissionError(_REFUSAL)
        return _already_imported(name.strip())

    validators["_import_string_logic"] = checked


def _already_imported(name: str) -> Any:
    if name in sys.modules:
        return sys.modules[name]
    module, _, attribute = name.rpartition(":" if ":" in name else ".")
    # `getattr` could call the module's `__getattr__`, which often imports.
    members = getattr(sys.modules.get(module), "__dict__", {})
    if attribute not in members:
        raise PermissionError(
            f"liferaft does not import {name!r:.80} for an `ImportString`: if you trust that name,"
            " import it when this program starts"
        )
    return members[attribute]
