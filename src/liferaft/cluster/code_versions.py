"""Keeps leadership on a node that runs the same code as the majority.

Each command in the log carries the code fingerprint of the leader that appended it, and only
members with the same code can apply it. So a leader accepts commands only while a majority of the
voters runs its code. During a rolling upgrade a node with the old code stays leader until a
majority runs the new code. It then transfers leadership to an upgraded node.
"""

import asyncio
import contextlib
import logging
from collections import Counter
from typing import Final

from liferaft.cluster.driver import Driver
from liferaft.cluster.tasks import cancel_and_wait
from liferaft.errors import ChangeRefused, OutcomeUnknown
from liferaft.raft.types import NodeId

HAND_OVER_INTERVAL: Final = 1.0
"""Seconds between two attempts to transfer leadership."""

EXPLAIN_INTERVAL: Final = 60.0
"""Seconds between two log lines about nodes with different code."""

_log: Final = logging.getLogger("liferaft.cluster")


class CodeVersions:
    """The fingerprints of the hosted classes, by member; `own` is this node's."""

    def __init__(self, node_id: NodeId, own: int) -> None:
        self._node_id = node_id
        self._codes: dict[NodeId, int] = {node_id: own}
        self._own = own
        self._handing_over: asyncio.Task[None] | None = None
        self._explained_at = float("-inf")

    def note_message(self, node_id: NodeId, code: int, driver: Driver) -> None:
        """Record the code fingerprint that a member has sent."""
        if self._codes.get(node_id) != code:
            self._codes[node_id] = code
            self.check(driver)

    def has_leaders_code(self, driver: Driver) -> bool:
        """Return whether this node runs the same code as the leader; True if it leads itself."""
        leader = driver.core.leader
        return leader is not None and self._codes.get(leader) == self._own

    def check(self, driver: Driver, *, wait: float = 0.0) -> None:
        """Decide whether this node accepts commands, after a change of its role or the members.

        A leader without the majority's code transfers leadership after `wait` seconds. The delay
        lets a new leader hear from each member first, because the fingerprint that it remembers may
        date from before that member's last restart.
        """
        is_majority = self._has_majority(self._own, driver)
        driver.refuse_commands("other code", is_active=not is_majority)
        if driver.core.role == "leader" and not is_majority and self._handing_over is None:
            work = self._hand_over(driver, wait)
            self._handing_over = asyncio.get_running_loop().create_task(work)

    def _has_majority(self, code: int, driver: Driver) -> bool:
        voters = driver.core.configuration.voters
        return sum(self._codes.get(voter) == code for voter in voters) > len(voters) // 2

    async def _hand_over(self, driver: Driver, wait: float) -> None:
        try:
            await asyncio.sleep(wait)
            while driver.core.role == "leader" and not self._has_majority(self._own, driver):
                voters = driver.core.configuration.voters
                known = Counter(self._codes[voter] for voter in voters if voter in self._codes)
                [(code, _)] = known.most_common(1) or [(self._own, 0)]
                if not self._has_majority(code, driver):
                    self._explain(voters)
                for voter in voters if self._has_majority(code, driver) else ():
                    if self._codes.get(voter) == code and driver.core.role == "leader":
                        _log.info(
                            "node %s: most nodes run other code of the hosted classes, so %s takes"
                            " over as the leader",
                            self._node_id,
                            voter,
                        )
                        with contextlib.suppress(ChangeRefused, OutcomeUnknown):
                            await driver.transfer(voter)
                await asyncio.sleep(HAND_OVER_INTERVAL)
        finally:
            self._handing_over = None

    def _explain(self, voters: tuple[NodeId, ...]) -> None:
        now = asyncio.get_running_loop().time()
        if now < self._explained_at + EXPLAIN_INTERVAL:
            return
        self._explained_at = now
        same = [voter for voter in voters if self._codes.get(voter) == self._own]
        other = [voter for voter in voters if self._codes.get(voter, self._own) != self._own]
        silent = [voter for voter in voters if voter not in self._codes]
        _log.error(
            "node %s: the cluster takes no commands, because no majority of its voters runs the"
            " same code of the hosted classes: %s as this node, %s other code%s. Start the nodes"
            " with the same code",
            self._node_id,
            ", ".join(same),
            ", ".join(other) or "none",
            f", unknown: {', '.join(silent)}" if silent else "",
        )

    async def stop(self) -> None:
        """Cancel the attempts to transfer leadership."""
        await cancel_and_wait(self._handing_over)
