"""The fuzz target for the snapshot of an invalid state."""

import datetime as dt
import enum
import functools
from collections import Counter, defaultdict, deque
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, NamedTuple

import msgspec

from liferaft.errors import ConfigurationError, DamagedSnapshot
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.snapshot import SectionKind, read_sections, write_sections
from tests.fuzz.target import Target, join, pieces

KINDS = (SectionKind.GRAPH, SectionKind.TOKENS, SectionKind.PIECE, SectionKind.MORE)


class Color(enum.Enum):
    RED = 1


@dataclass
class Folder:
    parent: Any = None


class Label(msgspec.Struct, frozen=True):
    text: str = ""


class Point(NamedTuple):
    x: Any


class Holder:
    liferaft_ignores_set_order = True

    def __init__(self) -> None:
        self.value: int = 0

    def close(self) -> None: ...


def sections_with(value: object) -> list[tuple[SectionKind, bytes]]:
    holder = Holder()
    machine = ReplicatedMachine({"Holder": holder})
    vars(holder)["value"] = value
    return list(read_sections(machine.snapshot()))


@functools.cache
def heads() -> list[tuple[SectionKind, bytes]]:
    return [each for each in sections_with(0) if each[0] not in KINDS]


def run_graph(data: bytes) -> None:
    """The pieces are the sections of an object. A state that loads can be stored again.

    The first byte of each piece selects the kind of its section.
    """
    sections = [(KINDS[piece[0] % len(KINDS)], piece[1:]) for piece in pieces(data)]
    machine = ReplicatedMachine({"Holder": Holder()})
    chunks = write_sections(heads() + sections)
    try:
        prepared = machine.prepare(chunks)
    except (DamagedSnapshot, ConfigurationError):
        return
    prepared.install()
    list(machine.snapshot())


def graph_examples() -> Iterable[bytes]:
    heads()  # The first input must not pay for it.
    folder = Folder()
    folder.parent = [folder, Point(folder)]
    for value in (
        0.5,
        folder,
        {Label("a"): (2**70, b"b", None), Color.RED: dt.date(2020, 1, 1)},
        [deque([1], 2), defaultdict(list), Counter("a"), {1}, frozenset("a")],
    ):
        own = [each for each in sections_with(value) if each[0] in KINDS]
        yield join(bytes([KINDS.index(kind)]) + body for kind, body in own)


TARGETS = (Target("graph", run_graph, graph_examples),)
