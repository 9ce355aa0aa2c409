"""Stops a node whose data directory is stale: it was replaced by an older copy of itself.

Such a node has forgotten entries that it has acknowledged. Together with a follower that lags, it
could elect a leader that lacks committed entries. The node cannot see this on its own disk,
but the other members remember what it has stored (`MemberTable.acknowledged`). It learns this in
two ways:

- Each envelope names the last entry that its receiver is known to have stored.
- After a restart, the node asks the members, and takes part in elections only when they have
  answered, or after two election timeouts. Envelopes are not enough here: the only member that
  knows the newer entries may be a follower, which may send nothing before the election is over.

Raft assumes that disks never forget, so this check is an addition, and it has limits. It finds
nothing if the members that know the newer entries have restarted too, or do not answer in time.
Once it has found an older copy, `exclusion` keeps the node from starting again.
"""

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

from liferaft.cluster.engine.driver import Driver
from liferaft.cluster.members.envelope import NOTHING
from liferaft.cluster.members.founding import Reach, replacement_advice
from liferaft.cluster.members.member_table import MemberTable
from liferaft.errors import LiferaftError, OutdatedDirectory
from liferaft.raft.configuration import members
from liferaft.raft.messages import Message, RequestVote, RequestVoteReply
from liferaft.raft.types import EntryId, NodeId
from liferaft.rpc.context.deadline import deadline

ASK_TIMEOUTS: Final = 2
"""How long a restarted node waits for the members, in election timeouts. The wait must end, because
a majority must be able to elect a leader while the other members are down."""

_log = logging.getLogger("liferaft.cluster")


class StaleDiskCheck:
    """Compares a node's log with what the other members remember. `path` is its data directory."""

    def __init__(self, path: str, member_table: MemberTable, driver: Driver, reach: Reach) -> None:
        self.is_asking = True
        """Whether the node still waits for the answers of the members."""
        self._path = path
        self._table = member_table
        self._driver = driver
        self._reach = reach
        self._seconds = ASK_TIMEOUTS * driver.core.state.config.election_timeout
        self._asked: set[str] = set()

    def verify(self, acknowledged: EntryId) -> bool:
        """Return whether the node still has an entry that it has acknowledged; stop it if not."""
        state = self._driver.core.state
        # Compare the node's term, not that of its last entry: see `MemberTable.acknowledged`.
        if acknowledged <= EntryId(state.hard_state.current_term, state.log.last_index):
            return True
        core, own = self._driver.core, self._table.node_id
        self._driver.fail(
            OutdatedDirectory(
                f"{self._path} was set back to an older copy: another member saw node {own} at"
                f" term {acknowledged.term} and log index {acknowledged.index}, but the directory"
                f" has term {core.current_term} and last index {core.last_index}. The node cannot"
                f" rejoin under this name: {replacement_advice(own)}"
            )
        )
        return False

    @staticmethod
    def must_drop(message: Message) -> bool:
        """Return whether to drop a message while `is_asking` is true.

        Delivering the messages later would make two restarted nodes candidates at the same time.
        """
        if isinstance(message, RequestVoteReply):
            # Without pre-votes, this node starts no election itself. It can still accept a
            # leadership transfer, because the leader's envelope has passed `verify`.
            return message.is_prevote
        # Also drop the request of a transfer: its candidate may have read `TimeoutNow` late.
        return isinstance(message, RequestVote)

    async def ask_members(self) -> None:
        """Verify what each member remembers, and then let the node take part in elections."""
        nodes, known = members(self._driver.core.configuration), self._table.addresses.current
        # The deadline is not enough: closing a TLS connection to a frozen node takes 30 seconds.
        timer = asyncio.get_running_loop().call_later(self._seconds, self._stop_asking)
        try:
            with deadline(self._seconds):
                await self._ask_all({node: at for node, at in known.items() if node in nodes})
        finally:
            timer.cancel()
            self._stop_asking()

    def _stop_asking(self) -> None:
        self.is_asking = False

    async def _ask_all(self, addresses: Mapping[NodeId, str]) -> None:
        async with asyncio.TaskGroup() as group:
            for node_id, address in addresses.items():
                if node_id != self._table.node_id and address not in self._asked:
                    self._asked.add(address)
                    group.create_task(self._ask(address))

    async def _ask(self, address: str) -> None:
        own = self._table.node_id
        try:
            async with self._reach(address) as source:
                report = await source.identify()
                # The address may now belong to another cluster that uses the same names.
                if report.founding is None or report.founding.cluster != self._table.cluster:
                    return
                if report.members.get(own) == self._table.own.disk_id:
                    self.verify(report.acknowledged.get(own, NOTHING))
                # An older copy lacks the members that were added or moved after it was made.
                await self._ask_all(report.addresses)
        except (LiferaftError, OSError) as error:
            # The event log and `PeersOptionCheck` report unreachable members to the operator.
            _log.debug("node %s: %s did not report its identity: %s", own, address, error)
