"""An etcd cluster and its clients. It needs Debian's packages etcd-server and nghttp2-client.

`Etcd` is measured with h2load, which sends a prepared gRPC message, so that a Python client does
not limit the result. h2load can only repeat one message, so writes to many keys use `GrpcClient`.
`EtcdFromPython` has the client that a Python program would use.
"""

import asyncio
import http.client
import json
import re
import shutil
import sys
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from typing_extensions import override

from liferaft.errors import LiferaftError
from liferaft.rpc.transport.tls import Credentials
from tools.bench.load import Calls, closed_loop
from tools.bench.stores import etcd_client
from tools.bench.stores.base import KEYS, NODES, WAIT_MAX, Load, Store, until_success
from tools.bench.stores.grpc_client import connect_grpc, grpc_message, protobuf
from tools.bench.worker import running

PUT: Final = "/etcdserverpb.KV/Put"
RANGE: Final = "/etcdserverpb.KV/Range"
TXN: Final = "/etcdserverpb.KV/Txn"

_CONDITION: Final = b"\x08\x03\x10\x02" + protobuf(KEYS[0], first=3) + b"\x30\x01"
"""A `Compare` that always holds: the `mod_revision` of the key is not 1."""


def is_installed(*, needs_h2load: bool = True) -> bool:
    """Return whether etcd can be run here. Only `Etcd.run` needs h2load."""
    return all(map(shutil.which, ["etcd", "h2load"] if needs_h2load else ["etcd"]))


class Etcd(Store):
    """Three etcd processes with default settings, and a quota that is enough for large values."""

    def __init__(self, name: str = "etcd", *, is_secure: bool = False) -> None:
        super().__init__(name, is_secure=is_secure)
        self._nodes_by_id: dict[str, int] = {}

    @override
    def _command(self, node: int) -> list[str]:
        scheme = "https" if self.is_secure else "http"
        client = f"{scheme}://{self._addresses[node]}"
        peers = [f"{scheme}://{each}" for each in self._peer_addresses]
        members = ",".join(f"n{each}={peers[each]}" for each in NODES)
        secure: list[str] = []
        if tls := self.tls_of(f"n{node}"):
            for side in ("--", "--peer-"):
                secure += [f"{side}cert-file", tls.certificate, f"{side}key-file", tls.key]
                secure += [f"{side}trusted-ca-file", tls.authority, f"{side}client-cert-auth"]
        return [
            *("setpriv", "--pdeathsig", "KILL"),  # etcd must end even if the benchmark is killed
            *("etcd", "--name", f"n{node}", "--data-dir", f"{self._directory}/etcd{node}"),
            *("--listen-client-urls", client, "--advertise-client-urls", client),
            *("--listen-peer-urls", peers[node], "--initial-advertise-peer-urls", peers[node]),
            *("--initial-cluster", members, "--quota-backend-bytes", str(8 * 2**30)),
            *("--logger", "zap", "--log-level", "error", *secure),
        ]

    @override
    async def _leader_of(self, node: int) -> int | None:
        try:
            status = await self._post(node, "maintenance/status")
        except OSError:
            return None  # the node is still starting
        self._nodes_by_id[status["header"]["member_id"]] = node
        return self._nodes_by_id.get(status.get("leader"))

    @override
    async def run(self, load: Load, leader: int) -> Calls:
        if load.calls:
            return await self._write_all_keys(load, leader)
        method, message = _request_of(load)
        (self._directory / "message").write_bytes(message)
        log = self._directory / "calls"
        log.write_text("")  # h2load appends
        before = await self._revision(leader)
        report = await self._h2load(load, f"http://{self._addresses[leader]}{method}", log)
        calls = parse_log(log.read_text())
        # A gRPC error has the HTTP status 200, so h2load counts it as a success.
        if load.is_read:
            received_bytes = sum(map(int, re.findall(r"\((\d+)\) data", report)))
            succeeded = received_bytes // load.size_bytes
        else:
            succeeded = await self._revision(leader) - before
        calls.errors += max(0, len(calls.ended) - succeeded)
        return calls

    @override
    async def write_once(self, node: int) -> None:
        with closing(await connect_grpc(self._addresses[node], PUT)) as client:
            await until_success(lambda: client.call(grpc_message(KEYS[0])))

    async def _h2load(self, load: Load, url: str, log: Path) -> str:
        command = [
            *("h2load", "-c", str(load.connections), "-m", str(load.in_flight // load.connections)),
            *("-D", f"{load.seconds * 1000:.0f}ms"),
            *("-H", "content-type: application/grpc", "-H", "te: trailers"),
            *("-d", f"{self._directory}/message", f"--log-file={log}"),
            url,
        ]
        async with running(command) as process:
            report = (await process.communicate())[0].decode()
        if process.returncode:
            raise LiferaftError(f"h2load failed: {report[-500:]}")
        return report

    async def _write_all_keys(self, load: Load, node: int) -> Calls:
        values = load.values()
        puts = [grpc_message(key, values[n % len(values)]) for n, key in enumerate(KEYS)]
        with closing(await connect_grpc(self._addresses[node], PUT)) as client:
            return await closed_loop(
                lambda number: client.call(puts[number % len(KEYS)]), load.in_flight, *load.limits
            )

    async def _revision(self, node: int) -> int:
        return int((await self._post(node, "maintenance/status"))["header"]["revision"])

    async def _post(self, node: int, path: str) -> Any:
        def post() -> Any:
            address = self._addresses[node]
            connection = http.client.HTTPConnection(address, timeout=WAIT_MAX)
            if tls := self.tls_of("client"):
                context = Credentials(tls, is_server=False).context
                connection = http.client.HTTPSConnection(address, timeout=WAIT_MAX, context=context)
            with closing(connection):
                connection.request("POST", f"/v3/{path}", "{}")
                response = connection.getresponse()
                if response.status != http.HTTPStatus.OK:
                    raise ConnectionError(f"etcd refused {path}: {response.read().decode()}")
                return json.load(response)

        return await asyncio.to_thread(post)


class EtcdFromPython(Etcd):
    """etcd with the Python client of `etcd_client`."""

    @override
    async def run(self, load: Load, leader: int) -> Calls:
        client = await self.started_client()
        address, tls = self._addresses[leader], self.tls_of("client")
        return await client.run(etcd_client.run_load, address, load, tls)


class EtcdApi(Etcd):
    """Three liferaft nodes with `liferaft-etcd` beside each, for the same clients."""

    def __init__(self) -> None:
        super().__init__("liferaft")

    @override
    def _command(self, node: int) -> list[str]:
        peers = ",".join(f"n{each}={self._peer_addresses[each]}" for each in NODES)
        return [
            *(sys.executable, "-m", "liferaft", "node", "--stop-with-stdin"),
            *("--id", f"n{node}", "--peers", peers, "--data", f"{self._directory}/n{node}"),
        ]

    @override
    async def start(self, node: int) -> None:
        await super().start(node)
        command = [
            *("setpriv", "--pdeathsig", "KILL"),  # It must end even if the benchmark is killed.
            *(sys.executable, "-m", "liferaft_etcd", "--id", f"n{node}"),
            *("--listen", self._addresses[node], "--address", ",".join(self._peer_addresses)),
        ]
        with (self._directory / "log").open("ab") as log:
            front = await self._stack.enter_async_context(running(command, stderr=log.fileno()))
        # The fronts follow the nodes, so that their CPU time and their memory count too.
        self._processes[len(NODES) + node] = front


def _request_of(load: Load) -> tuple[str, bytes]:
    """Return the method and the message that h2load repeats."""
    if load.is_read:
        return RANGE, grpc_message(KEYS[0])
    if not load.has_condition:
        return PUT, grpc_message(KEYS[0], load.values()[0])
    put = protobuf(protobuf(KEYS[0], load.values()[0]), first=2)
    return TXN, grpc_message(_CONDITION, put, protobuf(protobuf(KEYS[0])))


def parse_log(text: str) -> Calls:
    """Parse h2load's log: the start, the HTTP status and the duration of each call, in µs."""
    calls = Calls()
    for line in text.splitlines():
        began, status, duration = map(int, line.split()[:3])
        if status == http.HTTPStatus.OK:
            calls.began.append(began / 1e6)
            calls.ended.append((began + duration) / 1e6)
        else:
            calls.errors += 1
    return calls
