"""A peer of 0.1.0 never gets a table. It would refuse one, because it does not know the name."""

import importlib
from contextlib import contextmanager
from unittest import mock

import pytest

import liferaft
from liferaft.serialization.results import tables
from tests.releases.installations import PRESENT, PROGRAMS
from tests.support.running import output_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@contextmanager
def served(installation, address="127.0.0.1:0"):
    with installation.start("-c", f"import rows; rows.serve({address!r})") as process:
        yield output_of(process).readline().strip()


def test_an_old_client_gets_rows_beside_a_new_one(first, monkeypatch):
    monkeypatch.syspath_prepend(PROGRAMS)
    rows = importlib.import_module("rows")
    with served(PRESENT) as address, liferaft.connect(rows.Database, address, timeout=60) as new:
        rows.check(new)

        connect = f"liferaft.connect(rows.Database, {address!r}, timeout=60)"
        first.run("-c", f"import liferaft, rows; rows.check({connect})")


def test_a_new_client_follows_its_server_to_the_old_release_and_back(first, monkeypatch):
    monkeypatch.syspath_prepend(PROGRAMS)
    rows = importlib.import_module("rows")
    address, database, counts = "127.0.0.1:0", None, []
    for installation in (PRESENT, first, PRESENT):
        with (
            served(installation, address) as address,
            mock.patch.object(tables, "_decode_parts", side_effect=tables._decode_parts) as decode,
        ):
            database = database or liferaft.connect(rows.Database, address, timeout=60)
            rows.check(database)
            counts.append(decode.call_count)
    liferaft.close(database)

    assert [101, 0, 101] == counts
