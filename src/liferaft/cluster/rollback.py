"""Stops a node whose data directory was rolled back to an older copy.

Such a node has forgotten entries that it has acknowledged. Together with a follower that lags, it
could elect a leader that lacks committed entries. The node cannot see the rollback on its own disk,
but the other members remember what it has stored (`MemberTable.acknowledged`). It learns this in
two ways:

- Each envelope names the last entry that its receiver is known to have stored.
- After a restart, the node asks all members, and takes part in elections only when they have
  answered, or after two election timeouts. Envelopes are not enough here: the only member that
  knows the newer entries may be a follower, which may send nothing before the election is over.

Raft assumes that disks never forget, so this check is an addition, and it has limits. It finds
nothing if the members that know the newer entries have restarted too, or do not answer in time.
"""

import asyncio
import logging
from collections import deque
from typing import Final

from liferaft.cluster.driver import Driver
from liferaft.cluster.envelope import NOTHING
from liferaft.cluster.founding import Reach, identify, replacement_advice
from liferaft.cluster.member_table import MemberTable
from liferaft.errors import DataDirectoryError, LiferaftError
from liferaft.raft.configuration import members
from liferaft.raft.events import Received
from liferaft.raft.messages import Message, RequestVote, RequestVoteReply
from liferaft.raft.types import EntryId

ASK_TIMEOUTS: Final = 2
"""How long a restarted node waits for the members, in election timeouts. The wait must end, because
a majority must be able to elect a leader while the other members are down."""

HELD_MAX: Final = 64
"""The maximum number of held messages. The oldest is dropped, as a network might drop it."""

_log = logging.getLogger("liferaft.cluster")


class RollbackCheck:
    """Compares a node's log with what the other members remember. `path` is its data directory."""

    def __init__(self, path: str, member_table: MemberTable, driver: Driver, reach: Reach) -> None:
        self.is_asking = True
        """Whether `ask_members` has not returned yet."""
        self._path = path
        self._table = member_table
        self._driver = driver
        self._reach = reach
        self._held: deque[Message] = deque(maxlen=HELD_MAX)

    def verify(self, acknowledged: EntryId) -> bool:
        """Return whether the node still has an entry that it has acknowledged; stop it if not."""
        core, own = self._driver.core, self._table.node_id
        # Compare the node's term, not that of its last entry: see `MemberTable.acknowledged`.
        if acknowledged <= EntryId(core.current_term, core.last_index):
            return True
        self._driver.fail(
            DataDirectoryError(
                f"{self._path} was set back to an older copy: another member saw node {own} at"
                f" term {acknowledged.term} and log index {acknowledged.index}, but the directory"
                f" has term {core.current_term} and last index {core.last_index}. The node cannot"
                f" rejoin under this name: {replacement_advice(own)}"
            )
        )
        return False

    def try_hold(self, message: Message) -> bool:
        """Keep a message of an election until `ask_members` ends; return False for other kinds."""
        # Replies are held too, because the node could otherwise be elected itself.
        if not isinstance(message, RequestVote | RequestVoteReply):
            return False
        self._held.append(message)
        return True

    async def ask_members(self) -> None:
        """Verify what each member remembers, then pass the held messages to the Raft core."""
        addresses = self._table.addresses.current
        async with asyncio.TaskGroup() as group:
            for node_id in members(self._driver.core.configuration):
                if node_id != self._table.node_id and node_id in addresses:
                    group.create_task(self._ask(addresses[node_id]))
        self.is_asking = False
        while self._held:
            self._driver.post(Received(self._held.popleft()))

    async def _ask(self, address: str) -> None:
        table, own = self._table, self._table.node_id
        seconds = ASK_TIMEOUTS * self._driver.core.state.config.election_timeout
        try:
            report = await identify(self._reach, address, seconds)
        except (LiferaftError, OSError) as error:
            # The event log and `PeersOptionCheck` report unreachable members to the operator.
            _log.debug("node %s: %s did not report its identity: %s", own, address, error)
            return
        # The address may now belong to another cluster that uses the same names.
        is_same_cluster = report.founding is not None and report.founding.cluster == table.cluster
        if is_same_cluster and report.members.get(own) == table.own.disk_id:
            self.verify(report.acknowledged.get(own, NOTHING))
