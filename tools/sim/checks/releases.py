"""Which edition of `Tally` and which environment each machine has, and the checks of their use."""

import asyncio
import math
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from typing_extensions import override

from liferaft.raft.types import Entry, NodeId
from liferaft.replicated.command import CommandKind, unpack
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.testing.sim.checks.violation import PropertyViolated
from tools.sim.tally import Tally

TALLY: Final = "Tally"


class Release(NamedTuple):
    """A class, and the number of an environment. Newer environments have higher numbers."""

    cls: type[Tally] = Tally
    environment: int = 0

    @property
    def described_environment(self) -> dict[str, str]:
        """The environment as a node reports it."""
        return {"library": str(self.environment)}


class Releases:
    """The release that is being deployed, those that the nodes run, and the results of clients."""

    def __init__(self, violate: Callable[[Exception], None]) -> None:
        self.target = Release()
        """The release with which nodes start, unless `exceptions` has another one for them."""
        self.exceptions: Final[dict[NodeId, Release]] = {}
        self.running: Final[dict[NodeId, Release]] = {}
        self.machines: Final[dict[NodeId, ReplicatedMachine]] = {}
        self.receipts: Final[dict[str, int]] = {}
        """The acknowledged results of `Tally.add`."""
        self.has_receipt: Final = asyncio.Event()
        self._violate = violate
        # The newest environment that existed when each entry was executed for the first time.
        self._newest_at: dict[int, int] = {}

    def started(self, node_id: NodeId) -> Release:
        """Record the start of a node, and return its release."""
        release = self.running[node_id] = self.exceptions.get(node_id, self.target)
        return release

    def executed(self, node_id: NodeId, environment: int, index: int) -> None:
        """Check that a node has not replayed a command in an environment that is newer than it."""
        if environment > self._newest_at.setdefault(index, self.target.environment):
            self._violate(
                PropertyViolated(
                    "same environment", f"{node_id} replayed entry {index} in a new one"
                )
            )

    def check_final(self, tally: Any) -> None:
        """Check a replica that has applied all entries, after the deployment has ended."""
        for key, total in self.receipts.items():
            if tally.receipts.get(key) != total:
                raise PropertyViolated(
                    "same code",
                    f"{key!r} was answered with {total}, but the state has"
                    f" {tally.receipts.get(key)}",
                )
        if tally.migrations not in ([], [self.target.cls.liferaft_version]):
            raise PropertyViolated("same code", f"the migrations were {tally.migrations}")


class ReleasedMachine(ReplicatedMachine):
    """A state machine that reports each executed command to `Releases`."""

    def __init__(self, releases: Releases, objects: Mapping[str, object], **options: Any) -> None:
        super().__init__(objects, **options)
        self._releases = releases
        self._environment = releases.running[self._node_id].environment
        releases.machines[self._node_id] = self

    @override
    def apply(self, entry: Entry, until: float = math.inf) -> list[bytes]:
        replies = super().apply(entry, until)
        if unpack(entry.data).kind == CommandKind.CALL:
            self._releases.executed(self._node_id, self._environment, entry.index)
        return replies
