"""Recognizes the annotations that declare a stream, such as `Iterator[int]`."""

import typing
from collections import abc
from collections.abc import Mapping
from typing import Any

_STREAMS: Mapping[Any, bool] = {
    abc.Iterator: False,
    abc.Iterable: False,
    abc.Generator: False,
    abc.AsyncIterator: True,
    abc.AsyncIterable: True,
    abc.AsyncGenerator: True,
}
"""Maps each type that declares a stream to whether that stream is async."""


class StreamType(typing.NamedTuple):
    """An annotation such as `AsyncIterator[int]`."""

    item: Any
    is_async: bool

    @staticmethod
    def of(hint: Any) -> "StreamType | None":
        """Return the stream type of an annotation, or None for any other annotation."""
        origin = typing.get_origin(hint) or hint
        if origin not in _STREAMS:
            return None
        arguments = typing.get_args(hint)
        return StreamType(arguments[0] if arguments else Any, _STREAMS[origin])
