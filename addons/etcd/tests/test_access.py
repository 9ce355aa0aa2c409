"""A front admits no client that the nodes would refuse."""

import asyncio
import json
import os
import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import httpx
import pytest

from addons.etcd.tests.harness import COMMAND, connected
from liferaft.cli import main
from liferaft.client.client import Client
from liferaft.cluster.tasks import cancel_and_wait
from liferaft.errors import AddressError, ConfigurationError, Unauthenticated
from liferaft.rpc.transport.address import parse_address
from liferaft_etcd.access import Revocations, listen
from liferaft_etcd.messages import pb
from liferaft_etcd.server import Refusals
from tests.cli.harness import DEADLINE
from tests.cli.provisioned import Provisioned
from tests.docs.pages import wait_until
from tests.support.running import output_of, running

TOKEN = {"token": "secret"}
INSECURE = {"insecure": True}
TLS = {"tls_certificate": "c", "tls_key": "k"}
MUTUAL_TLS = TLS | {"tls_authority": "a"}
NODE = {"data": "data"}
NODE_WITH_TOKENS = NODE | {"tokens": "tokens.json"}


class Opened(Exception):
    """The rules have allowed the port, which these tests never open."""


@pytest.mark.parametrize(
    ("host", "credentials", "settings", "outcome"),
    [
        ("127.0.0.1", {}, {}, Opened),
        ("127.0.0.1", TOKEN, {}, ConfigurationError),
        ("127.0.0.1", {}, NODE_WITH_TOKENS, ConfigurationError),
        ("127.0.0.1", TLS, NODE_WITH_TOKENS, ConfigurationError),
        ("127.0.0.1", INSECURE, NODE_WITH_TOKENS, Opened),
        ("0.0.0.0", {}, {}, AddressError),
        ("[::]", {}, {}, AddressError),
        ("0.0.0.0", INSECURE, {}, Opened),
        ("0.0.0.0", INSECURE | TOKEN, {}, AddressError),
        ("0.0.0.0", INSECURE, NODE_WITH_TOKENS, AddressError),
        ("0.0.0.0", TLS, {}, AddressError),
        ("0.0.0.0", TLS, NODE, AddressError),
        ("0.0.0.0", TLS | INSECURE, NODE, Opened),
        ("0.0.0.0", MUTUAL_TLS, {}, Opened),
        ("0.0.0.0", MUTUAL_TLS, NODE_WITH_TOKENS, Opened),
    ],
)
def test_a_port_is_opened_only_if_it_bypasses_no_check_of_the_nodes(
    host: str,
    credentials: dict[str, Any],
    settings: dict[str, str],
    outcome: type[Exception],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(socket, "create_server", Mock(side_effect=Opened))
    client = Client(config=os.devnull, **credentials)

    with pytest.raises(outcome):
        listen(parse_address(f"{host}:2379"), client, settings)


def connection_of(name: str, unit: str = "sales") -> Any:
    subject = [("commonName", name), ("organizationalUnitName", unit)]
    certificate = {"subject": [subject], "serialNumber": "01"}
    return Mock(get_extra_info=Mock(return_value=certificate))


def report(revoked: tuple[str, ...] = (), presumed: tuple[str, ...] = ()) -> Mock:
    return Mock(revoked=revoked, presumed_revoked=presumed)


@pytest.mark.looptime
async def test_all_clients_are_refused_until_a_node_answers_and_revoked_ones_for_good(
    caplog: pytest.LogCaptureFixture,
) -> None:
    answers = [
        Mock(nodes={}),
        Unauthenticated("the token is unknown"),
        Mock(nodes={"n1": report(presumed=("shop",)), "n2": report(("web",), ("eve",))}),
        Mock(nodes={"n1": report()}),
    ]

    async def status() -> object:
        if isinstance(answer := answers.pop(0), Exception):
            raise answer
        return answer

    refusals = Refusals()
    following = asyncio.create_task(Revocations(refusals).follow(Mock(status=status)))
    await asyncio.sleep(1.5)
    assert not refusals.admit(connection_of("shop"))
    await asyncio.sleep(2)
    await cancel_and_wait(following)

    assert [] == answers
    assert refusals.admit(connection_of("shop"))
    assert not refusals.admit(connection_of("web"))
    assert not refusals.admit(connection_of("eve"))
    assert not refusals.admit(connection_of("eve"))
    assert 1 == caplog.text.count("cannot learn which clients are revoked")
    assert 1 == caplog.text.count("refuses the client eve")


@pytest.mark.looptime
async def test_with_tokens_a_certificate_needs_a_role(caplog: pytest.LogCaptureFixture) -> None:
    refusals = Refusals()
    monitor = Mock(status=AsyncMock(return_value=Mock(nodes={"n1": report()})))
    following = asyncio.create_task(Revocations(refusals, needs_role=True).follow(monitor))
    await asyncio.sleep(0.5)
    await cancel_and_wait(following)

    assert refusals.admit(connection_of("shop", "liferaft:client"))
    assert not refusals.admit(connection_of("printer"))
    assert not refusals.admit(connection_of("printer"))
    assert 1 == caplog.text.count("needs a role")


class Cluster(Provisioned):
    """A cluster from `liferaft init`, with one front."""

    def start_front(self) -> None:
        self.front = f"{self.host('n1')}:2379"
        command = [*COMMAND, f"--config={self.config('n1')}", f"--listen={self.front}"]
        with (self.directory / "front.log").open("a") as log:
            process = self._stack.enter_context(running(*command, stderr=log.fileno()))
        self.processes["front"] = process
        assert output_of(process).readline(), self.log("front")
        assert wait_until(lambda: self.is_served("client")), self.log("front")

    def context(self, folder: str = "") -> ssl.SSLContext:
        """Return the TLS settings of a folder; by default without a certificate."""
        context = ssl.create_default_context(cafile=self.directory / "client" / "authority.crt")
        if folder:
            own = self.directory / folder
            context.load_cert_chain(own / f"{folder}.crt", own / f"{folder}.key")
        return context

    def http(self, folder: str, scheme: str = "https") -> httpx.Client:
        return httpx.Client(
            base_url=f"{scheme}://{self.front}",
            verify=self.context(folder),
            trust_env=False,
            timeout=DEADLINE,
        )

    def is_served(self, folder: str, scheme: str = "https") -> bool:
        with self.http(folder, scheme) as http:
            try:
                http.get("livez")
            # httpx does not convert the alert "certificate required".
            except (httpx.TransportError, ssl.SSLError):
                return False
        return True

    def administer(self, *words: str) -> None:
        assert 0 == main.run([*words, f"--config={self.config('admin')}", f"--timeout={DEADLINE}"])


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with ExitStack() as stack:
        cluster = Cluster(tmp_path, stack, ("n1", "n2"), options=("--client=web",))
        cluster.start_all()
        cluster.start_front()
        yield cluster


@pytest.mark.processes
async def test_both_protocols_need_a_client_certificate(cluster: Cluster) -> None:
    context = cluster.context("web")
    context.set_alpn_protocols(["h2"])
    # The front loads changed files into a new context, which must offer HTTP/2 and log refusals.
    with (cluster.directory / "n1" / "n1.crt").open("a") as certificate:
        certificate.write("\n")
    _, writer = await asyncio.open_connection(*cluster.front.split(":"), ssl=context)
    assert "h2" == writer.get_extra_info("ssl_object").selected_alpn_protocol()
    writer.transport.abort()
    async with connected(cluster.front, ssl=context) as client:
        assert 2 == await client.put(b"a")
        members = (await client.call("Cluster/MemberList", pb.Empty())).members
    async with httpx.AsyncClient(verify=context, http2=True, trust_env=False) as http:
        assert "true" == (await http.get(f"https://{cluster.front}/health")).json()["health"]

    assert [f"https://{cluster.front}"] == [url for each in members for url in each.clientURLs]
    assert not cluster.is_served("")
    assert not cluster.is_served("", "http")
    assert wait_until(lambda: "the etcd API refused" in cluster.log("front"))


@pytest.mark.processes
def test_a_revoked_client_stays_locked_out_while_a_restarted_cluster_has_no_leader(
    cluster: Cluster,
) -> None:
    cluster.administer("revoke", "web")
    for name in ("front", "n1", "n2"):
        cluster.kill(name)

    cluster.start("n1")
    cluster.start_front()

    assert wait_until(lambda: cluster.is_served("admin"))
    assert not cluster.is_served("web")


@pytest.mark.processes
def test_a_revoked_client_and_a_removed_node_stay_locked_out(cluster: Cluster) -> None:
    watch = {"create_request": {"key": "YQ=="}}
    with cluster.http("web") as http, http.stream("POST", "v3/watch", json=watch) as stream:
        events = stream.iter_lines()
        assert json.loads(next(events))["result"]["created"]
        cluster.administer("revoke", "web")
        with pytest.raises((httpx.RemoteProtocolError, httpx.ReadError)):
            next(events)
    assert cluster.is_served("n2")
    cluster.administer("member", "remove", "n2", "--force")
    assert wait_until(lambda: not cluster.is_served("n2"))

    cluster.kill("front")
    cluster.start_front()

    assert not cluster.is_served("web")
    assert not cluster.is_served("n2")
