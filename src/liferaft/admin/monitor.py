"""The read-only status of a cluster: `status` asks once, and `AsyncMonitor` again and again.

Both ask every node directly, so they also work without a leader. They need no role.
"""

import asyncio
from collections import Counter
from contextlib import closing
from typing import Final, Self

from typing_extensions import override

from liferaft.admin.health import ClusterStatus, most_current, summarize, with_other_clusters
from liferaft.admin.node_connection import NodeConnection
from liferaft.client.client import Client, client_to_use
from liferaft.cluster.status.problems import ProblemKind
from liferaft.cluster.status.quotes import without_quotes
from liferaft.cluster.status.report import NODE_OBJECT, ConnectionStatus, NodeStatus, StatusSource
from liferaft.errors import (
    AddressError,
    ConfigurationError,
    LiferaftError,
    NoSuchObject,
    Unauthenticated,
)
from liferaft.rpc.context.deadline import checked_seconds, deadline
from liferaft.rpc.runtime.bridge import BackgroundLoop
from liferaft.rpc.transport.address import parse_addresses
from liferaft.system.durations import Duration

NODE_TIMEOUT: Final = 3.0
"""The default number of seconds to wait for one node. The first answer needs seven round trips."""

POLL_INTERVAL: Final = 0.1
"""Seconds between two requests while the cluster has no leader."""

RECONNECT_SECONDS: Final = 2.5
"""The longest pause of a node between two attempts to connect, and the round trips of one."""

_PASSING: Final = (ProblemKind.CONNECTIONS_FAIL, ProblemKind.NOT_REACHED_BY_CLIENT)
_CLIENT_FAULTS: Final = (AddressError, ConfigurationError, NoSuchObject, Unauthenticated)


def status(cluster: str | Client = "") -> ClusterStatus:
    """Return the health, the leader, the members and the stats of a cluster.

    `cluster` is a `Client`, or the addresses of some nodes; by default the configured ones. If the
    cluster has no leader, this waits for one until the client's timeout, and then returns the
    health "unavailable". Raises `Unauthenticated` if the nodes refuse the token or have revoked the
    client, `NoSuchObject` if the server is no node, and `ConfigurationError` or `AddressError` for
    invalid settings.
    """
    with closing(BackgroundLoop()) as loop:
        return loop.run(astatus(cluster))


async def astatus(cluster: str | Client = "") -> ClusterStatus:
    """Return the status of a cluster from the running event loop; see `status`."""
    async with AsyncMonitor(cluster) as monitor:
        found = await monitor.wait_leader()
        # A node that has just started or ended is not yet so for the other nodes. Report only a
        # difference that outlasts their next attempt to connect.
        until = asyncio.get_running_loop().time() + RECONNECT_SECONDS
        while found.leader is not None and asyncio.get_running_loop().time() < until:
            if not any(kind.among(found.problems) for kind in _PASSING):
                break
            await asyncio.sleep(POLL_INTERVAL)
            found = await monitor.wait_leader()
        return found


class AsyncMonitor:
    """Keeps a connection to each node of a cluster, for frequent requests of its status.

    `cluster` is as for `status`. The monitor learns the other members from the nodes. Use it with
    `async with`, or await `close`. Every ten seconds it also tries a new connection to each node,
    because an open one outlives a wrong certificate.
    """

    def __init__(self, cluster: str | Client = "") -> None:
        self.leader_address = ""
        """The address at which the leader answered the last request; empty without a leader."""
        self._client = client_to_use(cluster)
        self._creator = self._client.stub_creator(StatusSource, NODE_OBJECT)
        self._given = [str(each) for each in parse_addresses(self._client.address)]
        self._cluster = ""
        self._connections: dict[str, NodeConnection] = {}
        # The members by name: the address that the cluster knows, and the one that has answered.
        self._members: dict[str, str] = {}
        self._answered_at: dict[str, str] = {}
        self._last_events: dict[str, int] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the connections."""
        while self._connections:
            await self._connections.popitem()[1].close()

    async def status(self, timeout: Duration = NODE_TIMEOUT) -> ClusterStatus:  # noqa: ASYNC109 - per node
        """Ask all nodes at the same time, each for up to `timeout` seconds.

        The result has only the events that no earlier result had. Raises as `liferaft.status` does.
        """
        timeout = checked_seconds("timeout", timeout)
        answers: dict[str, NodeStatus | LiferaftError] = {}
        reports: dict[str, NodeStatus] = {}
        # A second round asks the members that the first one has named.
        for _ in range(2):
            asked = [each for each in self._addresses() if each not in answers]
            results = await asyncio.gather(*(self._ask(each, timeout) for each in asked))
            answers |= dict(zip(asked, results, strict=True))
            reports = self._learn(answers)
        errors = {at: each for at, each in answers.items() if isinstance(each, LiferaftError)}
        # If any node has answered, the client's settings work, and an error is that node's problem.
        for error in () if reports else errors.values():
            if isinstance(error, _CLIENT_FAULTS):
                raise error
        failures = {at: self._connections[at].status_after(each) for at, each in errors.items()}
        for address in self._connections.keys() - set(self._addresses()):
            await self._connections.pop(address).close()
        names = self._routes()
        unreachable = {
            name: failures.get(at) or self._stranger(at, answers[at])
            for name, at in (names or {at: at for at in errors}).items()
            if name not in reports and at in answers
        }
        found = summarize(list(reports.values()), self._members, unreachable)
        self.leader_address = names.get(found.leader or "", "")
        return with_other_clusters(found, {at: answers[at] for at in self._given})

    async def wait_leader(self) -> ClusterStatus:
        """Return the status as soon as it has a leader, or else after the client's timeout."""
        loop = asyncio.get_running_loop()
        until = loop.time() + self._client.timeout
        while True:
            # Only the last result is returned, so it must also have the events of the earlier ones.
            self._last_events.clear()
            found = await self.status()
            # Right after an election, the leader does not know the states of the members yet.
            members = () if found.membership is None else found.membership.members
            is_known = members and all(each.state != "unknown" for each in members)
            if is_known or loop.time() >= until:
                return found
            await asyncio.sleep(POLL_INTERVAL)

    def _stranger(self, address: str, answer: object) -> ConnectionStatus:
        """Describe the address of a member at which another node has answered."""
        if isinstance(answer, NodeStatus) and answer.cluster_id not in ("", self._cluster):
            cause = f"node {answer.node_id} of cluster {answer.cluster_id} answers at {address}"
            return ConnectionStatus("cluster", cause)
        return ConnectionStatus("network", f"another node answers at {address}")

    def _routes(self) -> dict[str, str]:
        """Return the address at which this client reaches each member."""
        return {name: self._answered_at.get(name, at) for name, at in self._members.items()}

    def _addresses(self) -> list[str]:
        return list(dict.fromkeys([*self._given, *filter(None, self._routes().values())]))

    async def _ask(self, address: str, seconds: float) -> NodeStatus | LiferaftError:
        if address not in self._connections:
            self._connections[address] = NodeConnection(self._creator, address)
        try:
            with deadline(seconds):
                source = await self._connections[address].stub()
                report = await source.status(self._last_events.get(address, 0))
        except NoSuchObject:
            return NoSuchObject(f"the server at {address} is not a node of a cluster")
        except LiferaftError as error:
            return error
        if report.events:
            self._last_events[address] = report.events[-1].number
        return report

    def _learn(self, answers: dict[str, NodeStatus | LiferaftError]) -> dict[str, NodeStatus]:
        """Update the members, and return the reports of this cluster's nodes by name."""
        answered = {at: each for at, each in answers.items() if isinstance(each, NodeStatus)}
        # A node of another cluster may have got the address of a member. The given addresses decide
        # which cluster is meant.
        given = (each.cluster_id for at, each in answered.items() if at in self._given)
        if clusters := Counter(filter(None, given)).most_common(1):
            self._cluster = clusters[0][0]
        answered = {
            at: each for at, each in answered.items() if each.cluster_id in ("", self._cluster)
        }
        main = most_current(list(answered.values()))
        if main is None:
            return {}
        if members := {each.node_id: each.address for each in main.members}:
            if members != self._members:
                self._answered_at.clear()  # A node may have moved.
            self._members = members
        reports: dict[str, NodeStatus] = {}
        for address, report in answered.items():
            name = report.node_id
            if name not in reports:
                reports[name] = report
                # A given address may work where the member's own does not, as through a tunnel.
                if address in self._given:
                    self._answered_at[name] = address
        return reports


def answering_addresses(monitor: AsyncMonitor, found: ClusterStatus) -> list[str]:
    """Return the addresses at which the members have answered for `found`, the last status."""
    routes = monitor._routes()  # noqa: SLF001 - a method for this would be a public name
    return [address for name, address in routes.items() if name in found.nodes]


class QuoteFreeMonitor(AsyncMonitor):
    """A monitor whose results quote no stored data, even if its client has the role admin."""

    @override
    async def _ask(self, address: str, seconds: float) -> NodeStatus | LiferaftError:
        # Clean each answer, because `summarize` copies the texts to several places.
        answer = await super()._ask(address, seconds)
        return without_quotes(answer) if isinstance(answer, NodeStatus) else answer
