"""`AsyncStore` in virtual time."""

import asyncio

import pytest

from liferaft.errors import BadInput
from liferaft.recipes import AsyncStore, Change, LeaseLost, Put
from liferaft.testing.simulated import SimulatedCluster
from tests.recipes.harness import cut_off, simulated

key_value = simulated("KeyValue")


@pytest.mark.slow
@key_value
async def test_results_have_the_type_of_the_key(cluster: SimulatedCluster) -> None:
    async with AsyncStore(cluster.client()) as store:
        await store.put("größe", "ä")
        await store.put("raw", b"\xff")

        assert ("ä", b"\xff") == (await store.get("größe"), await store.get(b"raw"))
        with pytest.raises(BadInput, match="read it with a key of bytes"):
            await store.get("raw")
        assert [True, False, True] == [await store.swap("k", old, "1") for old in (None, None, "1")]


@pytest.mark.slow
@key_value
async def test_all_pages_of_a_prefix_have_one_revision(cluster: SimulatedCluster) -> None:
    async with AsyncStore(cluster.client()) as store:
        for block in range(11):
            await store.transact([], [Put(b"a/%02d%02d" % (block, n), b"") for n in range(100)])
        await store.put("b", "")
        items = store.items("a/")
        await anext(items)

        assert 1100 == await store.delete_prefix("a/")
        assert 1099 == len([item async for item in items])
        assert [("b", "")] == [item async for item in store.items("")]


@pytest.mark.slow
@key_value
async def test_a_watch_has_the_present_keys_and_then_each_change_through_an_election(
    cluster: SimulatedCluster,
) -> None:
    async with AsyncStore(cluster.client()) as store:
        await store.put("a/1", "old")
        changes = store.watch("a/")
        assert Change("a/1", "old", 2) == await anext(changes)
        following = asyncio.ensure_future(anext(changes))
        await asyncio.sleep(40)
        cluster.crash(await cluster.wait_leader())
        for key in ("a/1", "b", "a/2"):
            await store.put(key, "new")
        await store.delete("a/1")

        assert Change("a/1", "new", 3) == await following
        assert [Change("a/2", "new", 5), Change("a/1", None, 6)] == [
            await anext(changes) for _ in range(2)
        ]


@pytest.mark.slow
@key_value
async def test_a_lease_is_renewed_until_its_block_ends_or_it_is_lost(
    cluster: SimulatedCluster,
) -> None:
    async def hold(*, is_cut_off: bool) -> None:
        async with store.lease(2) as lease:
            await store.put("alive", "yes", lease=lease)
            if is_cut_off:
                cut_off(cluster, "app-1")
            await asyncio.sleep(10)
            assert "yes" == await other.get("alive")

    async with AsyncStore(cluster.client()) as store, AsyncStore(cluster.client()) as other:
        await hold(is_cut_off=False)
        assert await other.get("alive") is None
        with pytest.raises(LeaseLost):
            await hold(is_cut_off=True)
        assert await other.get("alive") is None


@pytest.mark.slow
@simulated("KeyValue")
async def test_a_ttl_ends_a_key_and_leaves_no_lease_behind(cluster: SimulatedCluster) -> None:
    async with AsyncStore(cluster.client()) as store:
        for key in ("short", "kept", "deleted") * 5:
            await store.put(key, "old", ttl=1000)
        assert 3 == (await store.status()).leases
        await store.put("short", "new", ttl=10)
        await store.put("kept", "new")
        await store.delete("deleted")
        for lease, ttl in ((0, 0), (1, 10)):
            with pytest.raises(BadInput, match="ttl"):
                await store.put("short", "wrong", lease=lease, ttl=ttl)
        await asyncio.sleep(9)
        assert ("new", 1) == (await store.get("short"), (await store.status()).leases)
        await asyncio.sleep(2)
        assert (None, 0) == (await store.get("short"), (await store.status()).leases)
        assert "new" == await store.get("kept")
