"""The large results of everyday programs, and the class that returns them."""

import random
from dataclasses import dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any, Final

import pydantic

VALUES: Final = 2_000
"""The length of each list."""

FILE_BYTES: Final = 10_000_000

SqlRow = tuple[int, str, Decimal, datetime, str | None]


@dataclass
class Product:
    """A record as a dataclass."""

    id: int
    name: str
    price: float
    tags: list[str]


class ProductModel(pydantic.BaseModel):
    """The same record as a pydantic model."""

    id: int
    name: str
    price: float
    tags: list[str]


class Catalog:
    """Has one method for each shape. The values are made beforehand, so that is not measured."""

    def __init__(self) -> None:
        self._dicts: list[dict[str, Any]] = [
            {"id": number, "name": f"item {number}", "price": number / 7, "tags": ["a", "b"]}
            for number in range(VALUES)
        ]
        self._dataclasses = [Product(**each) for each in self._dicts]
        self._models = [ProductModel(**each) for each in self._dicts]
        self._rows = [_sql_row(number) for number in range(VALUES)]
        self._file = random.Random(0).randbytes(FILE_BYTES)

    def dataclasses(self) -> list[Product]:
        """Return dataclasses."""
        return self._dataclasses

    def dicts(self) -> Any:
        """Return dicts. liferaft treats `Any` like a missing annotation."""
        return self._dicts

    def models(self) -> list[ProductModel]:
        """Return pydantic models."""
        return self._models

    def rows(self) -> Any:
        """Return tuples as a database driver does, also without an annotation."""
        return self._rows

    def file(self) -> bytes:
        """Return random bytes."""
        return self._file


def _sql_row(number: int) -> SqlRow:
    created = datetime(2026, 1, 1) + timedelta(seconds=number)  # noqa: DTZ001 - as SQL's TIMESTAMP
    return number, f"item {number}", Decimal(number) / 100, created, None
