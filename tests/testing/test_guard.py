"""A test with one of the fixtures never reaches the configured cluster."""

from collections.abc import Callable
from contextlib import closing

import pytest

import liferaft
from liferaft.node.local_cluster import free_addresses
from liferaft.recipes import KeyValue, Store
from liferaft.testing import LocalActors, LocalClusterFactory, SimulatedClusterFactory


class Note:
    def __init__(self) -> None:
        self.text = ""

    def write(self, text: str) -> None:
        self.text = text
        Store().put("actor", text)


def put_and_close(stub: KeyValue) -> None:
    stub.put(b"key", b"value")
    liferaft.close(stub)


def put_with_a_helper() -> None:
    with Store() as store:
        store.put("key", "value")


def call_an_actor() -> None:
    with closing(liferaft.Actors(Note)) as notes:
        notes["a"].write("value")


USES: dict[str, Callable[[], object]] = {
    "helper": put_with_a_helper,
    "actor": call_an_actor,
    "connect": lambda: put_and_close(liferaft.connect(KeyValue)),
    "client": lambda: put_and_close(liferaft.Client().connect(KeyValue)),
    "admin": lambda: liferaft.Admin().revoke("web"),
    "status": liferaft.status,
}


@pytest.fixture(autouse=True)
def configured(monkeypatch: pytest.MonkeyPatch) -> None:
    """Configure an address without a server, so that a use which escapes fails without harm."""
    monkeypatch.setenv("LIFERAFT_ADDRESS", free_addresses(1)[0])
    monkeypatch.setenv("LIFERAFT_TIMEOUT", "1")


@pytest.mark.parametrize("use", USES)
@pytest.mark.usefixtures("local_cluster")
def test_each_use_is_refused_before_the_local_cluster_starts(use: str) -> None:
    with pytest.raises(liferaft.UsageError, match="must not reach the configured cluster"):
        USES[use]()


@pytest.mark.slow
@pytest.mark.parametrize("use", USES)
def test_each_use_is_refused_in_a_simulation_without_a_worker(
    simulated_cluster: SimulatedClusterFactory, use: str
) -> None:
    simulated_cluster(liferaft.RECIPES, size=1)

    with pytest.raises(liferaft.UsageError, match="must not reach the configured cluster"):
        USES[use]()


def test_no_server_is_found_by_its_name_in_a_test_without_nodes() -> None:
    with LocalActors(), pytest.raises(liferaft.UsageError, match="must not reach the configured"):
        liferaft.connect(Note, "name:notes", tls=liferaft.Tls(), timeout=1)


@pytest.mark.slow
@pytest.mark.processes
def test_the_newest_local_cluster_takes_the_place_of_the_configured_one(
    local_cluster: LocalClusterFactory,
) -> None:
    older = local_cluster(liferaft.RECIPES, size=1)
    newer = local_cluster(liferaft.RECIPES, size=1)
    with Store() as store:
        store.put("helper", "value")
    with liferaft.Worker([Note]):
        USES["actor"]()
    for key, stub in [
        (b"connect", liferaft.connect(KeyValue)),
        (b"client", liferaft.Client().connect(KeyValue)),
    ]:
        stub.put(key, b"value")
        liferaft.close(stub)

    with Store(cluster=older.address) as store:
        assert [] == list(store.items(""))
    with Store(cluster=newer.address) as store:
        assert ["actor", "client", "connect", "helper"] == [key for key, _ in store.items("")]


@pytest.mark.slow
@pytest.mark.processes
def test_status_and_admin_reach_the_local_cluster(local_cluster: LocalClusterFactory) -> None:
    admin = liferaft.Admin()
    cluster = local_cluster(liferaft.RECIPES, size=1)
    admin.revoke("web")

    assert "web" in liferaft.Admin(cluster.address).revoked()
    assert cluster.nodes == tuple(liferaft.status().nodes)
