"""A misspelled option is not stored as a value."""

import io

import pytest

import liferaft
from liferaft.cli.commands import queue
from liferaft.cli.main import run
from liferaft.cli.values import read_value
from liferaft.recipes.helpers.values import CHECKED_MARK


@pytest.mark.parametrize("command", ["kv", "queue"])
def test_an_unknown_option_is_refused(command, socket_path, capsys):
    address = f"--address=unix:{socket_path}"
    assert 2 == run([command, "put", "name", "--dealy=5", address, "--timeout=0.1"])
    assert "--dealy is not an option" in capsys.readouterr().err


@pytest.mark.parametrize("command", ["kv", "queue"])
def test_a_hyphen_is_not_stored_in_place_of_standard_input(command, socket_path, capsys):
    assert 2 == run([command, "put", "name", "-", f"--address=unix:{socket_path}", "--timeout=0.1"])
    assert "leave the value out" in capsys.readouterr().err


@pytest.mark.parametrize("words", ["-5", "-- -", "--", "-----BEGIN", "-- --verbose"])
def test_a_value_may_begin_with_a_hyphen(words):
    typed = words.split()
    assert typed[-1].encode() == read_value(typed[-1], typed)


def test_a_job_with_a_byte_order_mark_is_still_json(monkeypatch):
    jobs = []

    class Stub:
        def put(self, _name, data, *_):
            jobs.append(data)
            return 1, True

    monkeypatch.setattr(liferaft.Client, "connect", lambda *_: Stub())
    monkeypatch.setattr(queue, "close", lambda _: None)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b'\xef\xbb\xbf{"a":1}')))
    assert 0 == run(["queue", "put", "mail"])
    assert [CHECKED_MARK + b'{"a":1}'] == jobs
