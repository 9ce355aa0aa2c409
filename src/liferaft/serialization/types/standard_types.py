"""The standard library's types that have no items, and the codecs of those that msgspec lacks.

A row of `STANDARD_CODECS` makes a type work as an annotation, under `Any`, in JSON and in stored
state. The conditions:

- Its values are immutable, and their `repr` shows the whole value. A stored value is compared with
  the decoded one by its `repr`.
- Annotate the result of the function that encodes a value, or use a class such as `str` as that
  function. Received data is checked against this type before it is decoded.
- The data comes from the network. The function that decodes it may raise any exception, but its
  time and its result must be bounded by the size of the data. So `range` and IP networks have no
  row: a few bytes can stand for billions of items.

The name of the class is sent and stored with a value under `Any`, and in the tag of a union.
"""

import datetime as dt
import re
from decimal import Decimal
from fractions import Fraction
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path, PurePosixPath, PureWindowsPath
from types import EllipsisType, NoneType
from typing import Final
from uuid import UUID

from liferaft.serialization.types.custom import CustomCodec

# msgspec supports these three groups itself.
BASIC: Final = frozenset({NoneType, bool, int, float, str, bytes})
BUFFERS: Final = (bytes, bytearray, memoryview)
TEXTUAL: Final = (dt.datetime, dt.date, dt.time, dt.timedelta, UUID, Decimal)

_DIGITS_MAX: Final = 640
"""Every process can read this many digits, with any `sys.set_int_max_str_digits`."""

_TOO_LARGE: Final = 10**_DIGITS_MAX
_DIGITS: Final = f"[0-9]{{1,{_DIGITS_MAX}}}"
_FRACTION: Final = re.compile(f"-?{_DIGITS}(/{_DIGITS})?")


def _encode_fraction(value: Fraction) -> str:
    if max(abs(value.numerator), value.denominator) >= _TOO_LARGE:
        raise ValueError(f"a part of the fraction has more than {_DIGITS_MAX} digits: round it")
    return str(value)


def _decode_fraction(text: str) -> Fraction:
    # `Fraction` also takes an exponent, and would compute all digits of 1e999999999.
    if not _FRACTION.fullmatch(text):
        raise ValueError(f"Expected a fraction such as 1/3, with up to {_DIGITS_MAX} digits a part")
    return Fraction(text)


def _encode_slice(value: slice) -> tuple[int | None, int | None, int | None]:
    return value.start, value.stop, value.step


_PATHS: Final = (Path, type(Path()), PurePosixPath, PureWindowsPath)

STANDARD_CODECS: Final[dict[type, CustomCodec]] = {
    **{cls: CustomCodec(cls, str, cls) for cls in (complex, IPv4Address, IPv6Address, *_PATHS)},
    Fraction: CustomCodec(Fraction, _encode_fraction, _decode_fraction),
    slice: CustomCodec(slice, _encode_slice, lambda parts: slice(*parts)),
    EllipsisType: CustomCodec(EllipsisType, lambda _: None, lambda _: ...),
}
