"""Graceful shutdown of a node, which leaves no unapplied command in the log.

Entries are never applied by changed code, so a cluster that is stopped for an upgrade of its
classes must have applied all its commands before it stops:

- A leader that stops takes no more commands, waits until those in its log are applied, and hands
  over to another node.
- A follower that stops notifies the leader first. If the other nodes are not a majority, the leader
  takes no more commands: they could not be committed, and would wait in the log for the next start.
- A node waits until another member has applied the same entries, unless no member answers. The
  others may already run changed code, so this node could be the last one that can execute those
  entries.
- Each node stores its state in a snapshot, so the next start applies no entry again.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Final, Protocol

from liferaft.cluster.engine.driver import Driver
from liferaft.cluster.engine.snapshots import Connector as SnapshotConnector
from liferaft.cluster.engine.snapshots import applied_index_of
from liferaft.cluster.questions import QUESTION_TIMEOUT
from liferaft.cluster.tasks import cancel_and_wait
from liferaft.errors import ChangeRefused, LiferaftError, OutcomeUnknown
from liferaft.raft.configuration import members
from liferaft.raft.quorum import VoteResult, vote_result
from liferaft.raft.state import Leader
from liferaft.raft.transfer import TRANSFER_TIMEOUTS, best_target
from liferaft.raft.types import NodeId
from liferaft.rpc.context.deadline import deadline
from liferaft.rpc.schema.decorators import role

SHUTDOWN_OBJECT: Final = "_shutdown"
"""The name of every node's `ShutdownPeer`."""

APPLY_SECONDS_MAX: Final = 10.0
"""Seconds that a stopping node waits for its log to be applied; a follower may need to catch up."""

CHECK_INTERVAL: Final = 0.25

_log: Final = logging.getLogger("liferaft.cluster")


@role("peer")
class ShutdownPeer(Protocol):
    """The remote object through which a node announces its shutdown to the leader."""

    async def leave(self, cluster: str, node_id: NodeId, boot_id: int) -> None:
        """Announce that a node is stopping. Returns when no pending command needs that node."""


Connector = Callable[[NodeId], AbstractAsyncContextManager[ShutdownPeer]]
"""Connects to a node's `ShutdownPeer`."""


class Shutdown:
    """Prepares the shutdown of this node, and implements `ShutdownPeer` for the others.

    `boot_id` is different after each start of the node. `unable` returns the members that cannot
    execute the active code.
    """

    def __init__(
        self,
        node_id: NodeId,
        cluster: Callable[[], str],
        boot_id: int,
        driver: Driver,
        *,
        connect: Connector,
        connect_snapshots: SnapshotConnector,
        unable: Callable[[], list[NodeId]],
    ) -> None:
        self._node_id = node_id
        self._cluster = cluster
        self._boot_id = boot_id
        self._driver = driver
        self._connect = connect
        self._connect_snapshots = connect_snapshots
        self._unable = unable
        self._leaving: dict[NodeId, int] = {}
        self._lacks_quorum = False

    # Shutdown of this node.

    async def run(self, is_initial: Callable[[], bool]) -> None:
        """Prepare to stop. Each step that depends on other nodes has a timeout.

        `is_initial` returns True until the first command has run.
        """
        driver = self._driver
        seconds = 2 * driver.core.state.config.election_timeout
        driver.record_time()
        # Refuse commands even on a follower, because it may become the leader while it shuts down.
        driver.refuse_commands("shutdown", is_active=True)
        await asyncio.sleep(0)  # The driver's next cycle appends the commands that it has accepted.
        if driver.applied_index < driver.core.last_index and driver.halt is None:
            # A node that has just started applies its log only after an election.
            await driver.wait_leader(seconds)
        if driver.core.role == "leader":
            await self._wait_applied()
            await self._hand_over(seconds)
        # Notify the new leader too: without this node it may have no majority.
        await self._tell_leader()
        await self._wait_applied()
        # Take no snapshot before the first command. After an upgrade, it would restore the values
        # from the old `__init__`, while a newly added node would use the new `__init__`.
        if not is_initial():
            await self._store_state()
        await self._wait_copied()

    async def _wait_applied(self) -> None:
        """Wait until all entries of the log are applied, unless that has become impossible."""
        loop = asyncio.get_running_loop()
        core = self._driver.core
        until = loop.time() + APPLY_SECONDS_MAX
        applied = loop.create_task(self._driver.wait_applied(core.last_index))
        try:
            while core.leader is not None and self._driver.halt is None and not applied.done():
                if loop.time() >= until:
                    break
                await asyncio.wait([applied], timeout=CHECK_INTERVAL)
        finally:
            await cancel_and_wait(applied)

    async def _wait_copied(self) -> None:
        """Wait until another member has applied every entry that this node has applied."""
        loop = asyncio.get_running_loop()
        driver = self._driver
        until = loop.time() + APPLY_SECONDS_MAX
        index = driver.applied_index
        others = [each for each in members(driver.core.configuration) if each != self._node_id]
        while driver.core.leader not in (None, self._node_id) and loop.time() < until:
            if await self._is_copied(others, index):
                return
            await asyncio.sleep(CHECK_INTERVAL)

    async def _is_copied(self, others: list[NodeId], index: int) -> bool:
        """Return whether another member has applied the entry at `index`, or none answers."""
        cluster = self._cluster()
        connect = self._connect_snapshots
        asked = [asyncio.ensure_future(applied_index_of(connect, each, cluster)) for each in others]
        is_lacking = False
        try:
            for answering in asyncio.as_completed(asked):
                answer = await answering
                if answer is not None and answer >= index:
                    # One member with the entry is enough, so do not wait for the other answers.
                    return True
                is_lacking |= answer is not None
            return not is_lacking
        finally:
            await cancel_and_wait(*asked)

    async def _hand_over(self, seconds: float) -> None:
        state = self._driver.core.state
        if not isinstance(state.role, Leader):
            return
        # A leader that cannot execute the active code takes no commands. If no other voter
        # answers, the target is None, and the core chooses among all.
        target = best_target(state, state.role, excluded=self._unable())
        with contextlib.suppress(ChangeRefused, OutcomeUnknown, TimeoutError):
            async with asyncio.timeout(TRANSFER_TIMEOUTS * state.config.election_timeout + seconds):
                await self._driver.transfer(target)
                # Keep running until the new leader is elected, because it may need this node's
                # vote.
                await self._driver.wait_leader(seconds)

    async def _tell_leader(self) -> None:
        leader = self._driver.core.leader
        if leader in (None, self._node_id):
            return
        with contextlib.suppress(LiferaftError, OSError), deadline(QUESTION_TIMEOUT):
            async with self._connect(leader) as stub:
                await stub.leave(self._cluster(), self._node_id, self._boot_id)

    async def _store_state(self) -> None:
        """Take a snapshot, so that the next start applies no entry again."""
        try:
            await self._driver.take_snapshot()
        except ChangeRefused:
            # The driver has stopped, or the state must not be stored.
            return
        except (LiferaftError, OSError) as error:
            _log.warning(
                "node %s could not store its state before it stopped: %s. It applies the last"
                " entries of its log again at its next start, which needs the same code",
                self._node_id,
                error,
            )

    # Shutdown of other nodes.

    async def leave(self, cluster: str, node_id: NodeId, boot_id: int) -> None:
        """Refuse new commands if too few nodes are left without `node_id`."""
        driver = self._driver
        if cluster != self._cluster() or driver.core.role != "leader":
            return
        self._leaving[node_id] = boot_id
        driver.record_time()
        self._check()
        if self._lacks_quorum:
            await asyncio.sleep(0)  # as in `run`
            await driver.wait_applied(driver.core.last_index)

    def note_message(self, node_id: NodeId, boot_id: int) -> None:
        """Record a message from a node. A new `boot_id` shows that the node has restarted."""
        if self._leaving.get(node_id, boot_id) != boot_id:
            del self._leaving[node_id]
            self._check()
        elif self._lacks_quorum:
            # The sender is reachable, so the leader may have a quorum again.
            self._check()

    def role_changed(self) -> None:
        """Discard the shutdown announcements when this node stops leading."""
        if self._leaving and self._driver.core.role != "leader":
            self._leaving.clear()
            self._check()

    def _check(self) -> None:
        """Accept commands only if the reachable nodes that are not shutting down form a quorum."""
        core = self._driver.core
        role = core.state.role
        self._lacks_quorum = False
        if self._leaving and isinstance(role, Leader):
            since = asyncio.get_running_loop().time() - core.state.config.election_timeout
            staying = {node: each.is_answering(since) for node, each in role.progress.items()}
            staying |= {**dict.fromkeys(self._leaving, False), self._node_id: True}
            result = vote_result(staying, core.configuration)
            self._lacks_quorum = result is not VoteResult.WON
        self._driver.refuse_commands("no majority", is_active=self._lacks_quorum)
