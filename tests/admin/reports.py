"""Statuses of nodes, for the tests of the code that reads them."""

from typing import Any

from msgspec.structs import replace

from liferaft.admin.health import ClusterStatus, summarize
from liferaft.cluster.status.report import ConnectionStatus, Member, MemberState, NodeStatus
from liferaft.testing.simulated import SimulatedCluster

NODES = ("n1", "n2", "n3")


def members_of(**states: MemberState) -> tuple[Member, ...]:
    """Return the voters n1 to n3 as the leader n1 sees them; by default all are up to date."""
    return tuple(
        Member(name, f"{name}:7400", "voter", name == "n1", 5, 0, states.get(name, "up to date"))
        for name in NODES
    )


def follower(name: str, **fields: Any) -> NodeStatus:
    """Return the status of a healthy follower, with these fields changed."""
    healthy = NodeStatus(name, "shop", "follower", 2, "n1", 5, 5, 5, "shop-1", f"{name}:7400")
    peers = {each: ConnectionStatus() for each in NODES if each != name}
    usual = {"members": members_of(), "voters": NODES, "peers": peers, "uptime": 1.0}
    return replace(healthy, **usual | fields)


def leader(**fields: Any) -> NodeStatus:
    return follower("n1", role="leader", **fields)


def cluster_status(cluster: SimulatedCluster, *paused: str) -> ClusterStatus:
    """Return what `liferaft status` shows to an operator who reaches each running node."""
    world = cluster.world

    async def ask() -> list[NodeStatus]:
        return [
            world.machines[name].context.run(node.status)
            for name, node in world.nodes.items()
            if name not in paused
        ]

    silent = {name: ConnectionStatus("network", "refused") for name in cluster.down}
    silent |= {name: ConnectionStatus("paused") for name in paused}
    return summarize(cluster.run(ask), {}, silent)
