"""The process that serves etcd's API for a node."""

import asyncio
import os
import re
import signal
import socket
import ssl
import sys
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import httpx
import pytest

from addons.etcd.tests.harness import EtcdCluster, connected, eventually
from liferaft import AddressError, ConfigurationError, Tls
from liferaft.cluster.config import NodeConfig
from liferaft.cluster.tasks import cancel_and_wait
from liferaft.node.certificates import issue_certificate, make_authority
from liferaft.node.child import ChildProcess
from liferaft.node.etcd_process import EtcdProcess, _send
from liferaft.testing.processes import free_addresses
from liferaft_etcd.messages import pb
from tests.client.reports import leader


def opened(address: str, objects: str = "KeyValue", **settings: Any) -> EtcdProcess:
    config = NodeConfig(node_id="n1", peers={"n1": "db1.example:7400"}, data="data", **settings)
    return EtcdProcess(address, config, {objects: None})


@pytest.mark.parametrize(
    ("address", "settings", "message"),
    [
        ("0.0.0.0:2379", {}, "can be reached from other machines"),
        ("127.0.0.1:2379", {"tokens": "tokens.json"}, "would bypass --tokens"),
        ("127.0.0.1:2379", {"tokens": "tokens.json", "tls": Tls("a", "b")}, "would bypass"),
        ("127.0.0.1:2379", {"objects": "Counter"}, "add --recipes"),
        ("unix:/tmp/etcd", {}, "give host:port"),
    ],
)
def test_an_unsafe_or_useless_address_is_refused(
    address: str, settings: dict[str, Any], message: str
) -> None:
    with pytest.raises((ConfigurationError, AddressError), match=message):
        opened(address, **settings)


@pytest.mark.processes
async def test_a_process_that_does_not_read_the_revoked_names_is_killed() -> None:
    command = [sys.executable, "-S", "-c", "import signal; signal.pause()"]
    process = ChildProcess(command)
    try:
        assert process.stdin is not None
        os.set_blocking(process.stdin.fileno(), False)
        _send(process, ["more than a pipe holds" * 100_000])
    finally:
        status = await process.stop()
    assert -signal.SIGKILL == status


@pytest.mark.slow
@pytest.mark.processes
async def test_the_process_is_started_again_and_ends_with_a_killed_node() -> None:
    async with EtcdCluster(1) as cluster:
        address = cluster.fronts["n1"]

        def pids() -> list[str]:
            return re.findall(
                r"etcd API is at \S+, process (\d+)", cluster.log_file("n1").read_text()
            )

        async def is_announced() -> bool:
            return bool(pids())

        async def is_restarted() -> bool:
            return 2 == len(pids())

        async def is_free() -> bool:
            try:
                socket.create_server(("127.0.0.1", int(address.split(":")[1]))).close()
            except OSError:
                return False
            return True

        async with connected(address) as client:
            assert 2 == await client.put(b"a")
        await eventually(is_announced)
        os.kill(int(pids()[0]), signal.SIGKILL)
        await eventually(is_restarted)
        async with connected(address) as client:
            assert 3 == await client.put(b"a")
        await cluster.kill("n1")
        await eventually(is_free)


@pytest.mark.slow
@pytest.mark.processes
async def test_both_protocols_need_a_client_certificate(tmp_path: Path) -> None:
    make_authority(tmp_path, name="test")
    issue_certificate(tmp_path, "node", hosts=["127.0.0.1"], days=100)
    certificate, key, authority = (tmp_path / n for n in ("node.crt", "node.key", "authority.crt"))
    options = [f"--tls-certificate={certificate}", f"--tls-key={key}"]

    def context(*protocols: str) -> ssl.SSLContext:
        found = ssl.create_default_context(cafile=authority)
        if protocols:
            found.load_cert_chain(certificate, key)
            found.set_alpn_protocols(protocols)
        return found

    async with EtcdCluster(1, options=[*options, f"--tls-authority={authority}"]) as cluster:
        url = f"https://{cluster.fronts['n1']}"
        async with connected(cluster.fronts["n1"], ssl=context("h2")) as client:
            assert 2 == await client.put(b"a")
            (member,) = (await client.call("Cluster/MemberList", pb.Empty())).members
        async with httpx.AsyncClient(verify=context("h2"), http2=True, trust_env=False) as http:
            assert "true" == (await http.get(f"{url}/health")).json()["health"]
        async with httpx.AsyncClient(verify=context(), trust_env=False) as http:
            for each in (url, url.replace("https", "http")):
                # httpx does not convert the alert "certificate required".
                with pytest.raises((httpx.TransportError, ssl.SSLError)):
                    await http.get(f"{each}/health")

        async def has_logged() -> bool:
            return "the etcd API refused" in cluster.log_file("n1").read_text()

        await eventually(has_logged)

    assert [url] == member.clientURLs


@pytest.mark.slow
async def test_the_status_says_why_the_process_cannot_start_until_it_can(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def wait_for(cause: str) -> None:
        async with asyncio.timeout(60):
            while cause != "".join(each.cause for each in etcd.complete(leader()).problems):  # noqa: ASYNC110
                await asyncio.sleep(0.02)

    (tmp_path / "jh2.py").write_text("raise ImportError('it is broken')")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    revocations = Mock(listeners=[], names=frozenset())
    with closing(opened(*free_addresses(1))) as etcd:
        running = asyncio.create_task(etcd.run("text", revocations))
        try:
            with monkeypatch.context() as patch:
                patch.setattr(ChildProcess, "start", Mock(side_effect=OSError("no memory")))
                await wait_for("its process could not be started: no memory")
            await wait_for("its process ended with status 1: ImportError: it is broken")
            (tmp_path / "jh2.py").unlink()
            await wait_for("")
        finally:
            await cancel_and_wait(running)
