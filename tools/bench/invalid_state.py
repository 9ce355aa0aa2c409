"""Measures the snapshot of the largest invalid state that a node still stores. Needs Linux.

For each kind of value, a state is filled to 97 % of `graph.MEMORY_BYTES_MAX`. It is then written
and loaded, once valid and once with a wrong value in its last attribute. Each measurement has its
own process, and reports the CPU time and the growth of the peak resident memory.
"""

import argparse
import datetime as dt
import gc
import math
import multiprocessing
import re
import tempfile
import time
from collections import OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

import pydantic
from typing_extensions import override

from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.state import graph
from liferaft.replicated.state.encoding import PlainState

MIB: Final = 1024 * 1024


@dataclass
class Order:
    """A small record."""

    number: int
    customer: str
    cents: int
    is_paid: bool


class Model(pydantic.BaseModel):
    """A small model."""

    number: int
    customer: str


@dataclass
class Link:
    """In the invalid state, all links form one chain."""

    following: "Link | None" = None


KINDS: Final[dict[str, tuple[Any, Callable[[int], object]]]] = {
    "records": (Order, lambda n: Order(n, f"customer {n}", 1000 + n, is_paid=False)),
    "models": (Model, lambda n: Model(number=n, customer=f"customer {n}")),
    "chain": (Link, lambda _: Link()),
    "numbers": (float, lambda n: n + 0.5),
    "texts": (str, lambda n: f"{n:1000}"),
    "accents": (str, lambda n: f"{n:é>1000}"),
    "lists": (list[int], lambda _: []),
    "dicts": (dict[str, int], lambda n: {"number": n}),
    "ordered": (OrderedDict[int, int], lambda n: OrderedDict({n: n})),
    "deques": (deque[int], lambda n: deque([n])),
    "sets": (set[int], lambda n: set(range(n, n + 20))),
    "paths": (Path, lambda n: Path(f"/uploads/{n:032}/{n:064}/{n}.pdf")),
    "dates": (tuple[dt.date, Decimal], lambda n: (dt.date.fromordinal(n + 1), Decimal(n))),
}
"""The type of an item of the state, and the function that makes the item with a number."""


class Shop:
    """`machine_with` gives the attribute `items` its type."""

    liferaft_ignores_set_order = True

    def close(self) -> None:
        """Do nothing: a replicated class needs a method."""


class Cost(NamedTuple):
    """The CPU time of a step, and by how much it has raised the peak memory."""

    seconds: float
    memory_bytes: int


class _Meter(graph.MemoryBudget):
    spent_bytes = 0

    @override
    def spend(self, size_bytes: int, cause: str = "") -> None:
        self.spent_bytes += size_bytes


def machine_with(kind: str, count: int, *, is_valid: bool) -> ReplicatedMachine:
    """Return a machine whose object has `count` items of this kind."""
    hint, make = KINDS[kind]
    annotations = {"items": list.__class_getitem__(hint), "cents": int}
    shop = type("Shop", (Shop,), {"__annotations__": annotations})()
    machine = ReplicatedMachine({"Shop": shop})
    shop.items = [make(number) for number in range(count)]
    shop.cents = 1 if is_valid else 0.9
    if kind == "chain" and not is_valid:
        for number in range(1, count):
            shop.items[number - 1].following = shop.items[number]
    return machine


def largest_count(kind: str) -> int:
    """Return how many items nearly use up the limit."""
    sample = 5000
    fixed_bytes = _estimated_bytes(kind, 0)
    item_bytes = (_estimated_bytes(kind, sample) - fixed_bytes) / sample
    return int(0.97 * (graph.MEMORY_BYTES_MAX - fixed_bytes) / item_bytes)


def _estimated_bytes(kind: str, count: int) -> int:
    state = machine_with(kind, count, is_valid=False).objects["Shop"].state
    assert isinstance(state, PlainState)
    meter = _Meter(math.inf)
    deque(graph.write_graph(state, meter), maxlen=0)
    return meter.spent_bytes


def _peak_bytes() -> int:
    [kibibytes] = re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text("ascii"))
    return 1024 * int(kibibytes)


def _cost_of(step: Callable[[], object]) -> Cost:
    gc.disable()  # as in the forked process of a node
    Path("/proc/self/clear_refs").write_text("5", "ascii")  # This resets the peak.
    before_bytes = _peak_bytes()
    began = time.process_time()
    step()
    return Cost(time.process_time() - began, _peak_bytes() - before_bytes)


def _write(kind: str, count: int, path: Path, *, is_valid: bool) -> Cost:
    machine = machine_with(kind, count, is_valid=is_valid)
    with path.open("wb") as file:
        return _cost_of(lambda: file.writelines(machine.snapshot()))


def _load(kind: str, path: Path) -> Cost:
    machine = machine_with(kind, 0, is_valid=True)
    with path.open("rb") as file:
        return _cost_of(lambda: machine.prepare(iter(partial(file.read, MIB), b"")))


def measure(kind: str, count: int, *, is_valid: bool) -> tuple[Cost, Cost]:
    """Return the costs of writing a snapshot, and of loading it."""
    processes = multiprocessing.get_context("spawn").Pool(1, maxtasksperchild=1)
    with tempfile.TemporaryDirectory() as directory, processes:
        path = Path(directory, "snapshot")
        writing = processes.apply(partial(_write, kind, count, path, is_valid=is_valid))
        return writing, processes.apply(_load, (kind, path))


def main() -> None:
    """Print one line for each kind of value."""
    parser = argparse.ArgumentParser("python -m tools.bench.invalid_state", description=__doc__)
    parser.add_argument("--kind", action="append", choices=KINDS, help="default: all")
    kinds = parser.parse_args().kind or KINDS
    titles = "write valid", "load valid", "write invalid", "load invalid"
    print(f"{'':8}{'items':>10}", *(f"{each:>17}" for each in titles))
    for kind in kinds:
        count = largest_count(kind)
        costs = *measure(kind, count, is_valid=True), *measure(kind, count, is_valid=False)
        cells = (f"{each.seconds:6.1f} s {each.memory_bytes / MIB:4.0f} MiB" for each in costs)
        print(f"{kind:8}{count:10,}", *cells, flush=True)


if __name__ == "__main__":
    main()
