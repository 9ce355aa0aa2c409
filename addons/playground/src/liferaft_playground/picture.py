"""The state of a simulation as the page shows it. The page adds only layout."""

import copy
import reprlib
from collections.abc import Sequence
from typing import Final, Literal

import msgspec

from liferaft.raft.state import Candidate, PreCandidate
from liferaft.recipes.todo import Item, TodoList
from liferaft.rpc.schema.interface import Interface
from liferaft_playground.actions import Block, SetLeak
from liferaft_playground.clients import Counts, PlaygroundClient, Progress
from liferaft_playground.logs import Cell
from liferaft_playground.simulation import SLOW_DISK_LATENCY, Simulation
from liferaft_playground.story import Line
from liferaft_playground.traffic import DELAY_MAX, DELAY_MIN, Flight

CELLS_MAX: Final = 40
ROWS_MAX: Final = 30
"""The picture has only the end of each log and of each list."""

PROPERTIES: Final = (
    "election safety",
    "leader append-only",
    "log matching",
    "leader completeness",
    "state machine safety",
)
"""The properties of Figure 3 of the paper, by their names in `testing.sim.checks.safety`."""


class Row(msgspec.Struct, frozen=True):
    """An item of the to-do list, or an attribute of another class."""

    id: int
    text: str
    is_done: bool = False


class NodePicture(msgspec.Struct, frozen=True):
    """A node.

    `timer` is the remaining part of the longest election timeout, from 0 to 1, or None if no timer
    runs. `votes` has the answers in the election that the node holds or has won. A snapshot
    replaces the entries through `base_index`.
    """

    name: str
    condition: Literal["running", "paused", "down"]
    role: str
    term: int
    voted_for: str | None
    votes: dict[str, bool]
    timer: float | None
    has_slow_disk: bool
    base_index: int
    log: list[Cell]
    rows: list[Row]


class ClientPicture(msgspec.Struct, frozen=True):
    """A client, its latest call, and the number of its calls that have not ended."""

    name: str
    call: Progress | None
    open_calls: int
    is_automatic: bool
    rows: list[Row]


class MessagePicture(msgspec.Struct, frozen=True):
    """A message. `way` is the part of its way that it has covered, from 0 to 1."""

    id: int
    source: str
    target: str
    kind: str
    word: str
    way: float
    is_refusal: bool
    is_lost: bool
    fields: dict[str, str]


class Picture(msgspec.Struct, frozen=True):
    """Everything that the page shows of the cluster at one moment.

    `methods` has the signatures of a class other than the to-do list. `violations` has a message
    for each broken rule, and `properties` tells whether each of `PROPERTIES` holds. `trace` is a
    checksum of all messages so far. `delays` is the range of a message's delay without `leak`.
    """

    time: float
    methods: list[str] | None
    nodes: list[NodePicture]
    clients: list[ClientPicture]
    messages: list[MessagePicture]
    cuts: list[tuple[str, str]]
    blocks: list[Block]
    leak: SetLeak
    delays: tuple[float, float]
    are_timers_stopped: bool
    story: list[Line]
    writes: Counts
    properties: dict[str, bool]
    violations: dict[str, str]
    trace: str


def picture_of(simulation: Simulation) -> Picture:
    """Return the picture of a simulation at its present time."""
    nodes, traffic = simulation.cluster.nodes, simulation.traffic
    first = max(simulation.logs.core(node).last_index for node in nodes) - CELLS_MAX + 1
    methods = [method.text for method in Interface.of(simulation.cls).methods.values()]
    return Picture(
        time=simulation.now,
        methods=None if simulation.cls is TodoList else methods,
        nodes=[_node(simulation, node, first) for node in nodes],
        clients=[_client(client) for client in simulation.clients.values()],
        messages=[_message(flight, simulation.now) for flight in traffic.flights.values()],
        cuts=[cut for cut in simulation.world.network.cuts if "@" not in "".join(cut)],
        blocks=list(traffic.blocks),
        leak=simulation.leak,
        delays=(DELAY_MIN, DELAY_MAX),
        are_timers_stopped=simulation.are_timers_stopped,
        story=list(simulation.story.lines),
        writes=simulation.writes.counts(),
        properties={name: name not in simulation.violations for name in PROPERTIES},
        violations=dict(simulation.violations),
        trace=f"{traffic.digest:08x}",
    )


def _node(simulation: Simulation, name: str, first: int) -> NodePicture:
    world, state = simulation.world, simulation.logs.core(name).state
    machine, role = world.machines[name], state.role
    is_up = name in world.cores()
    timer = None
    if is_up and role.name != "leader" and not simulation.are_timers_stopped:
        left = state.election_at - machine.clock.read(simulation.now)
        timer = max(0.0, left / (2 * state.config.election_timeout))
    votes = simulation.story.ballots.get(name, {}) if role.name == "leader" else {}
    if isinstance(role, Candidate | PreCandidate):
        votes = role.votes
    is_paused = simulation.cluster.loop.is_paused(machine)
    return NodePicture(
        name=name,
        condition="down" if not is_up else "paused" if is_paused else "running",
        role=role.name,
        term=state.current_term,
        voted_for=state.hard_state.voted_for,
        votes=dict(votes) if is_up else {},
        timer=timer,
        has_slow_disk=world.disk_latency_max[name] == SLOW_DISK_LATENCY,
        base_index=state.log.base_index,
        log=simulation.logs.cells(name, first),
        rows=_state(simulation.cluster.replica(name)) if is_up else [],
    )


def _state(instance: object) -> list[Row]:
    if type(instance) is TodoList:
        return _items(instance.items())
    names = [*getattr(instance, "__dict__", ()), *getattr(instance, "__slots__", ())]
    texts = [f"{name} = {reprlib.repr(getattr(instance, name, None))}" for name in names]
    return [Row(number, text) for number, text in enumerate(texts[:ROWS_MAX], 1)]


def _items(items: Sequence[Item]) -> list[Row]:
    return [Row(item.id, item.text, bool(item.done_by)) for item in items[-ROWS_MAX:]]


def _client(client: PlaygroundClient) -> ClientPicture:
    call = copy.copy(client.progress)
    return ClientPicture(
        client.name, call, len(client.queue), client.is_automatic, _items(client.items)
    )


def _message(flight: Flight, now: float) -> MessagePicture:
    is_lost = flight.lost is not None and flight.lost <= now
    at = now if flight.lost is None else min(now, flight.lost)
    content = flight.content
    return MessagePicture(
        id=flight.id,
        source=flight.source,
        target=flight.target,
        kind=content.kind,
        word=content.word,
        way=(at - flight.sent) / (flight.arrives - flight.sent),
        is_refusal=content.is_refusal,
        is_lost=is_lost,
        fields=flight.fields(),
    )
