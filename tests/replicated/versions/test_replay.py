"""A replay after the wall clock has moved gives the same state, or the class is refused."""

import importlib
import itertools
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from liferaft.errors import InterfaceError
from liferaft.replicated.machine import ReplicatedMachine
from tests.replicated.commands import ALICE, Log, result_of

MODULE = """
import time
from dataclasses import dataclass
from typing import Annotated, NamedTuple, TypedDict
import attrs, liferaft, msgspec, pydantic

def check(at):
    if at <= {clock}:
        raise ValueError("this time has passed")
    return at

{record}

class Book:
    def __init__(self) -> None:
        self.count = 0

    def book(self, booking: Booking, at: float) -> None:
        {command}
        self.count += 1
"""

POST_INIT = "    at: float\n    def __post_init__(self): check(self.at)\n"
SLOT = "@dataclass\nclass Slot:\n" + POST_INIT
ATTRS = "@attrs.define\nclass Booking:\n"
MODEL = "class Booking(pydantic.BaseModel):\n"
PLAIN = "class Booking:\n    def __init__(self, at): self.at = check(at)\n"
AT = {"at": 200.0}
RECORDS: dict[str, tuple[str, Any]] = {
    "dataclass": ("@dataclass\nclass Booking:\n" + POST_INIT, AT),
    "Struct": ("class Booking(msgspec.Struct):\n" + POST_INIT, AT),
    "attrs hook": (ATTRS + POST_INIT.replace("__post", "__attrs_post"), AT),
    "attrs validator": (
        ATTRS + "    at: float = attrs.field(validator=lambda *a: check(a[2]))",
        AT,
    ),
    "model": (MODEL + "    at: Annotated[float, pydantic.AfterValidator(check)]", AT),
    "pydantic's dataclass": ("@pydantic.dataclasses.dataclass\nclass Booking:\n" + POST_INIT, AT),
    "named tuple": (SLOT + "class Booking(NamedTuple):\n    slot: Slot", [AT]),
    "typed dict": (SLOT + "class Booking(TypedDict):\n    slot: Slot", {"slot": AT}),
    "codec": (PLAIN + "liferaft.codec(Booking, lambda booking: booking.at, Booking)", 200.0),
}
"""The source of each kind of record, and an encoded booking for the time 200."""

_numbers = itertools.count()


class Replay:
    """Books at the time 100, and replays the log at the time 300."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self._folder = folder
        self._monkeypatch = monkeypatch
        self._wall = 100.0
        monkeypatch.syspath_prepend(folder)
        monkeypatch.setattr(time, "time", lambda: self._wall)

    def outcome(self, kind: str, clock: str, command: str = "pass") -> str:
        record, booking = RECORDS[kind]
        cls = self._load(MODULE.format(record=record, clock=clock, command=command))
        first, second = cls(), cls()
        try:
            machine = ReplicatedMachine({"Book": first})
        except InterfaceError as error:
            return "refused" if "move this code into the command" in str(error) else str(error)
        log = Log()
        entries = [log.opening(ALICE), log.call(ALICE, 1, "book", booking, 200.0)]
        result_of([*map(machine.apply, entries)][-1])

        self._wall = 300.0
        replayed = ReplicatedMachine({"Book": second})
        for entry in entries:
            replayed.apply(entry)
        return "equal" if (first.count, second.count) == (1, 1) else "lost"

    def _load(self, source: str) -> Any:
        name = f"replay_{next(_numbers)}"
        (self._folder / f"{name}.py").write_text(source)
        importlib.invalidate_caches()
        self._monkeypatch.setitem(sys.modules, name, importlib.import_module(name))
        return sys.modules[name].Book


@pytest.fixture
def replay(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Replay:
    return Replay(tmp_path, monkeypatch)


@pytest.mark.parametrize("kind", RECORDS)
def test_a_hook_that_reads_the_clock_loses_no_write_in_a_replay(replay: Replay, kind: str) -> None:
    assert replay.outcome(kind, clock="time.time()") in ("refused", "equal")


@pytest.mark.parametrize("kind", RECORDS)
def test_a_check_that_has_moved_into_the_command_survives_a_replay(
    replay: Replay, kind: str
) -> None:
    assert "equal" == replay.outcome(kind, clock="0", command="assert at > liferaft.now()")
