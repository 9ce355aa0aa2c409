"""Refuses a field whose constant default cannot be stored, as in `tags: Sequence[str] = ()`.

A class with stored data must still start, and it may never use that default. A node cannot tell a
new cluster from a lost disk, so only `liferaft up` and the tools for tests run this check.
"""

from collections.abc import Iterable
from typing import Any

from msgspec import UNSET

from liferaft.errors import ConfigurationError
from liferaft.serialization.converters.records import RecordConverter
from liferaft.serialization.converters.unsendable import UnsendableConverter
from liferaft.serialization.messagepack import encode, make_decoder
from liferaft.serialization.records.layout import Layout
from liferaft.serialization.records.pydantic_models import is_model, validates_default
from liferaft.serialization.stored.encoding_check import EncodingCheck
from liferaft.serialization.stored.field_check import has_constant_default
from liferaft.serialization.stored.rules import ACTOR
from liferaft.serialization.stored.state_codec import StateCodec
from liferaft.serialization.values import ENCODING_ERRORS


def check_defaults(codecs: Iterable[StateCodec]) -> None:
    """Raise one `ConfigurationError` for all such fields of the records in some stored types."""
    records = dict.fromkeys(record for each in codecs for record in each.converter.reach.records)
    problems = [_problem_of(each, n) for each in records for n in range(len(each.children))]
    if any(problems):
        raise ConfigurationError("\n".join(dict.fromkeys(filter(None, problems))))


def _problem_of(record: RecordConverter, position: int) -> str | None:
    field = record.layout.fields[position]
    converter = record.children[position]
    if not has_constant_default(field) or _may_replace_default(record.layout, field.name):
        return None
    default = field.factory() if callable(field.factory) else field.default
    if default is UNSET or isinstance(converter, UnsendableConverter):
        return None  # Such a default is left out.
    try:
        stored = make_decoder(converter.wire_type()).decode(encode(converter.pack(default)))
        EncodingCheck().compare(default, converter.unpack(stored), "the default", ACTOR)
    except (ConfigurationError, *ENCODING_ERRORS):
        example = ". For a tuple, write `tuple[str, ...]` with the type of its items"
        return (
            f"{record.name}.{field.name} cannot be stored with its default {default!r:.80}, because"
            " that would not be restored as it is. Give the default exactly the annotated type, or"
            f" change the annotation{example if type(default) is tuple else ''}"
        )
    return None


def _may_replace_default(layout: Layout, name: str) -> bool:
    """Return whether the user's code may convert a default while the record is made."""
    cls: Any = layout.cls
    converters = {each.name: each.converter for each in getattr(cls, "__attrs_attrs__", ())}
    if is_model(cls) and (cls.__pydantic_custom_init__ or validates_default(cls, name)):
        return True
    decorators = getattr(cls, "__pydantic_decorators__", None)
    has_validator = decorators is not None and decorators.model_validators
    return bool(layout.reset or converters.get(name) or has_validator)
