"""`Blob` as a part of a state: where it may be, and how it is found. See `replicated.blob`."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import msgspec

from liferaft.errors import InterfaceError
from liferaft.serialization.records.classes import field_names

_STEP_VALUES: Final = 4096
_SCALARS: Final = frozenset({str, bytes, int, float, bool, type(None)})
_COLLECTIONS: Final = (tuple, list, set, frozenset, deque)


class Blob(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """Names a value by its `BlobId`. The length of a blob is the size of that value in bytes."""

    id: bytes

    def __len__(self) -> int:
        # This repeats `storage.blobs.values.size_of`, which a client must not have to import.
        return int.from_bytes(self.id[-4:])


def check_no_blobs(method: str, classes: Iterable[type]) -> None:
    """Raise `InterfaceError` if the arguments or the result of a method can contain a `Blob`."""
    if Blob in classes:
        raise InterfaceError(
            f"{method} cannot take or return a Blob: a node keeps only the values that the"
            " attributes of its objects name. Pass the bytes"
        )


def blobs_in(value: object, on_step: Callable[[], None] = lambda: None) -> Iterator[bytes]:
    """Yield the id of each `Blob` in a value. Call `on_step` every few milliseconds."""
    visited = 0
    waiting: list[Iterable[object]] = [[value]]
    while waiting:
        visited += 1
        if visited % _STEP_VALUES == 0:
            on_step()
        for part in waiting.pop():
            if type(part) in _SCALARS:
                continue
            if type(part) is Blob:
                yield part.id
            else:
                waiting.append(_parts_of(part))


def _parts_of(value: Any) -> Iterable[object]:
    if isinstance(value, _COLLECTIONS):
        return value
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.astuple(value)
    if isinstance(value, dict):
        return value.items()
    return [getattr(value, name) for name in field_names(type(value))]
