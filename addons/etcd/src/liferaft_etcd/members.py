"""The services Cluster and Maintenance, from the public status of the cluster."""

import asyncio
from collections.abc import Mapping
from typing import Final

from liferaft.admin.health import ClusterStatus
from liferaft.admin.monitor import AsyncMonitor
from liferaft_etcd import errors
from liferaft_etcd.backend import Backend, id_of
from liferaft_etcd.errors import EtcdError, Status
from liferaft_etcd.messages import Message, pb

VERSION: Final = "3.5.21"
"""The version of etcd that the API claims. Kubernetes sends progress requests only from 3.5.13."""

NODE_TIMEOUT: Final = 1.0
"""Seconds to wait for a node. A paused node must not make the client's request time out."""


class Members:
    """The methods that describe the cluster, for the front of `node`.

    `urls` has the URLs of the fronts by member. The cluster does not know them.
    """

    def __init__(
        self, backend: Backend, monitor: AsyncMonitor, node: str, urls: Mapping[str, str]
    ) -> None:
        self._backend = backend
        self._monitor = monitor
        self._node = node
        self._size_bytes = 0
        self._asking: asyncio.Task[ClusterStatus] | None = None
        self._urls = urls

    async def close(self) -> None:
        """Close the connections to the nodes."""
        if self._asking is not None:
            await asyncio.gather(self._asking, return_exceptions=True)
        await self._monitor.close()

    async def member_list(self, _: Message) -> Message:
        """List the members. One without a known front has no client URL."""
        found = await self._status()
        members = [
            pb.Member(
                ID=id_of(name),
                name=name,
                peerURLs=[f"liferaft://{address}"],
                clientURLs=filter(None, [self._urls.get(name)]),
                isLearner=_is_learner(found, name),
            )
            for name, address in found.addresses.items()
        ]
        members.sort(key=lambda member: member.ID)
        return pb.MemberListResponse(header=self._backend.header(0), members=members)

    async def status(self, _: Message) -> Message:
        """Describe this front's node."""
        found = await self._status()
        backend = self._backend
        if (own := found.nodes.get(self._node)) is None:
            raise EtcdError(Status.UNAVAILABLE, f"liferaft: the node {self._node} does not answer")
        if found.leader is not None:
            await backend.status()
            self._size_bytes = (await backend.call(backend.store.quota)).used_bytes
        return pb.StatusResponse(
            header=backend.header(),
            version=VERSION,
            dbSize=max(1, self._size_bytes),
            dbSizeInUse=max(1, self._size_bytes),
            leader=id_of(found.leader) if found.leader else 0,
            raftIndex=own.commit_index,
            raftTerm=own.current_term,
            raftAppliedIndex=own.applied_index,
            errors=[] if found.leader else [errors.NO_LEADER[1]],
            isLearner=_is_learner(found, self._node),
        )

    async def alarm(self, request: Message) -> Message:
        """Return the empty list of alarms. A full store accepts puts as soon as it has room."""
        if request.action == 1:  # ACTIVATE
            raise EtcdError(Status.UNIMPLEMENTED, "liferaft has no alarms: see `liferaft status`")
        return pb.HeaderResponse(header=self._backend.header())

    async def acknowledge(self, _: Message) -> Message:
        """Answer with a header alone: Defragment has no work, and authentication is off."""
        return pb.HeaderResponse(header=self._backend.header())

    async def _status(self) -> ClusterStatus:
        # Concurrent requests share one round of questions to the nodes.
        if self._asking is None or self._asking.done():
            self._asking = asyncio.create_task(self._monitor.status(NODE_TIMEOUT))
            # The requests get its exception. If all have left, asyncio would log it.
            self._asking.add_done_callback(lambda task: task.cancelled() or task.exception())
        asking = self._asking
        await asyncio.wait([asking])
        found = asking.result()
        if not found.addresses:
            raise EtcdError(*errors.NO_LEADER)
        return found


def _is_learner(found: ClusterStatus, node: str) -> bool:
    members = found.membership.members if found.membership else ()
    return any(each.node_id == node and each.kind in ("learner", "joining") for each in members)
