"""The settings of the simulated nodes, and how a run draws them from its seed.

With the default limits, a short run would hardly ever take a snapshot or fill a queue. So most runs
draw small limits.
"""

from collections.abc import Callable
from random import Random
from typing import Final

import msgspec
from msgspec.structs import replace

from liferaft.cluster.blobs.memory import BlobLimits
from liferaft.cluster.divergence import COMPARE_INTERVAL
from liferaft.cluster.engine.snapshots import SnapshotPolicy
from liferaft.raft.config import RaftConfig

SEGMENT_BYTES: Final = 32 * 1024
"""The segment size is small, so that a run uses many segments and needs little memory."""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration that all nodes of a world share; see `NodeConfig`."""

    raft: RaftConfig = msgspec.field(default_factory=RaftConfig)
    snapshots: SnapshotPolicy = msgspec.field(default_factory=SnapshotPolicy)
    blobs: BlobLimits = msgspec.field(default_factory=BlobLimits)
    segment_bytes: int = SEGMENT_BYTES
    compare_interval: float = COMPARE_INTERVAL

    def with_timing(self, profile: RaftConfig) -> "Settings":
        """Return a copy with the times of a profile."""
        raft = replace(
            self.raft,
            election_timeout=profile.election_timeout,
            heartbeat_interval=profile.heartbeat_interval,
            disk_stall_max=profile.disk_stall_max,
        )
        return replace(self, raft=raft)


def draw_settings(source: Callable[[str], Random]) -> Settings:
    """Draw the settings of a run; `source(name)` returns an independent random source."""
    draw = source("snapshots")
    keep_entries = draw.choice((1, 20, RaftConfig().keep_entries))
    raft = replace(_draw_raft_config(source("limits")), keep_entries=keep_entries)
    return Settings(
        raft=raft,
        snapshots=_draw_snapshot_policy(draw),
        blobs=_draw_blob_limits(source("blobs")),
        compare_interval=source("comparisons").choice((*(COMPARE_INTERVAL,) * 3, 1.0)),
    )


def _draw_raft_config(draw: Random) -> RaftConfig:
    """Return the default configuration, or one with small limits."""
    if draw.random() < 0.4:
        return RaftConfig()
    append_bytes_max = draw.choice((512, 4096, 65536))
    return RaftConfig(
        append_bytes_max=append_bytes_max,
        inflight_messages_max=draw.choice((1, 2, 8)),
        inflight_bytes_max=draw.choice((1, 4)) * append_bytes_max,
        tail_bytes_max=draw.choice((1, 2048, 16384)),
        uncommitted_bytes_max=draw.choice((1, 8)) * append_bytes_max,
        apply_bytes_max=draw.choice((1, 1024, 65536)),
        read_bytes_max=draw.choice((1, 1024, 65536)),
        keep_bytes_max=8 * append_bytes_max,
    )


def _draw_snapshot_policy(draw: Random) -> SnapshotPolicy:
    """Return a policy that takes frequent snapshots, or sometimes the default policy."""
    if draw.random() < 0.2:
        return SnapshotPolicy()
    return SnapshotPolicy(
        entries=draw.choice((5, 30, 150)),
        log_bytes=draw.choice((2_000, 100_000)),
        ratio=draw.choice((0.0, 1.0)),
        fetch_bytes_per_second=draw.choice((2_000, 100_000, 64_000_000)),
    )


def _draw_blob_limits(draw: Random) -> BlobLimits:
    """Return limits that values of some hundred bytes mostly exceed."""
    default = BlobLimits()
    unwritten_bytes = draw.choice((0, 300, 300, 2_000, default.unwritten_bytes))
    return BlobLimits(
        cache_bytes=draw.choice((0, 500, default.cache_bytes)),
        unwritten_bytes=unwritten_bytes,
        unwritten_bytes_max=unwritten_bytes + draw.choice((100, 1_000, default.unwritten_bytes)),
        scrub_bytes_per_second=draw.choice((20_000, default.scrub_bytes_per_second)),
        scrub_pause=draw.choice((1.0, 4.0)),
    )
