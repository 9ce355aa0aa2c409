"""Verifies that the to-do list on every node matches the replies that clients received.

`inspect` reads the state of every node after all have applied the same entries. `find_problems`
compares it with the replies. The comparison succeeds if these hold for every node:

- Each acknowledged item exists exactly once, with the acknowledged number.
- An item whose call had no answer exists at most once, and there are no other items.
- Each item whose completion was acknowledged is marked as done by the client that the reply named.
- The items, their order, and the digest of the state are the same as on the other nodes.
"""

import asyncio
import itertools
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from liferaft.cluster.status.report import NodeStatus
from liferaft.errors import LiferaftError
from liferaft.node.local_cluster import POLL_INTERVAL, LocalCluster
from liferaft.raft.types import NodeId
from liferaft.recipes.todo import Item

PROBLEMS_MAX = 20
"""Maximum number of reported problems."""


class ClientResults(msgspec.Struct, frozen=True):
    """The answers that clients received.

    `added` maps the unique text of each acknowledged item to its number. `completed` has pairs of
    an item's number and the client that completed it first, according to the answers.
    """

    added: dict[str, int]
    unknown: tuple[str, ...]
    completed: tuple[tuple[int, str], ...]


class NodeView(msgspec.Struct, frozen=True):
    """The state of one node after `applied_index`: its items in order, and its digest."""

    node_id: NodeId
    applied_index: int
    digest: str
    items: tuple[Item, ...]


class _TodoState(msgspec.Struct):
    """The attributes of a `TodoList`, as in its encoded state."""

    items: dict[int, Item] = msgspec.field(name="_items")


def decode_items(state: bytes) -> tuple[Item, ...]:
    """Return the items in the encoded state of a `TodoList`, in order."""
    return tuple(msgspec.msgpack.decode(state, type=_TodoState).items.values())


def find_problems(
    client_results: ClientResults, views: Sequence[NodeView], nodes: Sequence[NodeId]
) -> tuple[str, ...]:
    """Return a sentence for each difference between the nodes' states and the clients' answers."""
    problems = list(_between_nodes(views, nodes))
    if not client_results.added:
        problems.append("no item was acknowledged at all")
    for view in views:
        problems.extend(_on_one_node(client_results, view))
    return tuple(problems[:PROBLEMS_MAX])


def _between_nodes(views: Sequence[NodeView], nodes: Sequence[NodeId]) -> Iterator[str]:
    missing = [node for node in nodes if node not in {view.node_id for view in views}]
    if missing:
        yield f"{', '.join(missing)} could not be asked for the state"
    for view in views[1:]:
        first = views[0]
        pair = f"{first.node_id} and {view.node_id}"
        if view.applied_index != first.applied_index:
            yield f"{pair} are at index {first.applied_index} and {view.applied_index}"
        if view.digest != first.digest:
            yield f"{pair} have the digests {first.digest} and {view.digest}"
        if view.items != first.items:
            yield f"{pair} differ in their items or in their order"


def _on_one_node(client_results: ClientResults, view: NodeView) -> Iterator[str]:
    node = view.node_id
    counts = Counter(item.text for item in view.items)
    ids = {item.text: item.id for item in view.items}
    for text, item_id in client_results.added.items():
        if counts[text] != 1:
            yield f"{node} has the acknowledged item {text!r} {counts[text]} times"
        elif ids[text] != item_id:
            yield f"{node} has {text!r} as item {ids[text]}, acknowledged as {item_id}"
    for text in counts:
        if text in client_results.added:
            continue
        if text not in client_results.unknown:
            yield f"{node} has {text!r}, which no client added"
        elif counts[text] > 1:
            yield f"{node} has {text!r}, whose add had no answer, {counts[text]} times"
    done_by = {item.id: item.done_by for item in view.items}
    for item_id, told in client_results.completed:
        found = done_by.get(item_id, "")
        if found != told:
            yield f"{node} has item {item_id} done by {found!r}, acknowledged as by {told!r}"


def longest_gap(times: Sequence[float], start: float, stop: float) -> float:
    """Return the longest time between `start` and `stop` without an event, in seconds.

    `times` are the times of the events, sorted.
    """
    moments = [start, *(time for time in times if start < time < stop), stop]
    return max(later - earlier for earlier, later in itertools.pairwise(moments))


CATCH_UP_TIMEOUT: Final = 60.0
"""Seconds to wait for nodes to catch up, which is slow on connections with many losses."""


async def inspect(cluster: LocalCluster) -> tuple[NodeView, ...]:
    """Return the state of each node, all after the same log entry if possible.

    If the nodes do not catch up within `CATCH_UP_TIMEOUT`, the states may differ, and
    `find_problems` reports this.
    """
    views: tuple[NodeView, ...] = ()
    try:
        async with asyncio.timeout(CATCH_UP_TIMEOUT):
            while not _is_settled(views, len(cluster.nodes)):
                await _wait_caught_up(cluster)
                views = await _views(cluster)
    except TimeoutError:
        return await _views(cluster)
    return views


async def _wait_caught_up(cluster: LocalCluster) -> None:
    # Poll, because nodes send no notification when they have caught up.
    while not have_caught_up(await cluster.statuses(), len(cluster.nodes)):  # noqa: ASYNC110
        await asyncio.sleep(POLL_INTERVAL)


def have_caught_up(statuses: list[NodeStatus], size: int) -> bool:
    """Return whether all `size` nodes have applied every entry that any of them has."""
    reached = {status.applied_index for status in statuses}
    known = {status.last_index for status in statuses}
    return len(statuses) == size and len(reached | known) == 1


def _is_settled(views: tuple[NodeView, ...], size: int) -> bool:
    return len(views) == size and len({view.applied_index for view in views}) == 1


async def _views(cluster: LocalCluster) -> tuple[NodeView, ...]:
    found = await asyncio.gather(*(_view(cluster, node) for node in cluster.nodes))
    return tuple(view for view in found if view is not None)


async def _view(cluster: LocalCluster, node: NodeId) -> NodeView | None:
    """Return the state of a node, or None if it does not answer."""
    try:
        admin = await cluster.admin(node)
        while True:
            before = await admin.digest()
            state = await admin.state("Todo")
            if await admin.digest() == before:  # equal digests show that `state` matches `before`
                break
    except LiferaftError:
        return None
    return NodeView(node, before.applied_index, before.digest, decode_items(state))
