"""Texts of servers, clients and files do not control the terminal."""

import io
import json
import logging
import struct
import sys
import traceback
from collections.abc import Iterator
from pathlib import Path

import pytest

import liferaft
from liferaft.cli import main
from liferaft.cli.output import joined, print_data, progress_line
from liferaft.cli.streams import escaping_output
from liferaft.node.log_format import log_to_stderr
from liferaft.raft.types import Configuration
from liferaft.replicated.snapshot import write_sections
from liferaft.storage.disk import SystemDisk
from liferaft.storage.snapshots.backup_file import VERSION
from liferaft.storage.snapshots.file import SnapshotHead, write_snapshot

HOSTILE = "a\x1b[2J\r\x7f\x9b\u202eb"
SHOWN = r"a\x1b[2J\x0d\u007f\u009b\u202eb"


class Declared(Exception):
    pass


class Hostile:
    def text(self) -> str:
        return HOSTILE

    def fail(self, text: str = HOSTILE) -> None:
        raise ValueError(text)

    def refuse(self) -> None:
        raise liferaft.Refused(HOSTILE)

    @liferaft.raises(Declared)
    def declared(self, text: str = HOSTILE) -> None:
        raise Declared(text)

    @liferaft.raises(Declared)
    def caused(self) -> None:
        raise Declared from SyntaxError("bad", ("file", 1, 1, HOSTILE))


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.fixture
def address() -> Iterator[str]:
    with liferaft.serve(Hostile(), Hostile, "127.0.0.1:0") as server:
        yield server.address


def test_json_is_escaped_and_keeps_its_value(
    address: str, capsys: pytest.CaptureFixture[str]
) -> None:
    main.run(["call", address, "text"])

    printed = capsys.readouterr().out
    assert printed.rstrip("\n").isprintable()
    assert HOSTILE == json.loads(printed)


def test_the_error_of_a_command_is_escaped(
    address: str, capsys: pytest.CaptureFixture[str]
) -> None:
    main.run(["call", address, "fail"])

    assert r"liferaft: ValueError: a\x1b[2J\x0d\u007f\u009b\u202eb" in capsys.readouterr().err


@pytest.mark.parametrize("method", ["fail", "refuse", "declared", "caused"])
def test_an_uncaught_exception_is_escaped(address: str, method: str) -> None:
    stub = liferaft.connect(Hostile, address)
    with pytest.raises((liferaft.LiferaftError, Declared)) as caught:
        getattr(stub, method)()
    liferaft.close(stub)

    printed = "".join(traceback.format_exception(caught.value))
    assert SHOWN in printed
    assert printed.replace("\n", "").isprintable()


def test_an_exception_with_the_line_ends_of_http_arrives_unchanged(address: str) -> None:
    stub = liferaft.connect(Hostile, address)
    with pytest.raises(Declared) as caught:
        stub.declared("line\r\n")
    liferaft.close(stub)

    assert Declared is caught.type
    assert "line\r\n" == str(caught.value)


def test_a_client_cannot_forge_a_line_of_the_log(
    address: str, caplog: pytest.LogCaptureFixture
) -> None:
    stub = liferaft.connect(Hostile, address)
    with pytest.raises(liferaft.RemoteError):
        stub.fail(f"{HOSTILE}\nERROR forged")
    liferaft.close(stub)

    assert f"{SHOWN}\n  ERROR forged" in caplog.text


def test_the_log_of_a_node_escapes_the_records_of_all_loggers(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(logging.root, "handlers", [])
    log_to_stderr(logging.root.level, "text", "n1")

    logging.getLogger("liferaft.cluster").error("from %s", f"{HOSTILE}\nERROR forged")

    assert capsys.readouterr().err.endswith(f"from {SHOWN}\n  ERROR forged\n")


def test_data_is_exact_in_a_pipe(capsysbinary: pytest.CaptureFixture[bytes]) -> None:
    with escaping_output():
        print_data(b"\x1b\r\xff")

    assert b"\x1b\r\xff\n" == capsysbinary.readouterr().out


def test_data_is_escaped_on_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdout", terminal := Terminal())

    with escaping_output():
        print_data(HOSTILE.encode())

    assert f"{SHOWN}\n" == terminal.getvalue()


@pytest.mark.slow
def test_progress_and_help_keep_their_own_control_characters(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys, "stdout", terminal := Terminal())
    monkeypatch.setattr(sys, "stderr", terminal)

    with escaping_output(), progress_line() as show:
        show("1 %")
    main.run(["kv", "--help"])

    assert terminal.getvalue().startswith("1 %\r")
    assert "\x1b[1m" in terminal.getvalue()


def test_a_name_cannot_add_a_line() -> None:
    assert "cluster: a\\nhealth: ok\nleader: n1" == joined(["cluster: a\nhealth: ok", "leader: n1"])


def test_the_names_in_a_backup_are_escaped(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file, name = tmp_path / "backup", "a\x1b[2J\nforged"
    head = SnapshotHead(name, 1, 1, Configuration(voters=(name,)))
    write_snapshot(SystemDisk(), str(file), head, write_sections([]))
    snapshot = file.read_bytes()
    file.write_bytes(struct.pack("<8sIQ", b"LIFEBACK", VERSION, len(snapshot)) + snapshot)

    main.run(["snapshot", "status", str(file)])

    assert capsys.readouterr().out.endswith("its voters were a\\x1b[2J\\nforged\n")
