"""The three clients, and the count of their writes that were acknowledged, lost or repeated."""

import ast
import asyncio
import inspect
import itertools
import reprlib
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Literal

import msgspec

from liferaft.cluster.status.observer import DriverCycle
from liferaft.errors import ConfigurationError
from liferaft.raft.core import RaftCore
from liferaft.raft.effects import Apply
from liferaft.raft.types import NodeId
from liferaft.recipes.todo import Item, TodoList
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.object_api import CommandContext, running
from liferaft.rpc.client.connection import ClientConnection
from liferaft.rpc.context.reads import read_mode_suffix
from liferaft.rpc.runtime.stub import borrowing_stub
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.wire import frames
from liferaft.rpc.wire.buffers import CallFrame
from liferaft.testing.sim.world import World
from liferaft_playground.actions import Call, ClientName
from liferaft_playground.story import Story
from liferaft_playground.traffic import Traffic

CALL_TIMEOUT: Final = 10.0
"""The default of `liferaft.connect`, in seconds."""

QUEUED_MAX: Final = 10

CallId = tuple[bytes, int]
"""A client session, and the number of a call in it."""


class Counts(msgspec.Struct, frozen=True):
    """The writes that clients have seen succeed, those of them that are gone, and repeated ones."""

    acknowledged: int
    lost: int
    executed_twice: int


class Writes:
    """Observes which entries the nodes apply, and which calls they execute for these entries."""

    def __init__(self, world: World) -> None:
        self.acknowledged: Final[list[CallId]] = []
        self._world = world
        # The index and term of each entry at which a node has executed a call.
        self._executed: dict[CallId, set[tuple[int, int]]] = {}
        # The term of the entry that was applied at each index. If nodes disagree, the later term
        # counts, because its leader overwrites the other entry.
        self._terms: dict[int, int] = {}

    def node_started(self, node_id: NodeId, core: RaftCore, now: Callable[[], float]) -> None:
        """See `CycleObserver`."""
        del core, now
        machine = self._world.nodes[node_id].machine
        assert isinstance(machine, ReplicatedMachine)
        [hosted] = machine.objects.values()
        execute = hosted.execute

        def counted(call: frames.Call) -> CallFrame:
            progress = machine.progress
            if isinstance(running.context, CommandContext) and progress is not None:
                entry, (session, _) = progress.entry, progress.envelope.calls[progress.position]
                places = self._executed.setdefault((session, call.number), set())
                places.add((entry.index, entry.term))
            return execute(call)

        hosted.execute = counted  # type: ignore[method-assign] # the engine has no hook for this

    def cycle(self, node_id: NodeId, now: float, cycle: DriverCycle) -> None:
        """See `CycleObserver`."""
        del node_id, now
        for effect in cycle.effects:
            if type(effect) is Apply:
                for entry in effect.entries:
                    self._terms[entry.index] = max(entry.term, self._terms.get(entry.index, 0))

    def counts(self) -> Counts:
        """Count the executions whose entries are still part of the cluster's history."""
        times = {
            call: sum(self._terms[index] == term for index, term in places)
            for call, places in self._executed.items()
        }
        return Counts(
            acknowledged=len(self.acknowledged),
            lost=sum(not times.get(call) for call in self.acknowledged),
            executed_twice=sum(count > 1 for count in times.values()),
        )


class _Parsed(msgspec.Struct, frozen=True):
    action: Call
    method: str
    arguments: inspect.BoundArguments
    is_query: bool


def _parse(interface: Interface, action: Call) -> _Parsed:
    """Read the text of a call without evaluating it; raises `ConfigurationError`."""
    try:
        match ast.parse(action.text.strip(), mode="eval").body:
            case ast.Call(func=ast.Name(id=name), args=positional, keywords=keywords):
                values = [ast.literal_eval(each) for each in positional]
                named = {str(each.arg): ast.literal_eval(each.value) for each in keywords}
            case _:
                raise SyntaxError  # noqa: TRY301 - the same message as for any other wrong text
    except (SyntaxError, ValueError, TypeError, MemoryError, RecursionError) as error:
        raise ConfigurationError(
            "nothing was sent: write a call with literal arguments, such as add(5), not"
            f" {action.text!a}"
        ) from error
    if name not in interface.methods:
        raise ConfigurationError(f"{interface.name} has only {', '.join(interface.methods)}")
    method = interface.methods[name]
    try:
        bound = method.parameters.declared.bind(*values, **named)
        for key, value in bound.arguments.items():
            bound.arguments[key] = msgspec.convert(value, method.parameters.sent[key].annotation)
    except (TypeError, msgspec.ValidationError) as error:
        raise ConfigurationError(f"nothing was sent to {method.text}: {error}") from error
    return _Parsed(action, name, bound, method.is_query)


@dataclass(slots=True)
class Progress:
    """A client's latest call. `outcome` has the result or the error, once the call has ended."""

    text: str
    state: Literal["waiting", "sent", "repeated", "done", "failed"] = "waiting"
    outcome: str = ""


class PlaygroundClient:
    """A client that makes one call at a time. `items` is its last view of the to-do list."""

    def __init__(
        self,
        name: ClientName,
        cls: type,
        world: World,
        traffic: Traffic,
        story: Story,
        writes: Writes,
    ) -> None:
        self.name: Final = name
        self.items: list[Item] = []
        self.progress: Progress | None = None
        self.queue: Final[deque[_Parsed]] = deque()
        self._cls = cls
        self._interface = Interface.of(cls)
        self._world = world
        self._traffic = traffic
        self._story = story
        self._writes = writes
        self._random = world.random(f"calls of {name}")
        self._numbers = itertools.count(1)
        self._connections: dict[str, ClientConnection] = {}
        self._worker: asyncio.Task[None] | None = None
        self._automaton: asyncio.Task[None] | None = None
        self._last_command: Call | None = None

    @property
    def is_automatic(self) -> bool:
        """Whether the client makes calls by itself."""
        return self._automaton is not None

    def call(self, action: Call) -> None:
        """Make a call after the earlier ones; raises `ConfigurationError` for an invalid one."""
        parsed = _parse(self._interface, action)
        if len(self.queue) >= QUEUED_MAX:
            raise ConfigurationError(f"{self.name} has {QUEUED_MAX} open calls: let time pass")
        if not parsed.is_query:
            self._last_command = action
        self.queue.append(parsed)
        if len(self.queue) == 1:
            self._worker = asyncio.create_task(self._work())

    def automate(self, *, is_on: bool) -> None:
        """Add items from time to time; with another class, repeat the last command."""
        if is_on and self._cls is not TodoList and self._last_command is None:
            raise ConfigurationError(f"call a command first, which {self.name} can then repeat")
        if self._automaton is not None:
            self._automaton.cancel()
        self._automaton = asyncio.create_task(self._call_repeatedly()) if is_on else None

    def note_sent(self, target: NodeId) -> None:
        """Record that a copy of the present call is on its way to a node."""
        progress = self.progress
        if progress is not None and progress.state == "waiting":
            progress.state = "sent"
            self._story.tell(f"{self.name} sends {progress.text} to {target}.", "§8")
        elif progress is not None and progress.state in ("sent", "repeated"):
            progress.state = "repeated"
            self._story.tell(f"{self.name} has no result, and repeats the call to {target}.", "§8")

    async def close(self) -> None:
        """End the calls and the connections."""
        for task in filter(None, (self._automaton, self._worker)):
            task.cancel()
        for connection in self._connections.values():
            await connection.aclose()

    async def _call_repeatedly(self) -> None:
        while True:
            if not self.queue and self._cls is TodoList:
                # Each item has another name, so that the reader can see a lost or doubled one.
                self.call(Call(self.name, f'add("{self.name[0]}{next(self._numbers)}")'))
            elif not self.queue and self._last_command is not None:
                self.call(self._last_command)
            await asyncio.sleep(self._random.uniform(0.5, 1.5))

    async def _work(self) -> None:
        while self.queue:
            await self._make(self.queue[0])
            self.queue.popleft()

    async def _make(self, call: _Parsed) -> None:
        stale_at = call.action.stale_at if call.is_query else ""
        host = f"{self.name}@{stale_at}" if stale_at else self.name
        progress = self.progress = Progress(call.action.text)
        method = getattr(borrowing_stub(self._connection(host, stale_at)), call.method)
        try:
            result = await method(*call.arguments.args, **call.arguments.kwargs)
        except Exception as error:  # noqa: BLE001 - the page shows any error of the reader's class
            progress.state, progress.outcome = "failed", f"{type(error).__name__}: {error}"
            self._story.tell(f"The call of {self.name} fails with {type(error).__name__}.")
            return
        progress.state = "done"
        if not call.is_query:
            sent = self._traffic.calls[host]
            self._writes.acknowledged.append((sent.session, sent.number))
        if self._cls is TodoList:
            self._remember(result)
        else:
            progress.outcome = reprlib.repr(result)
        self._story.tell(f"{self.name} has the result of {progress.text}.", "§8")

    def _remember(self, result: Any) -> None:
        if isinstance(result, Item):
            result = [*(item for item in self.items if item.id != result.id), result]
        self.items = sorted(result, key=lambda item: item.id)

    def _connection(self, host: str, stale_at: str) -> ClientConnection:
        # Connect only at the first call, so that a log has no sessions of idle clients.
        if host not in self._connections:
            self._connections[host] = self._world.connection(
                host,
                self._interface,
                object_name=self._cls.__name__ + (read_mode_suffix("stale") if stale_at else ""),
                timeout=CALL_TIMEOUT,
                nodes=[stale_at] if stale_at else (),
            )
            self._connections[host].open()
        return self._connections[host]
