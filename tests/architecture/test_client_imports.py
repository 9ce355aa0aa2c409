"""A client does not load the code of a node, which would slow down its start."""

import subprocess
import sys

import pytest

import liferaft.recipes
from liferaft import RECIPES
from liferaft.testing.local import LocalClusterFactory
from tests.support.running import output_of, running

CLIENT = """
import asyncio
import sys

import liferaft
from liferaft import after, changed, now, query  # as the module of a replicated class does
from liferaft.recipes import *
from liferaft.recipes.counter import Counter

address = sys.argv[1]

with Session(cluster=address) as session, session.lock("report"):
    pass
with Store(cluster=address) as store:
    store.put("key", "value")
with Jobs("mail", cluster=address) as jobs:
    jobs.put("welcome")
    with jobs.take():
        pass
with Cron("report", "@daily", cluster=address) as cron:
    cron.history()
with RateLimit("api", 100, cluster=address) as limit:
    limit.acquire()
with Counters(cluster=address) as counters:
    counters.add("visits")
liferaft.connect(Counter, address, name="Counter").add("visits", 1)
liferaft.Client(address).connect(Counter, "Counter").add("visits", 1)


async def main():
    async with AsyncSession(cluster=address) as session, session.lock("report"):
        pass
    async with AsyncStore(cluster=address) as store:
        await anext(store.watch("key", revision=1))
    async with AsyncJobs("mail", cluster=address) as jobs:
        await jobs.put("welcome")
    async with AsyncCron("report", "@daily", cluster=address) as cron:
        await cron.history()
    async with AsyncRateLimit("api", 100, cluster=address) as limit:
        await limit.acquire()
    async with AsyncCounters(cluster=address) as counters:
        await counters.add("visits")
    stub = await liferaft.aconnect(Counter, address, name="Counter")
    print(await liferaft.acall(stub.get, "visits"))
    await liferaft.aclose(stub)


asyncio.run(main())
print(*sys.modules)
"""

ACTORS = """
import sys

import liferaft


class Visits:
    count: int = 0

    def add(self) -> int:
        self.count += 1
        return self.count


visits = liferaft.Actors(Visits, cluster=sys.argv[1])
with liferaft.Worker([Visits], cluster=sys.argv[1]):
    liferaft.send(visits["home"].add)
    print(visits["home"].add())
visits.status()
visits.state("home")
print(*sys.modules)
"""

PACKAGES_OF_A_NODE = {"liferaft.raft", "liferaft.storage", "liferaft.cluster", "liferaft.node"}


def test_the_client_uses_both_forms_of_every_helper() -> None:
    helpers = [
        name for name in dir(liferaft.recipes) if name.startswith("Async") and name != "AsyncLock"
    ]

    assert helpers
    for name in helpers:
        assert f"async with {name}(" in CLIENT
        assert f"\nwith {name.removeprefix('Async')}(" in CLIENT


@pytest.mark.slow
@pytest.mark.sample
@pytest.mark.processes
def test_a_client_imports_no_package_of_a_node(local_cluster: LocalClusterFactory) -> None:
    cluster = local_cluster(RECIPES, size=1)

    with running(sys.executable, "-c", CLIENT, cluster.address) as client:
        visits, *modules = output_of(client).read().split()

    assert "4" == visits
    assert "liferaft.rpc" in modules
    assert set() == PACKAGES_OF_A_NODE & set(modules)


@pytest.mark.slow
@pytest.mark.sample
@pytest.mark.processes
def test_actors_and_workers_import_no_package_of_a_node(local_cluster: LocalClusterFactory) -> None:
    cluster = local_cluster(RECIPES, size=1)

    with running(sys.executable, "-c", ACTORS, cluster.address) as program:
        count, *modules = output_of(program).read().split()

    assert "2" == count
    assert "liferaft.actors" in modules
    assert set() == PACKAGES_OF_A_NODE & set(modules)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "unneeded"),
    [
        ("import liferaft.cli.guard", {"asyncio"}),
        ("from liferaft.cli.main import run; run(['--help'])", {"asyncio", "markdown_it"}),
        ("import liferaft.cli.commands.status", {"liferaft.admin.admin"}),
        ("import liferaft.admin.admin", {"liferaft.replicated.machine", "liferaft.cluster.engine"}),
        ("import liferaft.cli.commands.snapshot", {"liferaft.actors", "importlib.metadata"}),
    ],
    ids=["guard", "help", "status", "admin", "snapshot"],
)
def test_a_command_does_not_import_what_only_others_need(program: str, unneeded: set[str]) -> None:
    command = [sys.executable, "-c", f"{program}; import sys; print(*sys.modules)"]
    modules = subprocess.check_output(command, encoding="utf-8").splitlines()[-1].split()

    assert "liferaft.errors" in modules
    assert set() == unneeded & set(modules)


COMMAND = """
import gc
import sys

from liferaft.cli.main import run
from liferaft.rpc.schema.interface import MethodSignature

assert 0 == run(sys.argv[1:])
methods = [each for each in gc.get_objects() if type(each) is MethodSignature]
print(*(each.name for each in methods if each.key.startswith("KeyValue ")))
print(*sys.modules)
"""


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize(("words", "method"), [("status", "quota"), ("kv get key", "range")])
def test_a_frequent_command_imports_neither_raft_nor_storage_and_reflects_no_whole_recipe(
    words: str, method: str, local_cluster: LocalClusterFactory
) -> None:
    cluster = local_cluster(RECIPES, size=1)
    with liferaft.recipes.Store(cluster.address) as store:
        store.put("key", "value")

    command = [sys.executable, "-c", COMMAND, *words.split(), "--address", cluster.address]
    *_, reflected, imported = subprocess.check_output(command, encoding="utf-8").splitlines()
    modules = set(imported.split())

    assert "liferaft.rpc" in modules
    assert set() == {"liferaft.raft", "liferaft.storage", "liferaft.actors.store"} & modules
    assert method == reflected
