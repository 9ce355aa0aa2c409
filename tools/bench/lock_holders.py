"""Counts the locks that many clients with TLS lose when the leader is killed."""

import asyncio
from collections.abc import AsyncIterator
from typing import Final

from liferaft.client.client import Client
from liferaft.recipes import AsyncSession
from liferaft.rpc.transport.descriptors import raise_limit
from tools.bench.builds import WORKING_TREE
from tools.bench.samples import COUNT, Options, Sample
from tools.bench.stores.base import WAIT_MAX
from tools.bench.stores.liferaft import Liferaft

HOLDERS: Final = 500
HOLD_SECONDS: Final = 20.0
"""Longer than the default `ttl`, so that only a renewal at the new leader keeps a lock."""


async def lock_holders(options: Options) -> AsyncIterator[Sample]:
    """Kill the leader of a new cluster once for each number of holders."""
    raise_limit()
    hosted = "--object=liferaft.recipes.coordination:Coordination"
    for holders in options.in_flight or (HOLDERS,):
        async with Liferaft(WORKING_TREE, hosted, is_secure=True) as store:
            first_term = await store.term()
            lost = await _lost_locks(store, holders, HOLD_SECONDS * options.seconds)
            elections = await store.term() - first_term
        yield Sample(f"{holders} holders: lost locks", store.name, {COUNT: lost})
        yield Sample(f"{holders} holders: elections", store.name, {COUNT: elections})


async def _lost_locks(store: Liferaft, holders: int, seconds: float) -> int:
    client = Client(config=store.config_of("client"))
    sessions = [AsyncSession(client) for _ in range(holders)]
    locks = [session.lock(str(number)) for number, session in enumerate(sessions)]
    try:
        for lock in locks:
            async with asyncio.timeout(WAIT_MAX):
                await lock.acquire()
        leader = await store.leader()
        await store.kill(leader)
        await asyncio.sleep(seconds)
        lost = sum(lock.grant.is_lost for lock in locks)
    finally:
        # All at once: the handshakes of the remaining clients could keep the nodes overloaded.
        await asyncio.gather(*(each.close() for each in sessions))
    await store.start(leader)  # `term` asks all nodes for their leader
    return lost
