"""The excerpt in docs/guides/remote-objects/streams.md."""

import contextlib
import sqlite3
from collections.abc import Generator, Iterator

import liferaft


class Customers:
    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db

    def names(self) -> Iterator[str]:
        with contextlib.closing(self._rows()) as rows:
            for (name,) in rows:
                yield name

    def _rows(self) -> Generator[tuple[str], None, None]:
        with self._db:  # rolls back if the generator is closed early
            self._db.execute("BEGIN")
            yield from self._db.execute("SELECT name FROM customers")

    def is_in_transaction(self) -> bool:
        return self._db.in_transaction


class CustomersWithoutCollection(Customers):
    """Keeps the inner generator, which reference counting would close even without `closing`."""

    def _rows(self) -> Generator[tuple[str], None, None]:
        self._kept = super()._rows()
        return self._kept


def test_a_dropped_stream_leaves_no_transaction_to_the_next_call() -> None:
    name = "x" * 100_000  # Forty of these are more than the server computes in advance.
    with contextlib.closing(sqlite3.connect(":memory:", check_same_thread=False)) as db:
        db.execute("CREATE TABLE customers (name)")
        db.executemany("INSERT INTO customers VALUES (?)", [(name,)] * 40)
        db.commit()
        with liferaft.serve(CustomersWithoutCollection(db), "127.0.0.1:0") as server:
            customers = liferaft.connect(Customers, server.address)
            first = next(customers.names())
            is_in_transaction = customers.is_in_transaction()
            liferaft.close(customers)

    assert name == first
    assert not is_in_transaction
