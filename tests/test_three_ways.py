"""The same calls have the same results and errors in a served, a replicated and an actor class."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, nullcontext
from dataclasses import dataclass
from typing import Any

import pytest

import liferaft
from liferaft.actors.store import ActorStore
from liferaft.testing import LocalClusterFactory, RunningCluster

pytestmark = [pytest.mark.slow, pytest.mark.processes]


class Overdrawn(Exception):
    pass


class Account:
    def __init__(self) -> None:
        self.cents = 0

    @liferaft.raises(Overdrawn)
    def add(self, cents: int = 1) -> int:
        self._begin()
        if self.cents + cents < 0:
            raise Overdrawn(f"only {self.cents} cents")
        self.cents += cents
        return self.cents

    def divide(self, parts: int) -> None:
        self.cents //= parts

    @liferaft.query
    def share(self, parts: int) -> int:
        self._begin()
        return self.cents // parts

    @liferaft.query
    def give_up(self) -> None:
        raise liferaft.DeadlineExceeded("the method has noticed the deadline first")

    def _begin(self) -> None:
        pass


gate = threading.Lock()


class GatedAccount(Account):
    """The test delays these methods by holding `gate`. A node is paused instead."""

    def _begin(self) -> None:
        with gate:
            pass


@dataclass
class Row:
    method: str
    arguments: tuple[object, ...]
    expected: object
    """The result, or the exact class of the exception."""
    text: str = ""
    is_late: bool = False


TABLE = [
    Row("add", (9,), 9),
    Row("add", (), 10),
    Row("share", (2,), 5),
    Row("divide", (1,), None),
    Row("add", (-11,), Overdrawn, "only 10 cents"),
    Row("divide", (0,), liferaft.RemoteError, "by zero"),
    Row("share", (0,), liferaft.RemoteError, "by zero"),
    Row("add", ("ten",), liferaft.InvalidArgument, "cents"),
    Row("add", (1, 2), TypeError),
    Row("give_up", (), liferaft.DeadlineExceeded, "noticed the deadline"),
    Row("share", (1,), liferaft.DeadlineExceeded, is_late=True),
    Row("share", (1,), 10),
    Row("add", (0,), liferaft.CommandTimedOut, is_late=True),
    Row("add", (), 11),
]


@contextmanager
def paused(cluster: RunningCluster) -> Iterator[None]:
    cluster.pause("n1")
    try:
        yield
    finally:
        cluster.resume("n1")


@dataclass
class Way:
    """A running `Account`: its address or its actor's stub, and a block in which it is silent."""

    target: str | Account
    stalled: Callable[[], AbstractContextManager[object]]


@pytest.fixture(params=["served", "replicated", "actor"])
def way(request: pytest.FixtureRequest, local_cluster: LocalClusterFactory) -> Iterator[Way]:
    if request.param == "served":
        with liferaft.serve(GatedAccount(), Account, "127.0.0.1:0") as server:
            yield Way(server.address, lambda: gate)
    elif request.param == "replicated":
        cluster = local_cluster(Account, size=1)
        yield Way(cluster.address, lambda: paused(cluster))
    else:
        address = local_cluster(ActorStore, size=1).address
        accounts = liferaft.Actors(GatedAccount, cluster=address)
        with liferaft.Worker([GatedAccount], cluster=address), closing(accounts):
            yield Way(accounts["ann"], lambda: gate)


Call = Callable[[Row, float], object]


@pytest.fixture(params=["blocking", "asyncio"])
def call(request: pytest.FixtureRequest, way: Way) -> Iterator[Call]:
    def block(row: Row, seconds: float) -> object:
        with liferaft.deadline(seconds):
            return getattr(stub, row.method)(*row.arguments)

    async def wait(row: Row, seconds: float) -> object:
        with liferaft.deadline(seconds):
            return await liferaft.acall(getattr(stub, row.method), *row.arguments)

    stub: Any = way.target
    with ExitStack() as stack:
        if request.param == "blocking":
            if isinstance(way.target, str):
                stub = liferaft.connect(Account, way.target, timeout=60)
                stack.callback(liferaft.close, stub)
            yield block
        else:
            runner = stack.enter_context(asyncio.Runner(loop_factory=asyncio.new_event_loop))
            if isinstance(way.target, str):
                stub = runner.run(liferaft.aconnect(Account, way.target, timeout=60))
                stack.callback(lambda: runner.run(liferaft.aclose(stub)))
            yield lambda row, seconds: runner.run(wait(row, seconds))


def test_each_call_has_the_same_outcome(way: Way, call: Call) -> None:
    for row in TABLE:
        if not isinstance(row.expected, type):
            assert row.expected == call(row, 60), row
            continue
        with way.stalled() if row.is_late else nullcontext(), pytest.raises(row.expected) as raised:
            call(row, 2 if row.is_late else 60)
        if row.expected is liferaft.RemoteError:
            assert isinstance(raised.value, ZeroDivisionError), row
        else:
            assert row.expected is raised.type, row
        assert row.text in str(raised.value), row
