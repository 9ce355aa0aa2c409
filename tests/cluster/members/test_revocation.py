"""Removed members and revoked clients are refused. Here they are known by their tokens."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest

import liferaft
from liferaft.cluster.admin.interface import ADMIN_OBJECT, NodeAdmin
from liferaft.cluster.admin.service import Admin
from liferaft.cluster.members.force_new import recover_alone
from liferaft.cluster.members.revocation import (
    REMOVAL_OBJECT,
    RemovalSource,
    Revocations,
    revoked_names,
)
from liferaft.errors import CannotApply, ChangeRefused, Removed, Unauthenticated
from liferaft.ops.monitoring.links import Links
from liferaft.raft.configuration import first_step
from liferaft.raft.types import Configuration
from liferaft.rpc.client.stub_creator import CallerStubCreator
from liferaft.rpc.server.access import add_token
from liferaft.sim.environment.faulty_disk import FaultyDisk
from tests.cluster.harness import NodeCluster
from tests.rpc.objects import connection_of

pytestmark = pytest.mark.looptime(noop_cycles=0)


class SecuredCluster(NodeCluster):
    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.secrets: dict[str, str] = {}
        self.stubs: list[object] = []
        file = directory / "tokens.json"
        for name in (*self.peers, "web", "billing"):
            role = "peer" if name in self.peers else "admin"
            self.secrets[name] = add_token(file, name, [role])
            (directory / name).write_text(self.secrets[name])
            self.tokens[name], self.own_tokens[name] = str(file), str(directory / name)

    async def found(self) -> None:
        await self.start()
        await self.write(1)
        await asyncio.sleep(3)  # The leader records the disks, which is a change too.

    async def start_new(self, name: str, *, host: str) -> None:
        """Start a node that waits to be added, with a token that is named like its host."""
        file = Path(self.tokens["n1"])
        own = file.with_name(host)
        if not own.exists():
            own.write_text(add_token(file, host, ["peer"]))
        self.given[name], self.data[name] = {name: f"memory:{host}"}, "/data"
        self.disks[name] = FaultyDisk(Random(name))
        self.tokens[name], self.own_tokens[name] = str(file), str(own)
        await self.start(name, is_joining=True)

    async def connect(
        self, party: str, node: str, interface: Any = NodeAdmin, name: str = ADMIN_OBJECT
    ) -> Any:
        token = self.secrets[party]
        stub = await liferaft.aconnect(
            interface, f"memory:{node}", name=name, token=token, network=self.network
        )
        self.stubs.append(stub)
        return stub

    async def assert_refused(self, party: str, *nodes: str) -> None:
        for node in nodes:
            with pytest.raises(Unauthenticated, match=f"{party} was revoked"):
                await self.connect(party, node)

    async def admin(self) -> Admin:
        leader = await self.leader()
        return Admin(leader, reach=leader.peers.reach_admin)

    async def follower(self) -> str:
        return min(set(self.nodes) - {(await self.leader()).config.node_id})

    def others(self, node: str) -> list[str]:
        return sorted(set(self.peers) - {node})


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[SecuredCluster]:
    """The tests start the cluster themselves, because a fixture runs in real time."""
    cluster = SecuredCluster(tmp_path)
    yield cluster
    for stub in cluster.stubs:
        await liferaft.aclose(stub)
    await cluster.stop()


async def test_a_revoked_client_loses_its_connections_to_all_nodes(cluster: SecuredCluster) -> None:
    await cluster.found()
    web = [await cluster.connect("web", node) for node in cluster.peers]
    billing = [await cluster.connect("billing", node) for node in cluster.peers]

    await (await cluster.admin()).revoke("web")
    await asyncio.sleep(0.2)

    for stub in web:
        with pytest.raises(Unauthenticated, match="web was revoked"):
            await stub.status()
    assert [("web",)] * 3 == [(await stub.status()).revoked for stub in billing]


@pytest.mark.parametrize("writes", [0, 60], ids=["in the log", "in a snapshot"])
async def test_a_restarted_node_remembers_revocations_without_the_others(
    cluster: SecuredCluster, writes: int
) -> None:
    await cluster.found()
    await (await cluster.admin()).revoke("web")
    await cluster.write(writes)
    await cluster.wait_equal()
    await cluster.stop()
    await cluster.start("n1")

    await cluster.assert_refused("web", "n1")


async def test_a_node_that_was_down_learns_revocations_before_it_listens(
    cluster: SecuredCluster,
) -> None:
    await cluster.found()
    down = await cluster.follower()
    await cluster.stop(down)
    await (await cluster.admin()).revoke("web")
    await cluster.start(down)

    assert () == cluster.nodes[down].configuration.revoked
    assert {"web"} == cluster.nodes[down].revocations.names
    await cluster.assert_refused("web", down)


async def test_a_node_that_has_stopped_applying_refuses_a_revoked_client(
    cluster: SecuredCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await cluster.found()
    halted = await cluster.follower()

    def fail(_: object) -> None:
        raise CannotApply("the class has changed")

    for method in ("apply", "prepare"):
        monkeypatch.setattr(cluster.machines[halted], method, fail)
    await cluster.write(1)
    await (await cluster.admin()).revoke("web")
    await asyncio.sleep(0.2)

    assert cluster.nodes[halted].driver.halt is not None
    await cluster.assert_refused("web", halted)


async def test_a_node_that_gets_no_entries_learns_revocations_from_the_status_of_the_others(
    cluster: SecuredCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await cluster.found()
    node = cluster.nodes[await cluster.follower()]
    monkeypatch.setattr(node.driver, "post", lambda _: None)
    await (await cluster.admin()).revoke("web")
    await asyncio.sleep(1)
    await cluster.connect("web", node.config.node_id)

    links = Links(node, CallerStubCreator(NodeAdmin))
    monkeypatch.setattr(links, "reach", node.peers.reach_admin)
    with suppress(TimeoutError):
        await asyncio.wait_for(links.run(), 1.5)

    await cluster.assert_refused("web", node.config.node_id)


async def test_an_uncommitted_revocation_does_not_count(cluster: SecuredCluster) -> None:
    await cluster.found()
    leader, admin = await cluster.leader(), await cluster.admin()
    await cluster.stop(*cluster.others(leader.config.node_id))
    with pytest.raises(liferaft.OutcomeUnknown):
        await admin.revoke("web")

    assert (("web",), ()) == (leader.configuration.revoked, leader.revoked)


@pytest.mark.parametrize("case", ["running", "down", "leader"])
async def test_a_removed_member_is_refused_and_learns_of_its_removal(
    cluster: SecuredCluster, case: str
) -> None:
    await cluster.found()
    leader = (await cluster.leader()).config.node_id
    removed = leader if case == "leader" else await cluster.follower()
    if case == "down":
        await cluster.stop(removed)
    await (await cluster.admin()).remove(removed, is_forced=True)
    if case == "down":
        # The others must also know of the removal from their snapshots alone.
        await cluster.write(60, data=b"later")
        await cluster.stop()
        await cluster.start(*cluster.peers)

    async with asyncio.timeout(10):
        assert isinstance(await cluster.nodes[removed].wait_failed(), Removed)
    assert b"later" not in cluster.machines[removed].lines
    await cluster.stop(removed)
    await cluster.write(1)
    await cluster.wait_equal()
    await cluster.assert_refused(removed, *cluster.others(removed))


async def test_a_refused_member_that_was_not_removed_keeps_running(
    cluster: SecuredCluster,
) -> None:
    await cluster.found()
    node = await cluster.follower()
    await cluster.stop(node)
    await (await cluster.admin()).revoke("web")
    cluster.own_tokens[node] = cluster.own_tokens["web"]
    await cluster.start(node)
    await asyncio.sleep(10)

    assert 2 == len(cluster.nodes[node].peers.refusing())
    assert cluster.nodes[node].failure is None


async def test_a_revoked_client_can_hold_no_connection_to_the_public_object(
    cluster: SecuredCluster,
) -> None:
    await cluster.found()
    await (await cluster.admin()).revoke("web")
    leader = await cluster.leader()
    source = await cluster.connect("web", leader.config.node_id, RemovalSource, REMOVAL_OBJECT)
    transport = connection_of(source).transport

    assert not await source.is_removed(leader.member_table.cluster, "n1")
    await asyncio.sleep(6)
    assert transport is not None
    assert transport.is_closed


@pytest.mark.parametrize(("name", "advice"), [("n2", "member remove n2"), ("cluster/web", "name")])
async def test_a_member_or_a_path_cannot_be_revoked(
    cluster: SecuredCluster, name: str, advice: str
) -> None:
    await cluster.found()
    with pytest.raises(ChangeRefused, match=advice):
        await (await cluster.admin()).revoke(name)


async def test_a_recovered_cluster_keeps_its_revocations(cluster: SecuredCluster) -> None:
    await cluster.found()
    await (await cluster.admin()).revoke("web")
    await cluster.wait_equal()
    await cluster.stop()
    await recover_alone(cluster.disks["n1"], "/data", "recovered")
    cluster.cluster_id = "recovered"
    await cluster.start("n1")
    await cluster.write(1)

    await cluster.assert_refused("web", "n1")


async def test_a_learner_that_lost_its_disk_joins_with_its_old_credentials(
    cluster: SecuredCluster,
) -> None:
    await cluster.found()
    admin = await cluster.admin()
    await cluster.start_new("n4", host="n4")
    await admin.add("n4", "memory:n4", is_learner=True, replaces="")
    await cluster.stop("n4")
    await cluster.start_new("n4.3f9a", host="n4")
    await admin.join("n4.3f9a", "memory:n4", replaces="")
    await cluster.write(1)
    await cluster.wait_equal()

    leader = await cluster.leader()
    assert (("n4.3f9a",), ()) == (leader.configuration.learners, leader.configuration.promotions)
    assert not leader.revocations.names


async def test_a_renamed_member_is_replaced_and_revoked_by_its_configured_name(
    cluster: SecuredCluster,
) -> None:
    await cluster.found()
    for name, host, replaces in (("n4.3f9a", "n4", ""), ("n5", "n5", "n4")):
        await cluster.start_new(name, host=host)
        await (await cluster.admin()).join(name, f"memory:{host}", replaces=replaces)
        await asyncio.sleep(5)

    leader = await cluster.leader()
    assert (("n1", "n2", "n3", "n5"), ("n4",)) == (leader.configuration.voters, leader.revoked)


def test_a_name_is_revoked_with_the_last_member_that_has_it() -> None:
    renamed = Configuration(("n1", "n2.3f9a"), retired=("n2", "n3.77aa"), revoked=("web",))

    assert {"n3", "web"} == revoked_names(renamed)


def test_a_change_from_an_outdated_configuration_keeps_the_revocations() -> None:
    current, outdated = Configuration(("n1",), revoked=("web",)), Configuration(("n1",), level=1)

    assert ("web",) == first_step(current, outdated).revoked


async def test_another_cluster_gets_no_answer_and_revokes_nothing() -> None:
    configuration = Configuration(("n1",), retired=("n2",))
    revocations = Revocations(configuration, configuration, lambda: "ours")
    revocations.note_reported("theirs", ["web"])

    assert {"n2"} == revocations.names
    assert [True, False] == [await revocations.is_removed(c, "n2") for c in ("ours", "theirs")]
