"""A snapshot as plain data."""

import base64
import datetime as dt
import json
import math
from dataclasses import dataclass
from pathlib import Path
from zoneinfo import ZoneInfo

import msgspec
import pytest

from liferaft.cli import main
from liferaft.raft.types import Configuration
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.sessions import DROPPED
from liferaft.storage.disk import SystemDisk
from liferaft.storage.snapshots.file import SnapshotHead, write_snapshot
from tests.replicated.commands import ALICE, Log


@dataclass(frozen=True)
class Point:
    x: int


class Mixed:
    def __init__(self) -> None:
        self.long: list[int] = list(range(5000))
        self.wide: dict[int, None] = dict.fromkeys(range(5000))
        self.keys: dict[tuple[int, bytes], bytes] = {(1, b"a"): b"\xff"}
        self.records: dict[Point, int] = {Point(x): 2 for x in range(5000)}
        self.when: dt.datetime = dt.datetime(2026, 1, 2, tzinfo=ZoneInfo("Europe/Paris"))
        self.utc: dt.datetime = dt.datetime(2026, 1, 2, tzinfo=dt.UTC)
        self.limit = math.inf

    def touch(self) -> None: ...


@pytest.mark.slow
def test_every_value_becomes_json_and_a_damaged_file_is_refused(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path, machine = tmp_path / "backup", ReplicatedMachine({"Mixed": Mixed()})
    head = SnapshotHead("shop", 7, 2, Configuration(voters=("n1",)))
    write_snapshot(SystemDisk(), str(path), head, machine.snapshot())

    assert 0 == main.run(["snapshot", "dump", str(path)])
    dumped = json.loads(capsys.readouterr().out)
    state = dumped["objects"]["Mixed"]
    assert ("shop", 7, []) == (dumped["cluster"], dumped["index"], dumped["timers"])
    assert (list(range(5000)), 5000) == (state["long"], len(state["wide"]))
    assert ({'[1,"a"]': "base64:/w=="}, "inf") == (state["keys"], state["limit"])
    assert "Europe/Paris" in state["when"]
    assert state["utc"].startswith("2026-01-02T00:00:00")
    pieces = [base64.b64decode(each) for each in state["records"]["msgpack"]]
    assert 5000 == sum(len(msgspec.msgpack.decode(each, type=dict[Point, int])) for each in pieces)
    path.write_bytes(path.read_bytes()[:-1])
    assert 6 == main.run(["snapshot", "dump", str(path)])


class Addresses:
    def __init__(self) -> None:
        self.by_name: dict[str, str] = {}

    def add(self, name: str, address: str) -> None:
        self.by_name[name] = address

    def pop(self, name: str) -> str:
        return self.by_name.pop(name)


def test_deleted_data_appear_if_a_stored_reply_has_them(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path, machine, log = tmp_path / "backup", ReplicatedMachine({"Book": Addresses()}), Log()
    machine.apply(log.opening(ALICE))
    machine.apply(log.call(ALICE, 1, "add", "ann", "ann@example.com"))
    machine.apply(log.call(ALICE, 2, "pop", "ann"))
    machine.apply(log.call(ALICE, 3, "add", "bob", "bob@example.com"))
    machine.sessions._sessions[ALICE].replies[3] = DROPPED
    head = SnapshotHead("shop", 4, 1, Configuration(voters=("n1",)))
    write_snapshot(SystemDisk(), str(path), head, machine.snapshot())

    assert 0 == main.run(["snapshot", "dump", str(path)])
    dumped = json.loads(capsys.readouterr().out)
    assert {"by_name": {"bob": "bob@example.com"}} == dumped["objects"]["Book"]
    assert "ann@example.com" in dumped["replies"][-1]
