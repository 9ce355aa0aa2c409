"""Comparison of the replicas while they run: a node whose state differs stops.

All replicas that applied the same entries must have the same state. Commands that depend on the
process, for example on the order of a set, violate this. So the nodes compare digests:

- `Checkpoints` finds the *checkpoints*: the log indexes at which all replicas take a digest. The
  state machine calls it for each command.
- `Comparison` takes the digest in a forked process, sends it to every member, and collects theirs.
- `compare_with_majority` decides whether this replica has diverged. A node stops if a majority of
  the voters agrees on a different state, even if that node is the leader. If no state can get a
  majority, no state is known to be right, and all nodes stop.

The comparison ignores nodes that do not answer. During an upgrade, a part of the state may exist on
only some nodes; that part is then compared only among those nodes. Raft's core and log are not
involved.

Invariant: before a node stops, it has sent its digest to every member that it can reach, so the
remaining nodes know as much as it did.
"""

import asyncio
import contextlib
import hashlib
import logging
import math
import zlib
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager
from enum import Enum
from typing import Final, Protocol

import msgspec

from liferaft.cluster.tasks import cancel_and_wait
from liferaft.errors import LiferaftError, ReplicaDiverged
from liferaft.raft.configuration import members
from liferaft.raft.quorum import VoteResult, vote_result
from liferaft.raft.types import Configuration, NodeId
from liferaft.rpc.context.deadline import deadline
from liferaft.rpc.schema.interface import role
from liferaft.storage.disk import Disk


class ReplicaDigest(msgspec.Struct, frozen=True):
    """The state of a replica right after it applied the entry `index`.

    `parts` are the digests of the parts of the state, by name. The text after "#" in a name is the
    type of the part, so that parts of two versions of a class are not compared. `answers` is a
    checksum of all results since the previous checkpoint, None if this replica did not compute all
    of them.
    """

    index: int
    parts: dict[str, str]
    answers: int | None


class Verdict(Enum):
    """The result of comparing a replica with the majority."""

    EQUAL = "equal"
    DIFFERS = "differs"
    SPLIT = "split"
    UNDECIDED = "undecided"


ValueT = str | int


def verdict(
    own: ValueT, reported: Mapping[NodeId, ValueT], configuration: Configuration
) -> Verdict:
    """Compare `own` with the value of the majority.

    `reported` has the known values, that of this node included. `SPLIT` means that no value has a
    quorum of the voters, and none can get one from the voters that have not answered yet.
    """
    if not configuration.voters:
        return Verdict.UNDECIDED
    is_open = vote_result(dict.fromkeys(reported, False), configuration) is not VoteResult.LOST
    for value in dict.fromkeys(reported.values()):
        votes = {node_id: each == value for node_id, each in reported.items()}
        result = vote_result(votes, configuration)
        if result is VoteResult.WON:
            return Verdict.EQUAL if value == own else Verdict.DIFFERS
        is_open = is_open or result is VoteResult.PENDING
    return Verdict.UNDECIDED if is_open else Verdict.SPLIT


class ComparisonResult(msgspec.Struct, frozen=True):
    """The verdict on a whole state, and the parts of the state that caused it."""

    verdict: Verdict
    parts: tuple[str, ...] = ()


def compare_with_majority(
    own: ReplicaDigest, reported: Mapping[NodeId, ReplicaDigest], configuration: Configuration
) -> ComparisonResult:
    """Compare each part of `own` with the majority, and return the worst verdict.

    `reported` has the known digests, that of this node included. A part that some nodes do not have
    is compared among the others: during an upgrade, only some nodes have the new attributes and
    objects.
    """
    found: dict[Verdict, list[str]] = {each: [] for each in Verdict}
    for part, digest in sorted(own.parts.items()):
        digests = {node: each.parts[part] for node, each in reported.items() if part in each.parts}
        result = verdict(digest, digests, configuration)
        if result is not Verdict.UNDECIDED or len(digests) == len(reported):
            found[result].append(part)
    for worst in (Verdict.SPLIT, Verdict.DIFFERS, Verdict.UNDECIDED):
        if found[worst]:
            return ComparisonResult(worst, tuple(found[worst]))
    return ComparisonResult(Verdict.EQUAL if found[Verdict.EQUAL] else Verdict.UNDECIDED)


def differences(reported: Mapping[NodeId, ReplicaDigest]) -> str:
    """Return the parts in which the nodes differ, with their digests; empty if there are none."""
    differing: list[str] = []
    for part in sorted({part for digest in reported.values() for part in digest.parts}):
        digests = {node: each.parts[part] for node, each in reported.items() if part in each.parts}
        if len(set(digests.values())) > 1:
            shown = ", ".join(f"{node_id} {digest[:8]}" for node_id, digest in digests.items())
            differing.append(f"{part_name(part)} ({shown})")
    return "; ".join(differing)


def part_name(part: str) -> str:
    """Return the name of a part of the state without its type."""
    return part.partition("#")[0]


def divergence_message(
    node_id: NodeId, index: int, reported: Mapping[NodeId, ReplicaDigest], found: ComparisonResult
) -> str:
    """Return the error message for a node that stops."""
    where = ", ".join(map(part_name, found.parts))
    if found.verdict is Verdict.SPLIT:
        return (
            f"after entry {index} no majority has the same state: {where} differs"
            f" ({differences(reported)}). A command has different effects on different nodes, so"
            " it is unknown which state and which earlier results are right. Correct the class"
            " (docs/guides/replicated.md, Deterministic commands), and continue with the state of"
            " one node (`liferaft recover`)"
        )
    return (
        f"after entry {index} the state of node {node_id} is not that of a majority: {where}"
        f" differs ({differences(reported)}). Its earlier results may have been wrong, and its data"
        " directory cannot be used any more: replace it by an empty node (`liferaft member"
        " replace`), and look for a command that has different effects on different nodes"
        " (docs/guides/replicated.md, Deterministic commands)"
    )


ENTRIES: Final = 1 << 20
"""The maximum number of entries between two checkpoints; about a minute on a busy cluster. This
limit matters when log time hardly advances because leaders change frequently."""

MIXED_FACTOR: Final = 8
"""How much more often states are compared while the members have different versions of Python or of
libraries. Such a difference can change the effect of a command, although the class is the same."""

OnCheckpoint = Callable[[int, int | None], None]
"""Called at each checkpoint with its index and a checksum of the results since the last one.

The checksum is None if this replica restored a snapshot since then, and so missed some results.
"""


def _ignore(_index: int, _answers: int | None) -> None:
    """Do nothing. This is the checkpoint callback while replicas are not compared."""


class Checkpoints:
    """Finds the log indexes at which the replicas are compared.

    A checkpoint is the first command in each interval of log time, and the first after each
    `ENTRIES` entries of the log. Both conditions depend on the replicated state only. So all
    replicas find the same checkpoints without exchanging messages, including replicas that began
    with a snapshot.
    """

    def __init__(self) -> None:
        self._interval = math.inf
        self._is_frequent = False
        self._on_checkpoint: OnCheckpoint = _ignore
        self._answers = 0
        self._has_all_results = False
        self._next_index: float = math.inf
        self._next_time = math.inf

    def watch(
        self, interval: float, on_checkpoint: OnCheckpoint, *, index: int, log_time: float
    ) -> None:
        """Report a checkpoint every `interval` seconds of log time from now on."""
        self._interval, self._on_checkpoint = interval, on_checkpoint
        self.begin(index, log_time)

    @property
    def interval(self) -> float:
        """The present number of seconds of log time between two checkpoints."""
        return self._interval / MIXED_FACTOR if self._is_frequent else self._interval

    def set_frequent(self, log_time: float, *, is_frequent: bool) -> None:
        """Divide the interval by `MIXED_FACTOR` if `is_frequent`, and restore it otherwise.

        All replicas call this method at the same entry.
        """
        before, self._is_frequent = self.interval, is_frequent
        if self.interval != before:
            self._next_time = (log_time // self.interval + 1) * self.interval

    def begin(self, index: int, log_time: float) -> None:
        """Start looking for checkpoints after entry `index`, for example after a restore."""
        self._begin(index, log_time)
        self._has_all_results = index == 0

    def passed(self, index: int, log_time: float, answer: bytes) -> None:
        """Add a command's result to the checksum, and report a checkpoint if one is due."""
        self._answers = zlib.crc32(answer, self._answers)
        if log_time >= self._next_time or index >= self._next_index:
            answers = self._answers if self._has_all_results else None
            self._begin(index, log_time)
            self._on_checkpoint(index, answers)

    def _begin(self, index: int, log_time: float) -> None:
        self._answers, self._has_all_results = 0, True
        if self._interval < math.inf:
            self._next_index = (index // ENTRIES + 1) * ENTRIES
            self._next_time = (log_time // self.interval + 1) * self.interval


COMPARISON_OBJECT: Final = "_replicas"
"""The name of the `ReplicaComparison` on every node."""

COMPARE_INTERVAL: Final = 60.0
"""The default number of seconds of log time between two comparisons."""

DIGEST_BYTES: Final = 16
"""The size of a digest. With 128 bits, an accidental collision is practically impossible."""

READY_AFTER: Final = 0.75
"""The fraction of the comparison interval after which `prepare_background_write` is called."""

KEPT: Final = 16
"""The number of recent digests kept per member. A follower that lags by more checkpoints than this
cannot be compared with the others."""

SEND_TIMEOUT: Final = 2.0
"""The timeout in seconds for sending a digest to one member, including retries."""

RETRY_INTERVAL: Final = 0.5
RETRY_INTERVAL_MAX: Final = 8.0
"""The longest pause, in seconds, before a digest is sent again to an unreachable member. The pause
starts at `RETRY_INTERVAL` and doubles after each attempt."""

_log = logging.getLogger("liferaft.cluster")


@role("peer")
class ReplicaComparison(Protocol):
    """The remote object through which nodes exchange digests."""

    async def compare(
        self, cluster: str, node_id: NodeId, digest: ReplicaDigest
    ) -> ReplicaDigest | None:
        """Record a peer's digest, and return this replica's digest for the same log index.

        Returns None if this replica has not reached the entry, took no digest there, or no longer
        has it.
        """


Reach = Callable[[NodeId], AbstractAsyncContextManager[ReplicaComparison]]
"""Connects to the `ReplicaComparison` of a node."""


class ComparedMachine(Protocol):
    """A state machine whose replicas can be compared."""

    def watch(self, interval: float, on_checkpoint: Callable[[int, int | None], None], /) -> None:
        """Call `on_checkpoint` after each checkpoint; see `Checkpoints`."""

    @property
    def checkpoint_interval(self) -> float:
        """The present value of `Checkpoints.interval`."""

    def digest_pieces(self) -> Iterator[tuple[str, bytes]]:
        """Yield the state that all replicas must have in common, as (part name, bytes) pairs.

        The pieces are produced lazily, and the state is not modified.
        """


class Comparison:
    """Compares one node's replica with the others, and implements `ReplicaComparison` for it."""

    def __init__(
        self,
        node_id: NodeId,
        cluster: Callable[[], str],
        machine: ComparedMachine,
        *,
        interval: float,
        disk: Disk,
        reach: Reach,
        configuration: Callable[[], Configuration],
        on_diverged: Callable[[ReplicaDiverged], None],
    ) -> None:
        """Start to compare; with an interval of 0, nothing is compared.

        `cluster` returns the identity of the node's cluster.
        """
        self.compared_index = 0
        """The index of the last checkpoint at which this replica's state matched the majority."""
        self._node_id = node_id
        self._cluster = cluster
        self._machine = machine
        self._disk = disk
        self._reach = reach
        self._configuration = configuration
        self._on_diverged = on_diverged
        self._loop = asyncio.get_running_loop()
        self.reported: Final[dict[NodeId, dict[int, ReplicaDigest]]] = {}
        """The last `KEPT` digests of each member, this node included, by log index."""
        self._digest_received = asyncio.Event()
        self._next_at = float("-inf")
        self._taking: asyncio.Future[bytes] | None = None
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._prepare_timer: asyncio.TimerHandle | None = None
        if interval:
            machine.watch(interval, self._checkpoint_reached)
            self._prepare_fork_later()

    async def stop(self) -> None:
        """Stop comparing, and cancel the comparisons in progress."""
        self._next_at = float("inf")
        if self._prepare_timer is not None:
            self._prepare_timer.cancel()
        await cancel_and_wait(*self._tasks, self._taking)

    # Digests of other nodes.

    async def compare(
        self, cluster: str, node_id: NodeId, digest: ReplicaDigest
    ) -> ReplicaDigest | None:
        """Record a peer's digest, and return this replica's digest for the same log index."""
        if cluster != self._cluster():
            return None
        if node_id != self._node_id and node_id in members(self._configuration()):
            self._record(node_id, digest)
        return self.reported.get(self._node_id, {}).get(digest.index)

    def _record(self, node_id: NodeId, digest: ReplicaDigest) -> None:
        kept = self.reported.setdefault(node_id, {})
        if kept.get(digest.index) == digest:
            return
        kept[digest.index] = digest
        while len(kept) > KEPT:
            del kept[min(kept)]
        self._report(digest.index)
        self._digest_received.set()

    def _report(self, index: int) -> None:
        """Log an error if the replicas have reported different digests for the entry `index`."""
        reported = self._digests(index)
        if self._node_id in reported and (differing := differences(reported)):
            _log.error(
                "node %s: the replicas differ after entry %d in %s",
                self._node_id,
                index,
                differing,
            )

    def _digests(self, index: int) -> dict[NodeId, ReplicaDigest]:
        reported = sorted(self.reported.items())
        return {node_id: kept[index] for node_id, kept in reported if index in kept}

    # The digest of this node.

    def _checkpoint_reached(self, index: int, answers: int | None) -> None:
        """Start to compare the present state.

        Checkpoints in quick succession are skipped. A node that replays its log after a restart
        passes many of them. Skipping is acceptable, because diverged states normally still differ
        at the next checkpoint.
        """
        now = self._loop.time()
        if self._taking is not None or now < self._next_at:
            return
        self._next_at = now + self._machine.checkpoint_interval / 2
        self._prepare_fork_later()
        try:
            digests = digested(self._machine.digest_pieces())
            taking = asyncio.ensure_future(self._disk.write_in_background(digests, b"".join))
        except (OSError, LiferaftError) as error:
            self._log_failure(index, error)
            return
        for task in self._tasks:
            task.cancel()
        self._taking = taking
        self._keep(self._loop.create_task(self._compare(index, answers, taking)))

    def _prepare_fork_later(self) -> None:
        """Schedule `prepare_background_write`, so that `fork()` is fast at the next checkpoint."""
        if self._prepare_timer is not None:
            self._prepare_timer.cancel()
        self._prepare_timer = self._loop.call_later(
            READY_AFTER * self._machine.checkpoint_interval, self._prepare_fork
        )

    def _prepare_fork(self) -> None:
        self._keep(self._loop.create_task(self._disk.prepare_background_write()))

    def _keep(self, task: asyncio.Task[None]) -> None:
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)

    async def _compare(self, index: int, answers: int | None, taking: Awaitable[bytes]) -> None:
        try:
            parts = msgspec.msgpack.decode(await taking, type=dict[str, str])
        except (OSError, LiferaftError) as error:
            self._log_failure(index, error)
            return
        finally:
            self._taking = None
        own = ReplicaDigest(index, parts, answers)
        self._record(self._node_id, own)
        all_members = members(self._configuration())
        remaining = [node_id for node_id in all_members if node_id != self._node_id]
        pause = RETRY_INTERVAL
        while True:
            self._digest_received.clear()
            remaining = await self._exchange(remaining, own)
            if self._conclude(own):
                return
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause if remaining else None):
                    await self._digest_received.wait()
            pause = min(2 * pause, RETRY_INTERVAL_MAX)

    async def _exchange(self, targets: Iterable[NodeId], own: ReplicaDigest) -> list[NodeId]:
        """Send the digest to these nodes and store theirs; return the nodes that did not answer."""
        asked = [(node_id, self._exchange_with(node_id, own)) for node_id in targets]
        reached = await asyncio.gather(*(each for _, each in asked))
        return [
            node_id
            for (node_id, _), is_reached in zip(asked, reached, strict=True)
            if not is_reached
        ]

    async def _exchange_with(self, node_id: NodeId, own: ReplicaDigest) -> bool:
        try:
            with deadline(SEND_TIMEOUT):
                async with self._reach(node_id) as replica:
                    theirs = await replica.compare(self._cluster(), self._node_id, own)
        except (LiferaftError, OSError):
            return False
        if theirs is not None and theirs.index == own.index:
            self._record(node_id, theirs)
        return True

    # Deciding whether this replica has diverged.

    def _conclude(self, own: ReplicaDigest) -> bool:
        """Return whether the comparison at this entry is complete; stop this node if it differs."""
        configuration = self._configuration()
        reported = self._digests(own.index)
        found = compare_with_majority(own, reported, configuration)
        if found.verdict in (Verdict.DIFFERS, Verdict.SPLIT):
            self._on_diverged(
                ReplicaDiverged(divergence_message(self._node_id, own.index, reported, found))
            )
        elif found.verdict is Verdict.EQUAL:
            self.compared_index = own.index
            self._compare_results(own, reported, configuration)
        return found.verdict is not Verdict.UNDECIDED

    def _compare_results(
        self,
        own: ReplicaDigest,
        reported: Mapping[NodeId, ReplicaDigest],
        configuration: Configuration,
    ) -> None:
        """Log results that differ although the states are equal.

        The node continues: each client gets only one result, and the state is not affected.
        """
        answers = {n: each.answers for n, each in reported.items() if each.answers is not None}
        if own.answers is None:
            return
        if verdict(own.answers, answers, configuration) in (Verdict.DIFFERS, Verdict.SPLIT):
            _log.error(
                "node %s: its state after entry %d equals that of the others, but some results"
                " since the previous comparison differ: what commands return or raise must be the"
                " same on every node (docs/guides/replicated.md)",
                self._node_id,
                own.index,
            )

    def _log_failure(self, index: int, error: Exception) -> None:
        _log.error(
            "node %s: its state after entry %d cannot be compared with the other nodes': %s",
            self._node_id,
            index,
            error,
        )


def digested(pieces: Iterable[tuple[str, bytes]]) -> Iterator[bytes]:
    """Yield the encoded digests of all parts, after reading all pieces."""
    parts: dict[str, hashlib.blake2b] = {}
    for part, piece in pieces:
        if part not in parts:
            parts[part] = hashlib.blake2b(digest_size=DIGEST_BYTES)
        parts[part].update(piece)
        yield b""  # An empty chunk tells the parent that the forked process is making progress.
    yield msgspec.msgpack.encode({part: each.hexdigest() for part, each in parts.items()})


def combined_digest(pieces: Iterable[tuple[str, bytes]]) -> str:
    """Return one digest of the digests that the replicas compare, as hexadecimal text."""
    return hashlib.blake2b(b"".join(digested(pieces)), digest_size=DIGEST_BYTES).hexdigest()
