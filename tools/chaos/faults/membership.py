"""Damaged and lost disks, the replacement of their nodes, and leadership transfers."""

import asyncio
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from liferaft.errors import ChangeRefused, LiferaftError
from liferaft.ops.processes import NodeDidNotStart
from liferaft.raft.types import NodeId
from liferaft.rpc.protocol.deadline import deadline
from tools.chaos.faults.context import Fault, Lane, Stage
from tools.chaos.faults.disk import DAMAGED_STATUS

REPLACED_WITHIN: Final = 60.0
"""Seconds until the new node must be a voter, even if connections are cut for a while."""

ASK_AGAIN_AFTER: Final = 0.3

ASK_TIMEOUT: Final = 2.0

TRANSFER_TIMEOUT: Final = 5.0


async def _replace(stage: Stage) -> bool:
    """Destroy a node and its disk, and replace it by a node with a new name.

    The new node has the same address, so clients need no new configuration.
    """
    old = await stage.pick()
    with stage.marked("lost", old):
        await stage.cluster.kill(old)
        stage.tell(f"{old} lost its disk")
    await _replace_lost(stage, old)
    return True


async def _rot(stage: Stage) -> bool:
    """Flip a bit on the disk of a node. The node must detect the damage or work correctly.

    The newest segment is excluded, because damage there looks like an incomplete write.
    """
    node = await stage.pick()
    cluster = stage.cluster
    with stage.marked("killed", node):
        await cluster.kill(node)
        data = cluster.data(node)
        files = [*sorted(data.glob("*.log"))[:-1], *sorted(data.glob("snapshots/*.snapshot"))]
        if not files:
            await stage.start(node)
            return False
        file = stage.random.choice(files)
        _flip(file, stage.random.randrange(8 * file.stat().st_size))
        stage.tell(f"a bit of {file.name} of {node} is flipped while it is down")
        is_refused = not await _starts_on_damage(stage, node)
    if is_refused:
        await _replace_lost(stage, node)
    return True


def _flip(file: Path, bit: int) -> None:
    with file.open("r+b") as opened:
        opened.seek(bit // 8)
        (byte,) = opened.read(1)
        opened.seek(bit // 8)
        opened.write(bytes([byte ^ 1 << bit % 8]))


async def _starts_on_damage(stage: Stage, node: NodeId) -> bool:
    """Return whether a node starts.

    If it does not, it must report the damage and exit accordingly.
    """
    try:
        await stage.cluster.start(node)
    except NodeDidNotStart:
        status, words = await stage.cluster.wait_ended(node), stage.cluster.last_words(node)
        if status != DAMAGED_STATUS or not words.startswith("liferaft: "):
            stage.complain(f"{node} ended with status {status} on a damaged disk: {words}")
        return False
    return True


async def _replace_lost(stage: Stage, old: NodeId) -> None:
    """Replace a node that is down for good by a node with a new name, as an operator would."""
    new = stage.renew(old)
    with stage.marked("joins", new):
        stage.tell(f"{new} takes the place of {old}")
        await stage.start(new)
        try:
            async with asyncio.timeout(REPLACED_WITHIN):
                await _see_to_it(stage, old, new)
        except TimeoutError:
            stage.complain(f"{new} did not take the place of {old} within {REPLACED_WITHIN:g} s")


async def _see_to_it(stage: Stage, old: NodeId, new: NodeId) -> None:
    """Request the replacement until the new node is a voter and the old one is removed."""
    kinds: Mapping[NodeId, str] = {old: "voter"}
    while old in kinds or kinds.get(new) != "voter":
        if new not in kinds:
            await _ask(stage, old, new)
        await asyncio.sleep(ASK_AGAIN_AFTER)
        kinds = await _kinds(stage) or kinds


async def _ask(stage: Stage, old: NodeId, new: NodeId) -> None:
    """Run `liferaft member replace`. The member list shows later whether it succeeded."""
    cluster = stage.cluster
    words = ("member", "replace", cluster.address, old, new, cluster.addresses[new])
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "liferaft",
        *words,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.DEVNULL,
    )
    try:
        await process.wait()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


async def _kinds(stage: Stage) -> Mapping[NodeId, str] | None:
    """Return the kind of each member from the leader, or None if no leader answers."""
    leader = await _leader(stage)
    if leader is None:
        return None
    try:
        with deadline(ASK_TIMEOUT):
            seen = await (await stage.cluster.admin(leader)).members()
    except LiferaftError:
        return None
    return {member.node_id: member.kind for member in seen.members}


async def _leader(stage: Stage) -> NodeId | None:
    leading = [each for each in await stage.cluster.statuses() if each.role == "leader"]
    return max(leading, key=lambda each: each.current_term).node_id if leading else None


async def _transfer(stage: Stage) -> bool:
    """Ask the leader to transfer leadership to a random node or to the best candidate."""
    leader = await _leader(stage)
    if leader is None:
        return False
    others = [node for node in stage.cluster.nodes if node != leader]
    target = stage.random.choice(("", *others))
    try:
        with deadline(TRANSFER_TIMEOUT):
            await (await stage.cluster.admin(leader)).transfer(target)
    except ChangeRefused as error:
        stage.tell(f"{leader} does not hand over: {error}")
        return False
    except LiferaftError:
        return False  # the leader was cut off or deposed meanwhile, so the outcome is unknown
    stage.tell(f"{leader} hands over leadership" + (f" to {target}" if target else ""))
    return True


FAULTS: Final = (
    Fault("rot", Lane.NODES, "a bit flipped in a snapshot or a segment that is full", _rot),
    Fault("replace", Lane.NODES, "a node without its disk, replaced under a new name", _replace),
    Fault("transfer", Lane.NODES, "leadership handed over", _transfer),
)
