"""`snapshot dump` decodes the states, histories and mail of actors."""

import json
from pathlib import Path
from typing import Any, ClassVar

import msgspec
import pytest

import liferaft
from liferaft.actors.mail import Failed
from liferaft.actors.store import ActorStore, failed
from liferaft.cli import main
from liferaft.cli.exits import ExitStatus
from liferaft.raft.types import Configuration
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.state.parts import StatePart
from liferaft.storage.disk import SystemDisk
from liferaft.storage.snapshots.file import SnapshotHead, write_snapshot
from tests.actors.store_bench import Bench, Hand, mail, report

Output = pytest.CaptureFixture[str]

HEAD = SnapshotHead("shop", 7, 2, Configuration(voters=("n1",)))
CONTROLS = "\x1b[2J\x9b\u202e"


class Room:
    liferaft_stored_as: ClassVar = {"title": "topic", "lines": "posts"}

    def __init__(self) -> None:
        self.title = ""
        self.lines: liferaft.History[str] = liferaft.History()

    def post(self, text: str, count: int) -> None:
        self.title = text
        self.lines.extend(f"{number} {text}" for number in range(count))
        liferaft.after(3600, self.post, "later", 0)


def write(store: object, directory: Path) -> str:
    path = str(directory / "backup")
    write_snapshot(SystemDisk(), path, HEAD, ReplicatedMachine({"ActorStore": store}).snapshot())
    return path


def dumped(path: str, capsys: Output) -> Any:
    capsys.readouterr()
    assert ExitStatus.OK == main.run(["snapshot", "dump", path])
    text = capsys.readouterr().out
    assert set(CONTROLS).intersection(text) <= set("[2J")
    return json.loads(text)["objects"]["ActorStore"]


def state_with(value: bytes) -> bytes:
    """Return a state whose attribute `x` has an encoded value."""
    return msgspec.msgpack.encode([{"x": b"\x92" + value + b"\x80"}])


@pytest.mark.slow
@pytest.mark.processes
def test_small_and_large_states_and_all_items_of_a_history_are_readable(
    tmp_path: Path, capsys: Output
) -> None:
    path = str(tmp_path / "backup")
    long = "x" * 2000
    with liferaft.Node(ActorStore, data=tmp_path / "data") as node:
        rooms = liferaft.Actors(Room, cluster=node.address)
        with liferaft.Worker([Room], cluster=node.address):
            rooms["large"].post(long, 30)
            rooms["small"].post(CONTROLS, 1)
        assert ["large", "small"] == [each.key for each in rooms.sizes()]
        rooms.close()
        assert ExitStatus.OK == main.run(["snapshot", "save", node.address, path, "--timeout=60"])

    store = dumped(path, capsys)

    large, small = store["_rows._table"]
    assert CONTROLS == small["state"]["topic"]
    assert {"text": "later", "count": 0} == small["timers"][0]["arguments"]
    assert long == large["state"]["topic"]
    posts = large["state"]["posts"]
    pages = [each for each in store["_pages._table"] if each["history"] == posts["history"]]
    items = [item for page in pages for item in page["items"]]
    assert [f"{number} {long}" for number in range(30)] == items + posts["tail"]


def test_the_arguments_of_waiting_and_failed_mail_are_readable(
    bench: Bench, tmp_path: Path, capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker = Hand(bench)
    for key, attempts in {"dead": 1, "retry": 2, "waiting": 0}.items():
        bench.submit(mail(key, "message", arguments=msgspec.msgpack.encode([{"to": key}, {}])))
        if attempts:
            monkeypatch.setattr(failed, "ATTEMPTS_MAX", attempts)
            worker.commit(report(worker.turn(), Failed, traceback="line 1"))

    store = dumped(write(bench.instance, tmp_path), capsys)

    dead, retry = store["_failed._table"]
    assert {"to": "dead"} == dead["mail"]["arguments"]
    assert "line 1" == dead["traceback"]
    assert {"to": "retry"} == retry["mail"]["arguments"]
    assert {"to": "waiting"} == store["_mailboxes.by_key"][0]["mails"][0]["arguments"]


@pytest.mark.parametrize(
    "state",
    [b"\xc1", state_with(b"\x91" * 100_000 + b"\0"), state_with(b"\xdd\xff\xff\xff\xff")],
    ids=["no MessagePack", "nested", "declared count"],
)
def test_a_state_that_does_not_decode_stays_bytes_and_hides_no_other(
    bench: Bench, tmp_path: Path, capsys: Output, state: bytes
) -> None:
    worker = Hand(bench)
    worker.run("bad", state=state)
    worker.run("good", state=state_with(b"\x07"))

    bad, good = dumped(write(bench.instance, tmp_path), capsys)["_rows._table"]

    assert "base64:" in str(bad["state"])  # Newer Pythons fail only at the deep attribute.
    assert {"x": 7} == good["state"]


@pytest.mark.parametrize("row", [7, [], [1, 2, 3, 4, 5]])
def test_a_forged_row_is_reported_as_damage(tmp_path: Path, row: int | list[int]) -> None:
    class Rows(StatePart):
        def __init__(self) -> None:
            self._table: list[list[int | list[int]]] = [[row]]

    class Forged:
        def __init__(self) -> None:
            self._rows = Rows()

        def touch(self) -> None: ...

    assert ExitStatus.DAMAGED == main.run(["snapshot", "dump", write(Forged(), tmp_path)])
