"""Disk faults: full, slow and failing disks, power cuts, and kills during a write."""

import asyncio
import os
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Final

from liferaft.ops.processes import POLL_INTERVAL
from liferaft.raft.types import NodeId
from tools.chaos.faults.context import Fault, Lane, Stage
from tools.chaos.power import cut_power
from tools.chaos.requirements import Need
from tools.chaos.strace import Meddling, Trace
from tools.chaos.sweep import CALLS

HIT_TIMEOUT: Final = 20.0
"""Seconds in which a node must make the affected system call or run out of space."""

DAMAGED_STATUS: Final = 6
"""`liferaft.cli.exits.ExitStatus.DAMAGED`, the exit status of a node whose disk failed."""

KILLED: Final = -9

LATE_SYNC: Final = 0.2
"""Seconds by which syncs are delayed, so that the power cut happens during a sync."""

_AT_EACH_WRITE: Final = ("pwrite64", "fdatasync")
_AT_EACH_FILE: Final = ("openat", "ftruncate", "fallocate", "fsync")
"""System calls that a node makes when its log starts a new segment."""


async def _fill(stage: Stage) -> bool:
    """Fill a node's disk until its log waits for space, and keep it full for a while."""
    node = await stage.pick()
    disk = stage.disks[node]
    with stage.marked("disk full", node):
        disk.fill()
        try:
            is_made = await _waits_for_space(stage.cluster.data(node))
            if is_made:
                stage.tell(f"the disk of {node} is full, and its log waits for space")
                await stage.hold(0.2, 1.5)
        finally:
            disk.free()
        if not stage.cluster.is_running(node):
            stage.complain(f"{node} ended on a full disk: {stage.cluster.last_words(node)}")
            await stage.start(node)
    return is_made


async def _waits_for_space(data: Path) -> bool:
    """Wait until the log cannot create its next segment because the disk is full."""
    for _ in range(round(HIT_TIMEOUT / POLL_INTERVAL)):
        if _is_out_of_space(data):
            return True
        await asyncio.sleep(POLL_INTERVAL)
    return False


def _is_out_of_space(data: Path) -> bool:
    """Return whether the disk is full and has a log segment that is not complete."""
    return os.statvfs(data).f_bavail == 0 and any(data.glob("*.log.new"))


async def _fail_sync(stage: Stage) -> bool:
    """Make one sync fail. The node must exit with an error message and must not retry the sync."""
    node = await stage.pick()
    said = stage.cluster.log_file(node).stat().st_size
    with stage.marked("its disk fails", node):
        meddling = Meddling(CALLS["fdatasync"], "error=EIO", 1)
        is_hit, status = await _meddle_until_ended(stage, node, meddling)
        if status is None:
            # The sync of a snapshot may fail. The node then continues without the snapshot.
            if is_hit and not _has_failed_a_snapshot(stage.cluster.log_file(node), said):
                stage.complain(f"{node} went on after a sync had failed")
            return False
        stage.tell(f"a sync of {node} failed with EIO")
        words = stage.cluster.last_words(node)
        if status != DAMAGED_STATUS or not words.startswith("liferaft: "):
            stage.complain(f"{node} ended with status {status} after a failed sync: {words}")
        await stage.start(node)
    return True


def _has_failed_a_snapshot(log: Path, said: int) -> bool:
    """Return whether a node has reported a failed snapshot in its log after `said` bytes."""
    return b"no snapshot could be taken" in log.read_bytes()[said:]


async def _kill_at_call(stage: Stage) -> bool:
    """Kill a node just before a system call that changes its disk."""
    node = await stage.pick()
    call = stage.random.choice((*_AT_EACH_WRITE, *_AT_EACH_FILE))
    number = stage.random.randint(1, 30 if call in _AT_EACH_WRITE else 2)
    with stage.marked("killed", node):
        meddling = Meddling((call,), "signal=SIGKILL", number)
        _, status = await _meddle_until_ended(stage, node, meddling)
        if status is None:
            return False  # the node does not make this call now
        stage.tell(f"{node} is killed before its next {call} number {number}")
        if status != KILLED:
            words = stage.cluster.last_words(node)
            stage.complain(f"{node} ended with status {status}: {words}")
        await stage.start(node)
    return True


async def _meddle_until_ended(
    stage: Stage, node: NodeId, meddling: Meddling
) -> tuple[bool, int | None]:
    """Return whether strace injected an error, and the exit status or None if the node runs."""
    trace = await Trace.attach(stage.cluster.pid(node), meddling, stage.trace_file())
    status = None
    try:
        async with asyncio.timeout(HIT_TIMEOUT):
            status = await stage.cluster.wait_ended(node)
    except TimeoutError:
        pass  # the status stays None
    finally:
        await trace.detach()
    return trace.has_injected(), status


async def _slow_down(stage: Stage) -> bool:
    """Delay every sync of a node."""
    node = await stage.pick()
    seconds = stage.random.uniform(0.02, 0.3)
    meddling = Meddling(CALLS["fdatasync"], f"delay_exit={round(seconds * 1e6)}")
    with stage.marked("slow disk", node):
        trace = await Trace.attach(stage.cluster.pid(node), meddling, stage.trace_file())
        try:
            await stage.hold(1.0, 3.0)
        finally:
            await trace.detach()
    if is_made := trace.has_injected():
        stage.tell(f"each sync of {node} took {seconds:.2f} s longer for a while")
    return is_made


async def _cut_power(stage: Stage) -> bool:
    node = await stage.pick()
    await _cut_power_of(stage, node)
    return True


async def _cut_all_power(stage: Stage) -> bool:
    await _cut_power_of(stage, *stage.cluster.nodes)
    return True


async def _cut_power_before_syncs(stage: Stage) -> bool:
    """Delay every sync before it starts, and cut the power of all nodes during the delay.

    If a node answers without waiting for its sync, the acknowledged write is lost.
    """
    nodes = stage.cluster.nodes
    meddling = Meddling(CALLS["fdatasync"], f"delay_enter={round(LATE_SYNC * 1e6)}")
    traces: list[Trace] = []
    async with AsyncExitStack() as stack:
        for node in nodes:
            pid = stage.cluster.pid(node)
            trace = await Trace.attach(pid, meddling, stage.trace_file())
            stack.push_async_callback(trace.detach)
            traces.append(trace)
        with stage.marked("slow disk", *nodes):
            await stage.hold(0.5, 1.5)
        await _cut_power_of(stage, *nodes)
    return any(trace.has_injected() for trace in traces)


async def _cut_power_of(stage: Stage, *nodes: NodeId) -> None:
    with stage.marked("no power", *nodes):
        await cut_power(stage.cluster, {node: stage.disks[node] for node in nodes})
        stage.tell(f"the power of {', '.join(nodes)} is cut: what was not synced is gone")
        await stage.start(*nodes)


_LOOP: Final = (Need.LOOP,)
_STRACE: Final = (Need.STRACE,)

FAULTS: Final = (
    Fault("full", Lane.NODES, "a disk without space until the log waits for it", _fill, _LOOP),
    Fault("fsync", Lane.NODES, "a sync that fails with EIO", _fail_sync, _STRACE),
    Fault("slow", Lane.NODES, "syncs that take up to 0.3 s longer", _slow_down, _STRACE),
    Fault("crash-point", Lane.NODES, "SIGKILL before a call to the disk", _kill_at_call, _STRACE),
    Fault("power", Lane.NODES, "the power of a node, with all not synced", _cut_power, _LOOP),
    Fault("power-all", Lane.NODES, "the power of all nodes at once", _cut_all_power, _LOOP),
    Fault(
        "power-late",
        Lane.NODES,
        "the power of all nodes while their syncs are held up",
        _cut_power_before_syncs,
        (*_LOOP, *_STRACE),
    ),
)
