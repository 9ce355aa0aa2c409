"""Stops a node whose data directory is stale: it was replaced by an older copy of itself.

Such a node has forgotten entries that it has acknowledged. Together with a follower that lags, it
could elect a leader that lacks committed entries. The node cannot see this on its own disk,
but the other members remember what it has stored (`MemberTable.acknowledged`). It learns this in
two ways:

- Each envelope names the last entry that its receiver is known to have stored.
- After a restart, the node asks the members. It takes part in elections only when each has answered
  or refused the connection, or after `MEMBERS_WAIT_MAX`, and goes on asking the others.
  Envelopes are not enough here: the only member that knows the newer entries may be a follower,
  which may send nothing before the election is over.

Raft assumes that disks never forget, so this check is an addition, and it has limits. It finds
nothing if the members that know the newer entries have ended, and is late if they are cut off.
Once it has found an older copy, `exclusion` keeps the node from starting again.
"""

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

from liferaft.cluster.engine.driver import Driver
from liferaft.cluster.members.bootstrap import (
    Connector,
    IdentityReport,
    identify,
    replacement_advice,
)
from liferaft.cluster.members.envelope import NOTHING
from liferaft.cluster.members.member_table import MemberTable
from liferaft.cluster.questions import QUESTION_TIMEOUT
from liferaft.errors import LiferaftError, OutdatedDirectory
from liferaft.raft.configuration import members
from liferaft.raft.events import Started
from liferaft.raft.messages import Message, RequestVote, RequestVoteReply
from liferaft.raft.types import EntryId, NodeId
from liferaft.rpc.client.attempts import ATTEMPT_SECONDS_MAX
from liferaft.rpc.transport.base import NothingListens

MEMBERS_WAIT_MAX: Final = 5.0
"""Seconds that a restarted node waits for silent members. With TLS, an answer needs five round
trips, or 1.5 s at 300 ms. The wait must end, because a majority must be able to elect a leader
while the other machines are down."""

ASK_AGAIN_AFTER: Final = 0.5

_log = logging.getLogger("liferaft.cluster")


class StaleDiskCheck:
    """Compares a node's log with what the other members remember. `path` is its data directory."""

    def __init__(
        self, path: str, member_table: MemberTable, driver: Driver, connect: Connector
    ) -> None:
        self.is_asking = True
        """Whether the node still waits for the answers of the members."""
        self._path = path
        self._table = member_table
        self._driver = driver
        self._connect = connect
        self._asked: set[str] = set()
        # The addresses that have neither answered nor refused the connection.
        self._awaited: set[str] = set()

    def verify(self, acknowledged: EntryId) -> bool:
        """Return whether the node still has an entry that it has acknowledged; stop it if not."""
        state = self._driver.core.state
        # Compare the node's term, not that of its last entry: see `MemberTable.acknowledged`.
        if acknowledged <= EntryId(state.hard_state.current_term, state.log.last_index):
            return True
        core = self._driver.core
        own = self._table.node_id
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

    async def ask_members(self, waited: float = 0.0) -> None:
        """Verify what each member remembers, and then let the node take part in elections.

        The node has already `waited` some seconds for the revoked names of the same members.
        """
        nodes = members(self._driver.core.configuration)
        known = self._table.addresses.current
        # The two waits must not add up, but this one keeps enough time for an answer.
        seconds = MEMBERS_WAIT_MAX - min(waited, QUESTION_TIMEOUT)
        timer = asyncio.get_running_loop().call_later(seconds, self._end_waiting)
        try:
            async with asyncio.TaskGroup() as group:
                self._ask_all(group, {node: at for node, at in known.items() if node in nodes})
        finally:
            timer.cancel()
        self._end_waiting()

    def _end_waiting(self) -> None:
        if self.is_asking:
            self.is_asking = False
            self._driver.post(Started())

    def _stop_waiting_for(self, address: str) -> None:
        self._awaited.discard(address)
        if not self._awaited:
            self._end_waiting()

    def _ask_all(self, group: asyncio.TaskGroup, addresses: Mapping[NodeId, str]) -> None:
        for node_id, address in addresses.items():
            if node_id != self._table.node_id and address not in self._asked:
                self._asked.add(address)
                self._awaited.add(address)
                group.create_task(self._check_with(group, node_id, address))

    async def _check_with(self, group: asyncio.TaskGroup, node_id: NodeId, address: str) -> None:
        report = await self._ask(node_id, address)
        # The address may now belong to another cluster that uses the same names.
        if report and report.founding and report.founding.cluster == self._table.cluster:
            own = self._table.node_id
            if report.members.get(own) == self._table.own.disk_id:
                self.verify(report.acknowledged.get(own, NOTHING))
            # An older copy lacks the members that were added or moved after it was made.
            self._ask_all(group, report.addresses)
        self._stop_waiting_for(address)

    async def _ask(self, node_id: NodeId, address: str) -> IdentityReport | None:
        """Ask a node until it answers. Return None if it is no member any more."""
        while self.is_asking or node_id in members(self._driver.core.configuration):
            try:
                return await identify(self._connect, address, ATTEMPT_SECONDS_MAX)
            except NothingListens:
                # A node remembers the entries of others only while it runs. Ask again nevertheless,
                # because a firewall can refuse for a node that runs.
                self._stop_waiting_for(address)
            except (LiferaftError, OSError) as error:
                # The event log and `PeersOptionCheck` report unreachable members to the operator.
                _log.debug("%s did not report its identity: %s", address, error)
            await asyncio.sleep(ASK_AGAIN_AFTER if self.is_asking else MEMBERS_WAIT_MAX)
            if not self.is_asking:
                address = self._table.addresses.current.get(node_id, address)
        return None
