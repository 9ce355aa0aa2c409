"""NaN and the infinities in JSON, which has no such numbers: "nan", "inf" and "-inf".

msgspec would write `null` for them, which a reader takes for None. A request cannot have these
strings, because a NaN passes a method's own checks, such as `if amount > balance: raise`.
"""

import contextlib
import math
import re
from typing import Any, Final

import msgspec

_PACKED: Final = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]")
"""The start of such a number in MessagePack. Other data may have these bytes too."""


def encode_json(packed: Any) -> bytes:
    """Return a packed value as JSON, with a string for each number that is not finite."""
    data = msgspec.json.encode(packed)
    if b"null" not in data:
        return data
    # Most of these are None. MessagePack shows that many times faster than a walk in Python.
    with contextlib.suppress(OverflowError):  # It has no large integers.
        if not _PACKED.search(msgspec.msgpack.encode(packed)):
            return data
    parts = msgspec.to_builtins(packed, builtin_types=[msgspec.Raw], str_keys=True)
    return msgspec.json.encode(_with_words(parts))


def _with_words(value: Any) -> Any:
    if type(value) is dict:
        return {key: _with_words(each) for key, each in value.items()}
    if type(value) in (list, tuple):
        return list(map(_with_words, value))
    return str(value) if type(value) is float and not math.isfinite(value) else value
