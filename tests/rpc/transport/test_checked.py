"""Nodes and clients send their tokens neither to an impostor nor over a plain connection."""

import asyncio
import os
from pathlib import Path
from random import Random
from typing import Any, Protocol

import pytest

import liferaft
from liferaft.actors.store.actor_store import ActorStore
from liferaft.admin.recipe_warnings import warning_queries
from liferaft.cli.connection import ConnectionOptions
from liferaft.cli.remote import RemoteServer
from liferaft.cluster.admin.interface import NodeAdmin
from liferaft.cluster.config import NodeConfig
from liferaft.cluster.startup import with_auto_join
from liferaft.errors import ConfigurationError, TlsFailed, Unreachable
from liferaft.node import certificates
from liferaft.recipes.counter import Counter
from liferaft.replicated.state_source import StateSource
from liferaft.rpc.client import stub_creator
from liferaft.rpc.runtime.stub import StubCore
from liferaft.rpc.transport.address import Address
from liferaft.rpc.transport.base import Transport
from liferaft.rpc.transport.tls import Tls, own_roles
from liferaft.rpc.wire import frames as wire
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from tests.cluster.harness import NodeCluster
from tests.support.impostors import Scripted, certify
from tools.memory_network import MemoryNetwork

pytestmark = pytest.mark.looptime(noop_cycles=0)

TOKEN = liferaft.new_token()
SERVED, REPLICATED = wire.Bound("x", "x", False), wire.Bound("x", "x", True, cluster="c")


class Model(Protocol):
    def predict(self) -> int: ...


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> MemoryNetwork:
    """The network of all stubs. The server at memory:fake has the certificate of a worker."""
    network = MemoryNetwork()
    monkeypatch.setattr(stub_creator, "choose_network", lambda *_, **__: network)
    certify(monkeypatch, fake=["worker"], other=["worker"], node=["peer"], plain=[])
    return network


def client_of(address: str, config: str = os.devnull) -> liferaft.Client:
    return liferaft.Client(address, config=config, token=TOKEN)


def issue(directory: Path, *roles: str) -> Tls:
    certificates.make_authority(directory, name="ours")
    path = certificates.issue_certificate(directory, "n1", hosts=["h"], days=1, roles=roles)
    return Tls(str(path), str(path.with_suffix(".key")), str(directory / "authority.crt"))


# Clients.


@pytest.mark.parametrize(
    "interface", [Counter, ActorStore, warning_queries("ActorStore"), NodeAdmin, StateSource]
)
@pytest.mark.parametrize("honest", ["node", "plain"])
async def test_a_client_of_a_cluster_sends_its_token_only_to_a_node(
    network: MemoryNetwork, interface: Any, honest: str
) -> None:
    fake = await Scripted(wire.Unbound("x", "Unauthenticated", "revoked")).listen(network, "fake")
    node = await Scripted(REPLICATED).listen(network, honest)

    await liferaft.aclose(await client_of(f"memory:fake,memory:{honest}").aconnect(interface, "x"))

    assert [] == fake.tokens
    assert [TOKEN] == node.tokens


async def test_the_only_server_is_refused_with_the_reason(network: MemoryNetwork) -> None:
    await Scripted(REPLICATED).listen(network, "fake")

    with pytest.raises(TlsFailed, match=r"memory:fake .* 'fake' lacks the role peer"):
        await client_of("memory:fake").aconnect(Counter, "x")


@pytest.mark.parametrize("is_trusted", [True, False])
async def test_an_impostor_does_not_end_the_wait_for_other_nodes(
    network: MemoryNetwork, monkeypatch: pytest.MonkeyPatch, is_trusted: bool
) -> None:
    await Scripted(REPLICATED).listen(network, "fake")
    connect = network.connect

    async def refuse_certificate(address: Address) -> Transport:
        if address.host == "fake":
            raise TlsFailed("the server's certificate is not valid")
        return await connect(address)

    if not is_trusted:
        monkeypatch.setattr(network, "connect", refuse_certificate)

    # The last attempt before the deadline may go to either address.
    for tenths in range(10, 30):
        with pytest.raises(Unreachable) as caught, liferaft.deadline(tenths / 10):
            await client_of("memory:fake,memory:node").aconnect(Counter, "x")
        assert not isinstance(caught.value, TlsFailed)


@pytest.mark.parametrize("way", ["connect", "Client", "command"])
async def test_the_configured_peers_must_be_nodes_for_any_interface(
    network: MemoryNetwork, tmp_path: Path, way: str
) -> None:
    fake = await Scripted(SERVED).listen(network, "fake")
    config = tmp_path / "liferaft.toml"
    config.write_text('peers = "n1=memory:fake"')
    client = client_of("", str(config))
    options = ConnectionOptions(address="memory:fake", config=str(config))
    ways: dict[str, Any] = {
        "connect": lambda: liferaft.aconnect(Model, name="x", cluster=client),
        "Client": lambda: client.aconnect(Model, "x"),
        "command": RemoteServer(options).names,
    }

    with pytest.raises(TlsFailed):
        await ways[way]()
    assert [] == fake.tokens


async def test_the_dashboard_asks_only_nodes_for_their_objects(network: MemoryNetwork) -> None:
    from liferaft.http.dashboard import Dashboard

    fake = await Scripted(SERVED).listen(network, "fake")

    with pytest.raises(TlsFailed):
        await Dashboard(client_of("memory:fake"))._client.adescribe("x")
    assert [] == fake.tokens


async def test_the_stub_of_an_embedded_node_accepts_only_nodes(
    network: MemoryNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake = await Scripted(SERVED).listen(network, "fake")
    monkeypatch.setattr(liferaft.Node, "_started", lambda _: None)
    creator, _ = liferaft.Node(Counter, data=":memory:")._stub_creator(
        Model, "x", 1, "linearizable", (), TOKEN
    )

    with pytest.raises(TlsFailed):
        await creator.aconnect("memory:fake")
    assert [] == fake.tokens


async def test_a_served_object_needs_no_role_peer(network: MemoryNetwork, tmp_path: Path) -> None:
    served = await Scripted(SERVED).listen(network, "other")
    config = tmp_path / "liferaft.toml"
    config.write_text('peers = "n1=memory:node"')
    client = client_of("memory:other", str(config))

    await liferaft.aclose(await liferaft.aconnect(Model, name="x", cluster=client))
    await liferaft.aclose(await client.aconnect(Model, "x"))

    assert [TOKEN, TOKEN] == served.tokens


@pytest.mark.parametrize(
    "claim",
    [
        wire.Bound("x", "x", True),
        wire.Bound("x", "x", False, cluster="c"),
        wire.Redirect(0, "memory:plain"),
        wire.Members(("memory:plain",)),
    ],
)
async def test_connect_skips_a_server_that_claims_to_be_a_node_without_the_role(
    network: MemoryNetwork, claim: wire.Frame
) -> None:
    await Scripted(claim, SERVED).listen(network, "fake")
    accomplice = await Scripted(SERVED).listen(network, "plain")
    served = await Scripted(SERVED).listen(network, "other")

    await liferaft.aclose(await liferaft.aconnect(Model, "memory:fake,memory:other", name="x"))

    assert [] == accomplice.tokens
    assert 1 == len(served.tokens)


async def test_a_stub_that_has_seen_a_node_accepts_only_nodes(network: MemoryNetwork) -> None:
    fake = await Scripted(SERVED).listen(network, "fake")
    node = await Scripted(REPLICATED).listen(network, "node")
    stub = await liferaft.aconnect(Model, "memory:node,memory:fake", name="x")

    await node.stop()
    await asyncio.sleep(5)
    await liferaft.aclose(stub)

    assert fake.transports
    assert [] == fake.tokens


async def test_the_connection_of_a_forked_child_remembers_the_node(network: MemoryNetwork) -> None:
    await Scripted(SERVED).listen(network, "fake")
    node = await Scripted(REPLICATED).listen(network, "node")
    new_connection = liferaft.CallerStubCreator(Model, name="x")._connector(
        "memory:node,memory:fake"
    )
    await (await StubCore.aconnect(new_connection)).aclose()
    await node.stop()

    with pytest.raises(Unreachable):
        await StubCore.aconnect(new_connection)


async def test_a_balanced_stub_leaves_an_impostor_when_a_node_answers(
    network: MemoryNetwork,
) -> None:
    fake = await Scripted(SERVED).listen(network, "fake")
    stub = await liferaft.aconnect(
        Model, "memory:node,memory:fake", name="x", balance="round-robin"
    )

    node = await Scripted(REPLICATED).listen(network, "node")
    await asyncio.sleep(1.5)
    is_left = fake.transports[0].is_closed
    await liferaft.aclose(stub)

    assert node.tokens
    assert is_left


# Nodes.


@pytest.mark.parametrize(
    ("own", "other", "is_refused"),
    [
        (["peer"], ["peer", "admin"], False),
        (["peer"], ["worker"], True),
        (["peer"], [], True),
        ([], [], False),
        ([], ["worker"], True),
    ],
)
async def test_a_node_checks_the_role_of_another_node(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    own: list[str],
    other: list[str],
    is_refused: bool,
) -> None:
    cluster = NodeCluster(2)
    cluster.tls["n1"] = issue(tmp_path, *own)
    certify(monkeypatch, n2=other)
    server = await Scripted().listen(cluster.network, "n2")

    await cluster.start("n1")
    await asyncio.sleep(3)
    failure = cluster.nodes["n1"].peers.status_of("n2").failure
    await cluster.stop()

    assert is_refused == (not server.tokens)
    assert is_refused == (failure == "role")


async def test_auto_join_asks_no_server_without_the_role(
    network: MemoryNetwork, tmp_path: Path
) -> None:
    plain = await Scripted().listen(network, "plain")
    peers = {"n1": "memory:n1", "n2": "memory:plain"}
    config = NodeConfig(node_id="n1", peers=peers, data="/data", tls=issue(tmp_path, "peer"))

    joining = asyncio.create_task(
        with_auto_join(config, network=network, disk=FaultyDisk(Random(1)), random=Random(1))
    )
    await asyncio.sleep(3)
    joining.cancel()
    await asyncio.wait([joining])

    assert plain.transports
    assert [] == plain.tokens


def test_the_roles_of_a_certificate_that_has_ended_are_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    build = certificates._certificate
    monkeypatch.setattr(certificates, "_certificate", lambda *args, days: build(*args, days=0))

    assert {"peer", "admin"} == own_roles(issue(tmp_path, "peer", "admin"))


def test_a_missing_certificate_is_named(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match=r"missing\.crt"):
        own_roles(Tls(str(tmp_path / "missing.crt"), "missing.key"))


# Tokens without TLS.

FAR = "10.0.0.2:7400"


@pytest.fixture
def dialed(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The addresses to which any client connects. `FAR` leads to the server at memory:far."""
    addresses: list[str] = []
    connect = MemoryNetwork.connect

    async def record(network: MemoryNetwork, address: Address) -> Transport:
        addresses.append(str(address))
        return await connect(network, Address("memory", "far") if str(address) == FAR else address)

    monkeypatch.setattr(MemoryNetwork, "connect", record)
    return addresses


@pytest.fixture
def token_file(tmp_path: Path) -> str:
    (tmp_path / "token").write_text(TOKEN)
    return str(tmp_path / "token")


async def test_a_token_does_not_follow_a_redirect_to_another_machine(
    network: MemoryNetwork, dialed: list[str]
) -> None:
    await Scripted(wire.Redirect(0, FAR)).listen(network, "node")

    with pytest.raises(Unreachable) as refused:
        await liferaft.aconnect(Model, "memory:node", token=TOKEN)

    assert FAR not in dialed
    assert str(refused.value).startswith(
        f"memory:node: redirected to {FAR}; the token would be sent to {FAR} without encryption."
        " Use TLS, or pass insecure=True"
    )
    assert "liferaft serve" not in str(refused.value)


@pytest.mark.usefixtures("dialed")
@pytest.mark.parametrize(
    "options", [{"token": TOKEN, "insecure": True}, {"token": TOKEN, "tls": Tls()}, {"token": ""}]
)
async def test_a_client_follows_a_redirect_unless_that_exposes_its_token(
    network: MemoryNetwork, options: dict[str, Any]
) -> None:
    await Scripted(wire.Redirect(0, FAR)).listen(network, "node")
    far = await Scripted(REPLICATED).listen(network, "far")

    await liferaft.aclose(await liferaft.aconnect(Model, "memory:node", name="x", **options))

    assert [options["token"]] == far.tokens


async def test_a_client_with_a_tunnel_to_each_node_finds_the_leader(
    network: MemoryNetwork, dialed: list[str]
) -> None:
    await Scripted(wire.Redirect(0, FAR)).listen(network, "node")
    leader = await Scripted(REPLICATED).listen(network, "far")

    stub = await liferaft.aconnect(Model, "memory:node,memory:far", name="x", token=TOKEN)
    await liferaft.aclose(stub)

    assert [TOKEN] == leader.tokens
    assert FAR not in dialed


async def test_a_token_does_not_go_to_a_member_on_another_machine(
    network: MemoryNetwork, dialed: list[str]
) -> None:
    node = await Scripted(REPLICATED, wire.Members((FAR,))).listen(network, "node")
    stub = await liferaft.aconnect(Model, "memory:node", name="x", token=TOKEN)

    await node.stop()
    await asyncio.sleep(3)
    await liferaft.aclose(stub)

    assert FAR not in dialed


async def test_a_node_keeps_its_token_from_another_machine_and_logs_why(
    dialed: list[str], token_file: str, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = NodeCluster(2)
    cluster.given["n1"]["n2"] = FAR
    cluster.own_tokens["n1"] = token_file

    await cluster.start("n1")
    await asyncio.sleep(30)
    await cluster.stop()

    assert FAR not in dialed
    assert f"the token would be sent to {FAR} without encryption" in caplog.text


@pytest.mark.parametrize("insecure", [False, True])
async def test_auto_join_sends_a_token_to_another_machine_only_with_insecure(
    network: MemoryNetwork, dialed: list[str], token_file: str, *, insecure: bool
) -> None:
    peers = {"n1": "memory:n1", "n2": FAR}
    config = NodeConfig(
        node_id="n1", peers=peers, data="/data", token=token_file, insecure=insecure
    )

    joining = asyncio.create_task(
        with_auto_join(config, network=network, disk=FaultyDisk(Random(1)), random=Random(1))
    )
    await asyncio.sleep(3)
    joining.cancel()
    await asyncio.wait([joining])

    assert insecure == (FAR in dialed)
