"""The counts of a front return to zero after a TCP reset at each step of a connection."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from h2.connection import H2Connection

from addons.etcd.tests.harness import eventually, front_of
from addons.etcd.tests.test_grpc import PREFACE, headers_of
from liferaft.node.local_cluster import LocalCluster
from liferaft_etcd import grpc, server
from liferaft_etcd.messages import Message, pb
from tests.http.resets import (
    HANDSHAKE_START,
    counts_of,
    keep_alive_timers,
    post,
    resetting,
    tls_contexts,
)

pytestmark = [pytest.mark.slow, pytest.mark.processes]


def call(path: str, request: Message, *, is_complete: bool = True) -> bytes:
    """Return the bytes of a connection with one gRPC call."""
    client = H2Connection()
    client.initiate_connection()
    client.send_headers(1, (dict(headers_of("")) | {":path": path}).items())
    data = request.SerializeToString()
    client.send_data(1, (len(data).to_bytes(5) + data)[:10_000], end_stream=is_complete)
    return client.data_to_send()


PUT = "/etcdserverpb.KV/Put"
WATCH = post("/v3/watch", b'{"create_request": {"key": "YQ=="}}')
GRPC_WATCH = call("/etcdserverpb.Watch/Watch", pb.WatchRequest(create_request={"key": b"a"}))

# The client sends each piece, and then waits until the named count is above zero.
STEPS = {
    "silent": [(b"", "open")],
    "TLS handshake": [(HANDSHAKE_START, "begun")],
    "JSON headers": [(WATCH[:30], "http1")],
    "JSON body": [(WATCH[:-1], "requests")],
    "JSON running": [(post("/v3/kv/put", b'{"key": "YQ=="}'), "requests")],
    "JSON lock": [(post("/v3/lock/lock", b'{"name": "bA=="}'), "watchers")],
    "JSON watch": [(WATCH, "watchers")],
    "JSON sending ahead": [(WATCH, "watchers"), (b"POST", "waiting")],
    "JSON response": [
        (post("/v3/watch", b'{"create_request": {"key": "Yg==", "start_revision": 1}}'), "unread")
    ],
    "JSON between requests": [(post("/v3/auth/status"), "answered")],
    "gRPC preface": [(PREFACE[:-1], "begun")],
    "gRPC headers": [(call(PUT, pb.PutRequest())[:-20], "http2")],
    "gRPC body": [
        (call(PUT, pb.PutRequest(value=bytes(100_000)), is_complete=False), "_granted_bytes")
    ],
    "gRPC running": [(call(PUT, pb.PutRequest(key=b"a")), "_running_count")],
    "gRPC lock": [(call("/v3lockpb.Lock/Lock", pb.LockRequest(name=b"l")), "watchers")],
    "gRPC watch": [(GRPC_WATCH, "watchers")],
    "gRPC watch over TLS": [(GRPC_WATCH, "watchers")],
    "gRPC response": [(call("/etcdserverpb.KV/Range", pb.RangeRequest(key=b"b")), "_unsent_bytes")],
}
GRPC_COUNTS = "_stream_count", "_running_count", "_held_bytes", "_granted_bytes", "_unsent_bytes"


def record(monkeypatch: pytest.MonkeyPatch, module: object, name: str) -> list[Any]:
    """Return a list that gets each instance of a class that the module creates."""
    create = getattr(module, name)
    instances: list[Any] = []

    def create_and_record(*args: Any, **kwargs: Any) -> Any:
        instances.append(create(*args, **kwargs))
        return instances[-1]

    monkeypatch.setattr(module, name, create_and_record)
    return instances


async def until(condition: Callable[[], object]) -> None:
    async def holds() -> object:
        return condition()

    await eventually(holds)


@pytest.mark.parametrize("step", STEPS)
async def test_a_reset_leaves_nothing(
    node: LocalCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, step: str
) -> None:
    async with front_of(node) as client:
        await client.call("Lock/Lock", pb.LockRequest(name=b"l", lease=await client.grant()))
        for _ in range(8 if "response" in step else 0):
            await client.put(b"b", bytes(1_000_000))
    # No time limit can end the connection in place of the reset.
    monkeypatch.setattr("liferaft.http.listener.REQUEST_TIMEOUT", 3600)
    monkeypatch.setattr("liferaft.rpc.transport.tls_stream.HANDSHAKE_TIMEOUT", 3600)
    monkeypatch.setattr(grpc, "HEADERS_TIMEOUT", 3600)
    listeners = record(monkeypatch, server, "Listener")
    backends = record(monkeypatch, server, "Backend")
    connections = record(monkeypatch, grpc, "GrpcConnection")
    refusals = server.Refusals()
    server_tls, client_tls = tls_contexts(tmp_path)
    tls = (lambda: server_tls) if "TLS" in step else None
    own_tls = client_tls if step.endswith("over TLS") else None

    def counts() -> dict[str, int]:
        return {
            **counts_of(listeners[0]),
            **{name: sum(getattr(each, name) for each in connections) for name in GRPC_COUNTS},
            "http2": sum(len(each._calls) + len(each._timers) for each in connections),
            "admitted": len(refusals._open),
            "connections": backends[0].counts.connections,
            "streams": backends[0].waiting_count,
            "watchers": backends[0].counts.watchers,
        }

    serving = asyncio.Event()
    async with front_of(node, tls=tls, refusals=refusals, on_serving=serving.set) as client:
        await serving.wait()
        if "running" in step:
            node.pause("n1")
        async with resetting(int(client.address.split(":")[1]), own_tls) as transport:
            for piece, count in STEPS[step]:
                transport.write(piece)
                await until(lambda: counts()[count])  # noqa: B023 - it is used at once
        await until(lambda: not counts()["open"])
        if "running" in step:
            node.resume("n1")
        await until(lambda: not any(counts().values()))

        assert 0 == keep_alive_timers()
