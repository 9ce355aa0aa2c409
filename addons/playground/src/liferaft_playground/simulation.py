"""One execution of a run: a `SimulatedCluster` with its clients, on which actions are performed."""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Iterator
from contextvars import Context
from typing import Any, Final, assert_never

from liferaft.cluster.engine.snapshots import SnapshotPolicy
from liferaft.errors import ChangeRefused, ConfigurationError, LiferaftError
from liferaft.raft import commitment
from liferaft.raft.config import RaftConfig
from liferaft.raft.events import TimePassed
from liferaft.recipes.todo import TodoList
from liferaft.replicated.sessions import SessionTable
from liferaft.rpc.transport.leaky import Leak
from liferaft.testing.sim.checks.violation import violated_property
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from liferaft_playground import actions
from liferaft_playground.actions import CLIENTS, Action, Rule, Run
from liferaft_playground.clients import PlaygroundClient, Writes
from liferaft_playground.logs import Logs
from liferaft_playground.story import Story
from liferaft_playground.traffic import DELAY_MAX, DELAY_MIN, Flight, Traffic

SETTINGS: Final = Settings(
    # With the default interval of heartbeats, they would always fill the picture. One entry in each
    # message makes replication easy to follow, and Figure 8 needs it.
    # The election timeout is short, because the playground shows time in slow motion.
    raft=RaftConfig(
        election_timeout=0.3,
        has_early_elections=False,
        heartbeat_interval=0.1,
        append_bytes_max=1,
        keep_entries=1,
    ),
    # Neither limit may depend on the size of a snapshot, which differs between zstd libraries.
    snapshots=SnapshotPolicy(entries=50, ratio=0, fetch_bytes_per_second=float("inf")),
)

DISK_LATENCY: Final = 0.01
SLOW_DISK_LATENCY: Final = 0.3
"""The longest duration of a write or a sync, in seconds."""

STOPPED_FOR: Final = 10 * actions.SECONDS_MAX
"""Seconds until a stopped election timer would expire."""


def _commit_any_term(*, commit_index: int, stored_index: int, **_: int) -> int:
    return max(commit_index, stored_index)


_REPLACEMENTS: Final[dict[Rule, tuple[object, str, object]]] = {
    "sessions": (SessionTable, "keep_reply", lambda *_: None),
    "commit": (commitment, "next_commit_index", _commit_any_term),
}
"""The function that implements each rule, and a faulty replacement. The engine has no switches, so
the replacement affects the whole process while the simulation runs."""


@contextlib.contextmanager
def _without(rule: Rule) -> Iterator[None]:
    if not rule:
        yield
        return
    owner, name, faulty = _REPLACEMENTS[rule]
    correct = getattr(owner, name)
    setattr(owner, name, faulty)
    try:
        yield
    finally:
        setattr(owner, name, correct)


class Simulation:
    """The cluster of a run, from its start. `performed` lists the actions so far with their times.

    `violations` has the first message for each safety rule that was broken.
    """

    def __init__(self, run: Run, cls: type) -> None:
        self.cls: Final = cls
        self.rule_off: Final = run.rule_off
        self.cluster: Final = SimulatedCluster(
            cls, size=run.size, seed=run.seed, settings=SETTINGS, checks_class=cls is not TodoList
        )
        world = self.world = self.cluster.world
        self.logs: Final = Logs(world)
        self.story: Final = Story(self.logs)
        self.writes: Final = Writes(world)
        self.traffic: Final = Traffic(world, self._note_sent)
        self.clients: Final[dict[str, PlaygroundClient]] = {
            name: PlaygroundClient(name, cls, world, self.traffic, self.story, self.writes)
            for name in CLIENTS
        }
        self.performed: Final[list[tuple[float, Action]]] = []
        self.violations: Final[dict[str, str]] = {}
        self.leak = actions.SetLeak()
        self.are_timers_stopped = False
        self._tasks: set[asyncio.Task[object]] = set()
        world.observers.extend((self.logs, self.story, self.writes))
        world.network.carrier = self.traffic
        world.outlives_violations = True
        world.disk_latency_max.update(dict.fromkeys(world.node_ids, DISK_LATENCY))
        self.cluster.__enter__()

    @property
    def now(self) -> float:
        """The virtual time in seconds."""
        return self.cluster.now

    def close(self) -> None:
        """Stop the clients and the nodes."""
        self.world.network.carrier = None
        # The picture has shown the violations, which the cluster would now raise.
        with (
            _without(self.rule_off),
            contextlib.suppress(LiferaftError),
            contextlib.ExitStack() as stack,
        ):
            stack.push(self.cluster)
            self.cluster.run(self._close_clients)

    async def _close_clients(self) -> None:
        await asyncio.gather(*(client.close() for client in self.clients.values()))

    def run_until(self, time: float, is_due: Callable[[], bool] = lambda: False) -> None:
        """Advance to a virtual time, or to the first moment at which `is_due` returns True."""

        def after_moment() -> bool:
            if self.are_timers_stopped:
                for core in self.world.cores().values():
                    core.state.election_deadline = core.state.now + STOPPED_FOR
            return is_due()

        loop, world = self.cluster.loop, self.world
        with _without(self.rule_off):
            loop.run_until(time, after_moment)
        world.check_equal()
        errors = [context.get("exception", context["message"]) for context in loop.unhandled]
        for error in (*world.violations, *errors):
            self.violations.setdefault(violated_property(error), str(error))
        world.violations.clear()
        loop.unhandled.clear()

    def perform(self, action: Action) -> None:
        """Perform an action now; raises `ConfigurationError` if it is not possible."""
        if len(self.performed) >= actions.ACTIONS_MAX:
            raise ConfigurationError("this run has too many actions: start a new one")
        refusals: list[ConfigurationError] = []

        def perform() -> None:
            try:
                self._perform(action)
            except ConfigurationError as error:
                refusals.append(error)

        self.cluster.loop.call_soon(perform, context=Context())
        self.run_until(self.now)
        if refusals:
            raise refusals[0]
        self.performed.append((self.now, action))

    def _perform(self, action: Action) -> None:
        if isinstance(action, actions.NodeAction):
            self._change_node(action)
        elif isinstance(action, actions.NetworkAction):
            self._change_network(action)
        elif isinstance(action, actions.MessageAction):
            self._change_message(action)
        elif isinstance(action, actions.StopTimers):
            self._stop_timers(is_stopped=action.is_stopped)
        elif isinstance(action, actions.Call):
            if action.stale_at:
                self._check_exist(action.stale_at, among=self.cluster.nodes)
            self.clients[action.client].call(action)
        else:
            self.clients[action.client].automate(is_on=action.is_on)

    # Nodes.

    def _change_node(self, action: actions.NodeAction) -> None:
        cluster, node, tell = self.cluster, action.node, self.story.tell
        self._check_exist(node, among=cluster.nodes)
        if isinstance(action, actions.Restart):
            if node not in cluster.down:
                raise ConfigurationError(f"{node} is running already")
        elif node not in self.world.cores() and not isinstance(action, actions.SlowDisk):
            raise ConfigurationError(f"{node} is not running")
        match action:
            case actions.Kill(is_power_cut=True):
                cluster.crash(node)
                tell(f"{node} loses power. Only the synced part of its log is safe.")
            case actions.Kill():
                cluster.kill(node)
                tell(f"{node} is killed. Its disk remains.")
            case actions.Restart():
                self._spawn(self.world.start(node), Context())
            case actions.Pause(is_paused=True):
                cluster.pause(node)
                tell(f"{node} is paused. It will not notice that time passes.")
            case actions.Pause():
                cluster.resume(node)
                tell(f"{node} continues.")
            case actions.TimeOut():
                if self.logs.core(node).role == "leader":
                    raise ConfigurationError(f"{node} is the leader, and has no election timer")
                cluster.time_out(node)
            case actions.SlowDisk(is_slow=is_slow):
                self.world.disk_latency_max[node] = SLOW_DISK_LATENCY if is_slow else DISK_LATENCY
                tell(f"The disk of {node} is {'slow' if is_slow else 'fast again'}.")
            case actions.TakeSnapshot():
                self._spawn(self._take_snapshot(node), self.world.machines[node].context)
            case _:
                assert_never(action)

    async def _take_snapshot(self, node: str) -> None:
        try:
            await self.world.nodes[node].driver.take_snapshot()
        except (ChangeRefused, KeyError):
            self.story.tell(f"{node} cannot take a snapshot now.")

    def _spawn(self, work: Coroutine[Any, Any, object], context: Context) -> None:
        task = asyncio.create_task(work, context=context)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _stop_timers(self, *, is_stopped: bool) -> None:
        was_stopped, self.are_timers_stopped = self.are_timers_stopped, is_stopped
        if was_stopped and not is_stopped:
            for node, core in self.world.cores().items():
                core.state.now = self.world.machines[node].clock.read(self.now)
                core.state.restart_election_timer()
                # The driver sets its timer again after the cycle for this event.
                post, context = (
                    self.world.nodes[node].driver.post,
                    self.world.machines[node].context,
                )
                self.cluster.loop.call_soon(post, TimePassed(), context=context)

    # The network.

    def _change_network(self, action: actions.NetworkAction) -> None:
        tell, nodes = self.story.tell, self.cluster.nodes
        match action:
            case actions.Partition(side=side):
                self._check_exist(*side)
                pairs = [(one, other) for one in side for other in nodes if other not in side]
                self._cut(*pairs, *((other, one) for one, other in pairs))
                tell(f"The network cuts {', '.join(side)} off from the other nodes.")
            case actions.Cut(source=source, target=target):
                self._check_exist(source, target)
                if source == target:
                    raise ConfigurationError("choose two different ends for the cut")
                self._cut((source, target))
                tell(f"The network drops everything from {source} to {target}.")
            case actions.Block():
                self._check_exist(action.source, *action.targets)
                self.traffic.blocks.append(action)
            case actions.Heal():
                self.cluster.heal()
                self.traffic.blocks.clear()
                tell("The network is whole again.")
            case actions.SetLeak(loss=loss, delay=delay):
                leak = Leak(loss=loss, delay_min=DELAY_MIN, delay_max=DELAY_MAX + delay)
                self.leak, self.traffic.leaky.leak = action, leak
            case _:
                assert_never(action)

    def _cut(self, *directions: tuple[str, str]) -> None:
        def hosts(name: str) -> list[str]:
            # A client has a host of its own for the stale reads at each node.
            return [name, *(f"{name}@{node}" for node in self.cluster.nodes if name in CLIENTS)]

        for source, target in directions:
            self.cluster.cut(*((one, other) for one in hosts(source) for other in hosts(target)))
        for flight in self.traffic.flights.values():
            if flight.lost is None and (flight.source, flight.target) in directions:
                self.traffic.lose(flight, at=self.now)

    def _change_message(self, action: actions.MessageAction) -> None:
        flight = self.traffic.flights.get(action.message)
        if flight is None or flight.lost is not None:
            raise ConfigurationError("this message is no longer on its way")
        name = f"The {flight.kind} from {flight.source} to {flight.target}"
        if isinstance(action, actions.Drop):
            self.traffic.lose(flight, at=self.now)
            self.story.tell(f"{name} is lost.")
        elif isinstance(action, actions.Delay):
            self.traffic.delay(flight, action.seconds)
            self.story.tell(f"{name} is delayed by {1000 * action.seconds:g} ms.")
        else:
            self.traffic.duplicate(flight)
            self.story.tell(f"{name} will arrive twice.")

    def _note_sent(self, flight: Flight) -> None:
        if flight.kind == "Call":
            self.clients[flight.source].note_sent(flight.target)

    def _check_exist(self, *names: str, among: tuple[str, ...] = ()) -> None:
        among = among or (*self.cluster.nodes, *CLIENTS)
        if not names or not set(names) <= set(among):
            raise ConfigurationError(f"choose among {', '.join(among)}")
