"""A server of SQL rows, and a client that checks them."""

import datetime as dt
import sys
from decimal import Decimal
from typing import Any

import liferaft

ROWS = [(number, Decimal(number), dt.date(2030, 1, 1), None) for number in range(50)]
DICTS = [dict(zip("abcd", each, strict=True)) for each in ROWS]


class Cursor:
    def rows(self) -> Any:
        return ROWS


class Database:
    @liferaft.idempotent
    def rows(self):
        return ROWS

    def echo(self, rows):
        return rows

    def cursor(self) -> Cursor:
        return Cursor()


def serve(address):
    with liferaft.serve(Database(), address) as server:
        print(server.address, flush=True)
        sys.stdin.read()


def check(database):
    """Make enough calls for the stub to open a line."""
    for _ in range(100):
        assert ROWS == database.rows()
    assert DICTS == database.echo(DICTS)
    assert ROWS == database.cursor().rows()
