"""The simulated cluster of liferaft's own workloads: its code changes, and blobs are checked."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace
from typing_extensions import override

from liferaft.cluster.config import NodeConfig
from liferaft.errors import ConfigurationError, LiferaftError
from liferaft.raft.config import RaftConfig
from liferaft.raft.types import NodeId
from liferaft.testing.sim.environment.fault_log import FaultLog
from liferaft.testing.sim.report.events import CycleObserver
from liferaft.testing.sim.settings import Settings
from liferaft.testing.sim.world import DATA, MakeMachine, World
from tools.sim import tokens
from tools.sim.checks.blobs import BlobChecker
from tools.sim.checks.releases import TALLY, ReleasedMachine, Releases
from tools.sim.tally import BrokenTally

SEGMENT_BYTES: Final = 512 * 1024
"""The segment size of runs with lasting conditions. A new segment costs several syncs. With the
small ones of other runs, each write may need one, and a leader with slow syncs rightly steps down.
"""

MESSAGE_BYTES_MIN: Final = 4096
"""The lowest limit on a Raft message in runs with lasting conditions. Other runs may allow only 512
bytes in flight. If a round trip and a sync then take a second, the clients write faster than the
leader can replicate, and a command rightly times out."""


def with_sufficient_limits(settings: Settings) -> Settings:
    """Raise the drawn limits that are too small for slow networks and disks."""
    raft = replace(
        settings.raft,
        append_bytes_max=max(settings.raft.append_bytes_max, MESSAGE_BYTES_MIN),
        inflight_bytes_max=max(settings.raft.inflight_bytes_max, MESSAGE_BYTES_MIN),
        uncommitted_bytes_max=max(settings.raft.uncommitted_bytes_max, MESSAGE_BYTES_MIN),
    )
    return replace(settings, raft=raft, segment_bytes=SEGMENT_BYTES)


class OwnWorld(World):
    """A `World` with three optional parts.

    With `has_releases`, the nodes also serve a `Tally`, whose class and environment change during
    the run. With `has_blobs`, the values that the nodes keep on disk are checked. A run with
    `has_lasting_conditions` ends with slow networks and disks, and needs higher limits. With a
    `token_folder`, the nodes have tokens, so they refuse removed nodes, and ask for their names.
    """

    def __init__(
        self,
        seed: int,
        node_count: int,
        objects: Callable[[], Mapping[str, object]],
        observers: Sequence[CycleObserver],
        fault_log: FaultLog,
        *,
        timing: RaftConfig,
        has_lasting_conditions: bool,
        has_releases: bool,
        has_blobs: bool,
        token_folder: Path | None,
    ) -> None:
        super().__init__(seed, node_count, objects, observers, fault_log, timing=timing)
        if has_lasting_conditions:
            self.settings = with_sufficient_limits(self.settings)
        if has_releases:
            self.settings = replace(self.settings, compare_interval=2.0)
        self.releases: Final = Releases(self.violate) if has_releases else None
        self._token_folder = token_folder
        if token_folder is not None:
            self.client_token = tokens.CLIENT_TOKEN
        self.blobs: BlobChecker | None = None
        if has_blobs:
            self.blobs = BlobChecker(
                self.nodes, self.disks, DATA, self.violate, self._hit, self.damage
            )
            self.observers.append(self.blobs)

    @override
    async def start(self, node_id: NodeId) -> bool:
        try:
            return await super().start(node_id)
        except ConfigurationError as error:
            if self.releases is None or self.releases.running[node_id].cls is not BrokenTally:
                raise
            self.counts["a node refuses a failing migration"] += 1
            self.fault_log.begin(node_id, "down", f"it did not start: {error}")
            return False

    @override
    def _config_of(self, node_id: NodeId) -> NodeConfig:
        config = super()._config_of(node_id)
        folder = self._token_folder
        return config if folder is None else tokens.with_tokens(config, folder)

    @override
    def _hosted(self, node_id: NodeId) -> tuple[Mapping[str, object], MakeMachine]:
        objects, machine = super()._hosted(node_id)
        if self.releases is None:
            return objects, machine
        release = self.releases.started(node_id)
        self.environments[node_id] = release.described_environment
        return {**objects, TALLY: release.cls()}, partial(ReleasedMachine, self.releases)

    @override
    def _explain(self, node_id: NodeId, failure: LiferaftError) -> None:
        if isinstance(failure, ConfigurationError) and self._has_outdated_class(node_id):
            # The version rose between the node's start and its first message from a member.
            self.counts["a node starts with an outdated class, and ends"] += 1
        else:
            super()._explain(node_id, failure)

    def _has_outdated_class(self, node_id: NodeId) -> bool:
        if self.releases is None:
            return False
        own = self.releases.running[node_id].cls.liferaft_version
        active = (
            each.versions.report.active.get(TALLY) for each in self.releases.machines.values()
        )
        return any(each is not None and each.version > own for each in active)
