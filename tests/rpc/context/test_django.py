"""No call of a serial object joins the transaction of another. Django runs in its own process."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.processes]

SHOP = """
import threading
from collections.abc import Iterator

import django, liferaft
from django.conf import settings
from django.db import connection, transaction

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}})
django.setup()
connection.cursor().execute("CREATE TABLE orders (id)")
is_uploading = threading.Event()
has_ordered = threading.Event()
has_rolled_back = threading.Event()

class Shop:
    def order(self) -> Iterator[str]:
        connection.cursor().execute("INSERT INTO orders VALUES (1)")
        has_ordered.set()
        yield "committed"

    def export(self) -> Iterator[bytes]:
        try:
            with transaction.atomic():
                yield from [bytes(100_000)] * 100
        finally:
            has_rolled_back.set()

    def export_by_hand(self) -> Iterator[bytes]:
        transaction.set_autocommit(False)
        try:
            yield from [bytes(100_000)] * 100
        finally:
            transaction.rollback()
            transaction.set_autocommit(True)
            has_rolled_back.set()

    def upload(self, rows: Iterator[int]) -> None:
        with transaction.atomic():
            is_uploading.set()
            list(rows)
            transaction.set_rollback(True)

    def count(self) -> int:
        return connection.cursor().execute("SELECT count(*) FROM orders").fetchone()[0]

with liferaft.serve(Shop(), "127.0.0.1:0") as server:
    shop = liferaft.connect(Shop, server.address, timeout=60)
"""

EXPORT = """
    blocks = shop.export()
    next(blocks)
    order = shop.order()
    has_ordered.wait(0.5)  # This times out, unless the order joins the transaction.
    blocks.close()
    has_rolled_back.wait()
    print(*order, shop.count())
"""

UPLOAD = """
    orders = []

    def rows():
        is_uploading.wait()
        orders.append(shop.order())
        has_ordered.wait(0.5)  # This times out, unless the order joins the transaction.
        yield 1

    shop.upload(rows())
    print(*orders[0], shop.count())
"""


@pytest.mark.parametrize(
    "program",
    [EXPORT, EXPORT.replace("export", "export_by_hand"), UPLOAD],
    ids=["a stream that yields", "without autocommit", "a method that waits for an item"],
)
def test_a_transaction_is_not_shared(program: str, tmp_path: Path) -> None:
    command = [sys.executable, "-c", SHOP + program]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)

    assert "committed 1" in ended.stdout
