"""The JSON gateway with bad input, and Python's client libraries."""

import asyncio
from typing import Any
from unittest.mock import Mock

import aetcd  # type: ignore[import-untyped]
import etcd3gw
import grpc  # type: ignore[import-untyped]
import httpx
import pytest

from addons.etcd.tests.harness import Client, EtcdCluster, connected, eventually
from liferaft_etcd.gateway import gateway_app
from liferaft_etcd.messages import pb
from liferaft_etcd.methods import Unary

pytestmark = [pytest.mark.slow, pytest.mark.processes]


async def test_a_malformed_or_foreign_request_changes_nothing(client: Client) -> None:
    nested = '{"success":[{"request_txn":' * 200 + "{}" + "}]}" * 200
    async with httpx.AsyncClient(base_url=f"http://{client.address}", trust_env=False) as http:
        for path, body in [
            *(("kv/put", each) for each in ("", "{", "[]", "7", "[" * 100_000, b"\xff")),
            ("kv/put", '{"key": "YQ==", "value": "not base64!!"}'),
            ("kv/put", '{"key": "YQ==", "value": 5}'),
            ("kv/put", '{"key": "YQ==", "lease": "x"}'),
            ("kv/put", '{"key": "YQ==", "lease": 1e999}'),
            ("kv/put", '{"key": "YQ=="} {"key": "Yg=="}'),
            ("kv/put", '{"key": "YQ==", "value": "%s"}' % ("A" * 5_000_000)),
            ("kv/txn", '{"compare": [{"key": "YQ==", "result": "ABOVE"}]}'),
            ("kv/txn", '{"success": {"request_put": {"key": "YQ=="}}}'),
            ("kv/txn", nested),
            ("kv/range", '{"key": "YQ==", "sort_order": 1e999}'),
            ("kv/range", r'{"key": "YQ==", "sort_order": "\ud800"}'),
            ("watch", "{}" * 100_000),
            ("watch", '{"create_request": {"key": "?"}}'),
        ]:
            response = await http.post(f"/v3/{path}", content=body)

            assert (400, 3) == (response.status_code, response.json()["code"]), body[:99]
        for headers in ({"Origin": "https://evil.example"}, {"Host": "evil.example"}):
            response = await http.post("/v3/kv/put", json={"key": "YQ=="}, headers=headers)

            assert 403 == response.status_code
        accepted = await http.post("/v3beta/kv/put", json={"key": "YQ==\n", "unknown": 1})
        missing = await http.post("/v3/cluster/member/add")

        assert "2" == accepted.json()["header"]["revision"]
        assert (501, 12) == (missing.status_code, missing.json()["code"])
        assert "`liferaft member`" in missing.json()["message"]
        assert "true" == (await http.get("/health")).json()["health"]
        assert 404 == (await http.post("/v3/kv/put%0A", json={"key": "YQ=="})).status_code
        assert 404 == (await http.get("/metrics%0A")).status_code
        await http.post("/v3/lease/grant", json={"ID": 7, "TTL": 60})
        twice = await http.post("/v3/lease/grant", json={"ID": 7, "TTL": 60})
        assert (400, 9) == (twice.status_code, twice.json()["code"])
    status, text = await client.answer("Maintenance/Snapshot", pb.Empty())
    assert ("UNIMPLEMENTED", True) == (status, "`liferaft snapshot save`" in text)


async def test_a_failed_request_counts_for_the_garbage_collection() -> None:
    backend = Mock()
    app = gateway_app(backend, [Unary("KV/Put", "kv/put", pb.PutRequest, Mock())])
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as http:
        await http.post("http://localhost/v3/kv/put", content="[" * 1000)

    backend.note_failure.assert_called_once_with(1000)


async def test_etcd3gw_reads_writes_locks_and_watches(client: Client) -> None:
    def use(store: Any) -> None:
        lease = store.lease(ttl=60)
        assert store.create("shop/a", "1", lease=lease)
        assert not store.create("shop/a", "2")
        assert store.replace("shop/a", "1", "3")
        assert [b"3"] == [value for value, _ in store.get_prefix("shop/")]
        with store.lock("deploy") as lock:
            assert lock.is_acquired()
        events, cancel = store.watch("shop/a", start_revision=1)
        assert [b"1", b"3"] == [next(events)["kv"]["value"] for _ in range(2)]
        cancel()
        assert (60, True, -1) == (lease.refresh(), lease.revoke(), lease.refresh())
        store.session.close()

    host, port = client.address.split(":")
    await asyncio.to_thread(lambda: use(etcd3gw.client(host, int(port))))


async def test_aetcd_reads_writes_locks_and_watches(client: Client) -> None:
    host, port = client.address.split(":")
    async with aetcd.Client(host, int(port)) as store:
        lease = await store.lease(1)
        watch = await store.watch(b"a")
        await store.put(b"a", b"1", lease=lease.id)
        async with store.lock(b"deploy"):
            assert ["n1"] == [member.name async for member in store.members()]
        kinds = []
        async for event in watch:
            kinds.append(event.kind)
            if len(kinds) == 2:
                break
        await watch.cancel()

        assert (["PUT", "DELETE"], None) == (kinds, await store.get(b"a"))
        assert "n1" == (await store.status()).leader.name


async def test_a_node_that_stops_fails_no_call_of_a_grpc_client() -> None:
    written: list[bytes] = []

    async def write() -> None:
        while True:
            written.append(await put(pb.PutRequest(key=b"a").SerializeToString()))

    async def writes_continue() -> None:
        before = len(written)

        async def has_written() -> bool:
            return len(written) > before + 200

        await eventually(has_written)

    options = [("grpc.lb_policy_name", "round_robin"), ("grpc.enable_http_proxy", 0)]
    async with (
        EtcdCluster() as cluster,
        grpc.aio.insecure_channel(f"ipv4:{cluster.endpoints}", options) as channel,
        asyncio.TaskGroup() as group,
    ):
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        writers = [group.create_task(write()) for _ in range(16)]
        for node in cluster.nodes:
            await writes_continue()
            assert 0 == await cluster.stop_node(node)
            await cluster.start(node)
            await cluster.wait_leader()
        for each in writers:
            each.cancel()
        async with connected(cluster.fronts["n1"]) as client:
            version = (await client.call("KV/Range", pb.RangeRequest(key=b"a"))).kvs[0].version

    assert len(written) <= version <= len(written) + len(writers)
