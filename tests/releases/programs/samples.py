"""The values that the programs write and expect."""

import datetime as dt
from collections import Counter, OrderedDict, defaultdict, deque
from decimal import Decimal
from fractions import Fraction
from ipaddress import ip_address
from pathlib import PurePosixPath, PureWindowsPath
from uuid import UUID
from zoneinfo import ZoneInfo

from warehouse import Address, Customer, Line, Status

KIB = 1024
MIB = 1024 * KIB

TEA = Line("tea", Decimal("1.10"))
JAM = Line("Grüße 🍓", Decimal(22) / 7, dt.datetime(2026, 10, 25, 2, 30, fold=1))  # noqa: DTZ001

ANN = Customer(
    name="Ann",
    address=Address(City="bern"),
    status=Status.PAID,
    credit=5,
    extra={"rows": [(row, Decimal(row), dt.date(2026, 1, 2)) for row in range(200)]},
)

STANDARD_VALUES = [
    *(None, True, 2**64 - 1, -(2**63), -0.0, float("inf"), 1j, "\0é🍓", b"\xff", bytearray(b"a")),
    *((1, (2,)), [[], {}], {(1, "a"): None, dt.date.max: dt.date.min}, slice(1, None)),
    *(Counter("aab"), OrderedDict(b=1, a=2), deque([1, 2], 2), defaultdict(list, a=[1])),
    *(dt.time(1, 2, 3, 4), dt.timedelta(-1, 2, 3), UUID(int=7), Decimal("1.10E-7")),
    dt.datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Zurich")),
    *(Fraction(10**640 - 1, 10**640 - 3), ip_address("::1"), ip_address("127.0.0.1")),
    *(PurePosixPath("/a/b"), PureWindowsPath("C:/a")),
]
