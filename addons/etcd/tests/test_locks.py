"""The services Lock and Election."""

import asyncio
from typing import Any
from unittest.mock import AsyncMock, Mock, patch

import pytest
from grpclib.const import Cardinality

from addons.etcd.tests.harness import Client, EtcdCluster, connected
from liferaft.cluster.tasks import cancel_and_wait
from liferaft.errors import BadInput
from liferaft_etcd.locks import Locks
from liferaft_etcd.messages import Message, pb

pytestmark = [pytest.mark.slow, pytest.mark.processes]


def locking(client: Client, lease: int) -> asyncio.Task[Any]:
    return asyncio.create_task(client.answer("Lock/Lock", pb.LockRequest(name=b"m", lease=lease)))


async def unlock(client: Client, held: Message) -> None:
    await client.call("Lock/Unlock", pb.UnlockRequest(key=held.key))


async def test_waiters_get_the_lock_in_order_unless_they_leave_or_expire(client: Client) -> None:
    leases, tasks = [await client.grant() for _ in range(5)], []
    for lease in leases:
        tasks.append(locking(client, lease))
        await client.wait_keys(b"m/", len(tasks))
    holder, leaving, expiring, second, third = tasks
    await cancel_and_wait(leaving)
    await client.call("Lease/LeaseRevoke", pb.LeaseID(ID=leases[2]))

    assert ("UNKNOWN", "mutex: session is expired") == await expiring
    await client.wait_keys(b"m/", 3)
    assert b"m/%x" % leases[0] == (await holder).key
    assert not second.done()
    await unlock(client, await holder)
    assert b"m/%x" % leases[3] == (await second).key
    assert not third.done()
    await client.call("Lease/LeaseRevoke", pb.LeaseID(ID=leases[3]))
    assert b"m/%x" % leases[4] == (await third).key


async def test_a_repeated_request_keeps_its_claim_when_the_first_one_leaves(client: Client) -> None:
    held, lease = await locking(client, 0), await client.grant()
    async with client.watching({"key": b"m/%x" % lease}) as stream:
        await stream.recv_message()
        first = locking(client, lease)
        await stream.recv_message()
        repeated = locking(client, lease)
        await stream.recv_message()
    await cancel_and_wait(first)
    await client.put(b"other")
    await unlock(client, held)

    assert (await repeated).key == (await locking(client, lease)).key == b"m/%x" % lease
    assert ("NOT_FOUND", "etcdserver: requested lease not found") == await locking(client, 7)


async def test_an_observer_sees_each_leader_and_each_value(client: Client) -> None:
    async def campaign(value: bytes) -> Message:
        request = pb.CampaignRequest(name=b"e", lease=await client.grant(), value=value)
        return (await client.call("Election/Campaign", request)).leader

    asked = pb.LeaderRequest(name=b"e")
    assert ("UNKNOWN", "election: no leader") == await client.answer("Election/Leader", asked)
    async with client.open("Election/Observe", type(asked), Cardinality.UNARY_STREAM) as stream:
        await stream.send_message(asked, end=True)
        ann = await campaign(b"ann")
        assert b"ann" == (await stream.recv_message()).kv.value
        bob = asyncio.create_task(campaign(b"bob"))
        await client.wait_keys(b"e/", 2)
        proclaim = pb.ProclaimRequest(leader=ann, value=b"ann again")
        await client.call("Election/Proclaim", proclaim)
        assert b"ann again" == (await stream.recv_message()).kv.value
        assert not bob.done()
        await client.call("Election/Resign", pb.ResignRequest(leader=ann))
        assert b"bob" == (await stream.recv_message()).kv.value
        await stream.cancel()

    assert (await bob).key == (await client.call("Election/Leader", asked)).kv.key
    assert ("UNKNOWN", "election: not leader") == await client.answer("Election/Proclaim", proclaim)


async def test_a_waiter_keeps_its_place_while_leaders_fail() -> None:
    async with EtcdCluster() as cluster:
        leader = (await cluster.wait_leader()).node_id
        one, other = (at for node, at in cluster.fronts.items() if node != leader)
        async with connected(one) as holder, connected(other) as waiter:
            held = await locking(holder, await holder.grant())
            waiting = locking(waiter, await waiter.grant())
            await holder.wait_keys(b"m/", 2)
            await cluster.kill(leader)
            await cluster.wait_leader()
            await waiter.put(b"other")
            assert not waiting.done()
            await unlock(holder, held)

            assert (await waiting).key.startswith(b"m/")


@pytest.mark.parametrize("is_repeated", [False, True])
async def test_a_call_that_fails_before_it_waits_deletes_only_a_new_claim(
    client: Client, monkeypatch: pytest.MonkeyPatch, *, is_repeated: bool
) -> None:
    lease = await client.grant()
    if is_repeated:
        await locking(client, lease)
    monkeypatch.setattr(Locks, "_claims", AsyncMock(side_effect=BadInput("it has failed")))

    assert "INVALID_ARGUMENT" == (await locking(client, lease))[0]
    assert (
        is_repeated == (await client.call("KV/Range", pb.RangeRequest(key=b"m/%x" % lease))).count
    )


async def test_waiters_that_arrive_together_share_the_reads_of_their_queue(client: Client) -> None:
    leases = await asyncio.gather(*(client.grant() for _ in range(200)))
    with patch.object(Locks, "_claims", autospec=True, side_effect=Locks._claims) as reads:
        for next_holder in asyncio.as_completed([locking(client, each) for each in leases]):
            await unlock(client, await next_holder)

    assert reads.call_count < 300


async def test_a_failed_read_of_one_name_does_not_fail_other_locks(client: Client) -> None:
    read = Locks._claims

    async def fail_for_bad(locks: Locks, name: bytes, *, has_values: bool) -> Message:
        if name == b"bad":
            raise BadInput("it has failed")
        return await read(locks, name, has_values=has_values)

    lease = await client.grant()
    requests = [pb.LockRequest(name=name, lease=lease) for name in (b"a", b"b", b"bad", b"c")]
    with patch.object(Locks, "_claims", fail_for_bad):
        answers = await asyncio.gather(*(client.answer("Lock/Lock", each) for each in requests))

    assert [False, False, True, False] == [isinstance(each, tuple) for each in answers]


async def test_an_observer_sends_nothing_if_its_connection_has_filled_during_the_read() -> None:
    leader = pb.RangeResponse(kvs=[pb.KeyValue(key=b"e/1")])
    locks = Locks(Mock(), Mock(range=AsyncMock(return_value=leader)), Mock(), Mock())
    stream = Mock(is_full=True, receive=AsyncMock(return_value=[pb.LeaderRequest(name=b"e")]))
    stream.wait_for_space = AsyncMock(side_effect=[None, ConnectionResetError])

    with pytest.raises(ConnectionResetError):
        await locks.observe(stream)

    stream.send.assert_not_called()


async def test_a_leader_key_without_a_revision_proclaims_nothing(client: Client) -> None:
    request = pb.ProclaimRequest(leader={"name": b"e", "key": b"e/1"})

    assert ("UNKNOWN", "election: not leader") == await client.answer("Election/Proclaim", request)
