"""The service Lease. Leases end by log time, so an election neither shortens nor restarts them."""

import asyncio
import secrets
from typing import Final

from liferaft.errors import BadInput
from liferaft.recipes.errors import SECONDS_MAX, NoSuchLease
from liferaft.recipes.kv import KEYS_MAX
from liferaft_etcd import errors
from liferaft_etcd.backend import Backend
from liferaft_etcd.errors import EtcdError
from liferaft_etcd.joining import Joiner
from liferaft_etcd.messages import Message, pb
from liferaft_etcd.streams import Stream

TTL_MIN: Final = 2
"""Seconds, as in etcd with its default election timeout. A shorter lease is extended to this."""

TTL_MAX: Final = 9 * 10**9
"""Seconds, as in etcd. A longer lease is refused."""

ID_MAX: Final = 2**63 - 1

RENEWALS_MAX: Final = 256
"""The renewals of one call of the cluster, which then takes about 10 ms."""


class Leases:
    """The methods of the service Lease."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._store = backend.store
        self._renewals = Joiner(
            self._renew_each, self._renew, timeout=backend.timeout, items_max=RENEWALS_MAX
        )

    async def grant(self, request: Message) -> Message:
        """Create a lease."""
        if request.TTL > TTL_MAX:
            raise EtcdError(*errors.TTL_TOO_LARGE)
        # In etcd's API, the server chooses the TTL, and the response tells the client.
        ttl = min(max(TTL_MIN, request.TTL), SECONDS_MAX)
        # The store would count from 1, and soon meet the ids that clients choose themselves.
        lease = request.ID or 1 + secrets.randbelow(ID_MAX)
        try:
            await self._backend.call(self._store.grant, float(ttl), lease)
        except BadInput as error:  # The arguments are in range, so the id is in use.
            raise EtcdError(*errors.LEASE_EXISTS) from error
        return pb.LeaseResponse(header=self._backend.header(), ID=lease, TTL=ttl)

    async def revoke(self, request: Message) -> Message:
        """End a lease, and delete its keys."""
        revision = await self._backend.call(self._store.revoke, request.ID)
        return pb.HeaderResponse(header=self._backend.header(revision))

    async def keep_alive(self, stream: Stream) -> None:
        """Renew a lease for each request. The TTL in the response is 0 if the lease has ended."""
        while requests := await stream.receive():
            # Clients repeat a request that is not answered soon, so a backlog has duplicates.
            leases = dict.fromkeys(each.ID for each in requests)
            found = await asyncio.gather(*map(self._renewals.submit, leases))
            ttls = dict(zip(leases, found, strict=True))
            header = self._backend.header()
            for request in requests:
                stream.send(
                    pb.LeaseResponse(header=header, ID=request.ID, TTL=int(ttls[request.ID]))
                )
            await stream.wait_for_space(is_urgent=True)

    async def _renew_each(self, leases: list[int]) -> list[float]:
        return await self._backend.call(self._backend.lease_store.renew_each, leases)

    async def _renew(self, lease: int) -> float:
        return (await self._renew_each([lease]))[0]

    async def time_to_live(self, request: Message) -> Message:
        """Describe a lease. The TTL in the response is -1 if the lease has ended."""
        response = pb.LeaseTimeToLiveResponse(header=self._backend.header(), ID=request.ID, TTL=-1)
        try:
            lease = await self._backend.call(self._store.lease, request.ID)
        except NoSuchLease:
            return response
        response.TTL = int(lease.seconds_left)
        response.grantedTTL = int(lease.ttl)
        response.keys.extend(lease.keys if request.keys else ())
        return response

    async def leases(self, _: Message) -> Message:
        """List the ids of all leases."""
        page = await self._backend.call(self._store.leases)
        ids = page
        while len(page) == KEYS_MAX and page[-1] < ID_MAX:
            page = await self._backend.call(self._store.leases, page[-1] + 1)
            ids = ids + page
        found = [pb.LeaseID(ID=each) for each in ids]
        return pb.LeaseLeasesResponse(header=self._backend.header(), leases=found)
