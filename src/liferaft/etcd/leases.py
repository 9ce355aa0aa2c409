"""The service Lease. Leases end by log time, so an election neither shortens nor restarts them."""

import secrets
from collections.abc import AsyncGenerator, AsyncIterator
from typing import Final

from liferaft import acall
from liferaft.etcd import errors
from liferaft.etcd.backend import Backend
from liferaft.etcd.errors import EtcdError
from liferaft.etcd.messages import Message, pb
from liferaft.recipes import KEYS_MAX, BadInput, NoSuchLease

TTL_MIN: Final = 2
"""Seconds, as in etcd with its default election timeout. A shorter lease is extended to this."""

TTL_MAX: Final = 10**9
ID_MAX: Final = 2**63 - 1


class Leases:
    """The methods of the service Lease."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._store = backend.store

    async def grant(self, request: Message) -> Message:
        """Create a lease."""
        if request.TTL > TTL_MAX:
            raise EtcdError(*errors.TTL_TOO_LARGE)
        # The store would count from 1, and soon meet the ids that clients choose themselves.
        ttl, lease = max(TTL_MIN, request.TTL), request.ID or 1 + secrets.randbelow(ID_MAX)
        try:
            await acall(self._store.grant, float(ttl), lease)
        except BadInput as error:  # The arguments are in range, so the id is in use.
            raise EtcdError(*errors.LEASE_EXISTS) from error
        return pb.LeaseResponse(header=self._backend.header(), ID=lease, TTL=ttl)

    async def revoke(self, request: Message) -> Message:
        """End a lease, and delete its keys."""
        revision = await acall(self._store.revoke, request.ID)
        return pb.HeaderResponse(header=self._backend.header(revision))

    async def keep_alive(self, requests: AsyncIterator[Message]) -> AsyncGenerator[Message]:
        """Renew a lease for each request. The TTL in the response is 0 if the lease has ended."""
        async for request in requests:
            try:
                ttl = int(await acall(self._store.renew, request.ID))
            except NoSuchLease:
                ttl = 0
            yield pb.LeaseResponse(header=self._backend.header(), ID=request.ID, TTL=ttl)

    async def time_to_live(self, request: Message) -> Message:
        """Describe a lease. The TTL in the response is -1 if the lease has ended."""
        response = pb.LeaseTimeToLiveResponse(header=self._backend.header(), ID=request.ID, TTL=-1)
        try:
            lease = await acall(self._store.lease, request.ID)
        except NoSuchLease:
            return response
        response.TTL, response.grantedTTL = int(lease.seconds_left), int(lease.ttl)
        response.keys.extend(lease.keys if request.keys else ())
        return response

    async def leases(self, _: Message) -> Message:
        """List the ids of all leases."""
        ids = page = await acall(self._store.leases)
        while len(page) == KEYS_MAX and page[-1] < ID_MAX:
            page = await acall(self._store.leases, page[-1] + 1)
            ids = ids + page
        found = [pb.LeaseID(ID=each) for each in ids]
        return pb.LeaseLeasesResponse(header=self._backend.header(), leases=found)
