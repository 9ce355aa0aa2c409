"""The compilers of JSON for people. Pass one of them to `JsonCodec` or `PublicTypes`."""

import functools
import typing
from types import NoneType
from typing import Any

from liferaft.serialization.admission.checks import CheckingCompiler
from liferaft.serialization.compiler import Compiler, CompilerKind, HintContext
from liferaft.serialization.context import shared
from liferaft.serialization.converters.base import Converter
from liferaft.serialization.converters.custom import CustomConverter
from liferaft.serialization.converters.records import RecordConverter
from liferaft.serialization.errors import UnsupportedType
from liferaft.serialization.modes import Mode
from liferaft.serialization.readable.hiding import (
    NEEDS_MODEL,
    Hidden,
    as_response,
    check_writable,
    has_secret,
    is_secret,
    is_serializer,
    is_written_whole,
    requiring_hidden,
    serialized,
)
from liferaft.serialization.readable.masks import HiddenConverter, SecretConverter
from liferaft.serialization.readable.open_models import OpenModelConverter
from liferaft.serialization.records.classes import layout_of
from liferaft.serialization.records.layout import Layout
from liferaft.serialization.records.pydantic_models import has_extra_fields
from liferaft.serialization.types.custom import CustomCodec


class ReadableCompiler(Compiler):
    """Puts a model's extra fields beside its others, and hides the secrets in a `Mode.RESPONSE`.

    `returned` is for a request: the names of the records that a response of the gateway may have.
    With `is_for_schema`, the wire type of each record is a Struct, even if it cannot decode it.
    """

    def __init__(
        self,
        *arguments: Any,
        returned: frozenset[str] = frozenset(),
        is_for_schema: bool = False,
        **options: Any,
    ) -> None:
        super().__init__(*arguments, **options)
        self._returned = returned
        self._is_for_schema = is_for_schema

    def _compile_unwrapped(self, hint: Any, context: HintContext) -> Converter:
        if self._mode is Mode.RESPONSE:
            if is_secret(typing.get_origin(hint) or hint):
                return SecretConverter(hint, self._mode)
            for each in context.metadata:
                if isinstance(each, Hidden) and not each.needs_class:
                    return HiddenConverter(hint, self._mode, each.levels)
            is_shown = hint is not NoneType and not has_secret(hint)
            if is_shown and any(map(is_serializer, context.metadata)):
                raise UnsupportedType(NEEDS_MODEL)
            if is_written_whole(cls := typing.get_origin(hint) or hint):
                check_writable(*(each.hint for each in getattr(layout_of(hint), "fields", ())))
                codec = CustomCodec(cls, serialized, cls)
                return CustomConverter(
                    hint, self._mode, codec, self._compile(Any, HintContext(checks_limits=False))
                )
        return super()._compile_unwrapped(hint, context)

    def _record(self, hint: Any, layout: Layout) -> RecordConverter:
        if self._mode is Mode.RESPONSE:
            layout = as_response(layout)
        elif (typing.get_origin(hint) or hint).__name__ in self._returned:
            layout = requiring_hidden(layout, is_for_schema=self._is_for_schema)
        if has_extra_fields(layout) and not self._is_for_schema:
            return OpenModelConverter(hint, self._mode, layout, self._unknown, self._adapt)
        return super()._record(hint, layout)


class _RequestCompiler(ReadableCompiler, CheckingCompiler):
    """A request to the gateway is both JSON for people and a new value."""


def request_compiler(returned: frozenset[str]) -> CompilerKind:
    """Return the kind of compiler that the requests of one `sharing_records` block share."""
    kind = functools.partial(_RequestCompiler, returned=returned)
    return shared().get((_RequestCompiler, returned), lambda: kind)
