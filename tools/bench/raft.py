"""Measures durable writes and reads of a cluster with three processes.

One client with one connection writes 16-byte keys to a replicated key-value store. Reads that any
node can answer are sent to a follower. If etcd is installed, the same writes are sent to three etcd
nodes.
"""

from collections.abc import Mapping
from typing import Final

from liferaft.api import aclose, aconnect
from liferaft.ops.processes import LocalCluster
from liferaft.recipes.kv import AsyncKeyValue
from liferaft.rpc.protocol.reads import Reads, Within
from tools.bench import etcd
from tools.bench.load import Measurement, measure

NODES = 3
LEASE_CLOCK_ERROR: Final = 0.1
READS: Final[Mapping[str, Reads]] = {
    "linearizable": "linearizable",
    "lease": "lease",
    "follower": "follower",
    "within 0.5 s": Within(0.5),
    "stale": "stale",
}
KEYS = 5_000
"""About as many keys as a small configuration store has, so that the state stays small."""


async def bench_raft(*, in_flight: int, seconds: float, size_bytes: int) -> list[Measurement]:
    """Measure writes and reads of a liferaft cluster and, if etcd is installed, writes of etcd."""
    results = []
    objects = ["liferaft.recipes.kv:KeyValue"]
    async with LocalCluster(
        NODES, objects=objects, options=[f"--lease-clock-error={LEASE_CLOCK_ERROR}"]
    ) as cluster:
        leader = (await cluster.wait_leader()).node_id
        store = await aconnect(AsyncKeyValue, cluster.address)
        try:
            results += [
                await _writes(store, lanes, seconds, size_bytes) for lanes in sorted({1, in_flight})
            ]
        finally:
            await aclose(store)
        follower = next(each for node, each in cluster.addresses.items() if node != leader)
        results += [
            # Clients are redirected to the leader for reads that need it.
            await _reads(follower, kind, in_flight, seconds, size_bytes)
            for kind in READS
        ]
    if etcd.is_installed():
        results += [
            await etcd.bench_etcd(in_flight=lanes, seconds=seconds, size_bytes=size_bytes)
            for lanes in sorted({1, in_flight})
        ]
    return results


async def _writes(
    store: AsyncKeyValue, in_flight: int, seconds: float, size_bytes: int
) -> Measurement:
    value = b"v" * size_bytes
    return await measure(
        "liferaft writes",
        lambda number: store.put(_key(number), value),
        in_flight=in_flight,
        seconds=seconds,
        size_bytes=size_bytes,
    )


async def _reads(
    address: str, kind: str, in_flight: int, seconds: float, size_bytes: int
) -> Measurement:
    store = await aconnect(AsyncKeyValue, address, reads=READS[kind])
    try:
        return await measure(
            f"liferaft reads ({kind})",
            lambda number: store.get(_key(number)),
            in_flight=in_flight,
            seconds=seconds,
            size_bytes=size_bytes,
        )
    finally:
        await aclose(store)


def _key(number: int) -> bytes:
    return b"k%015d" % (number % KEYS)
