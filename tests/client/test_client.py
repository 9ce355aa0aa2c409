"""Programs whose cluster is replaced by an empty one at the same address, with real nodes."""

import asyncio
import gc
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any
from unittest.mock import AsyncMock

import pytest

import liferaft
from liferaft.http.dashboard import Dashboard
from liferaft.node.local_cluster import free_addresses
from liferaft.recipes import AsyncJobs, AsyncStore, KeyValue, Store
from liferaft.recipes.registry import Servers
from tests.cli.harness import DEADLINE
from tests.docs.pages import wait_until
from tests.http.test_gateway import client_of
from tests.support.garbage import collector_off
from tests.support.running import run_python

pytestmark = [pytest.mark.slow, pytest.mark.processes]

ADVICE = "restart this program"


class Cart:
    def add(self) -> None: ...


@pytest.fixture
def node() -> Iterator[liferaft.Node]:
    with liferaft.Node(liferaft.RECIPES, data=":memory:", listen=free_addresses(1)[0]) as node:
        yield node


def replace_cluster(node: liferaft.Node) -> None:
    """Without a data directory, each start makes a new cluster."""
    node.stop()
    node.start().wait_leader()


def is_refused(call: Callable[[], object]) -> bool:
    """Return whether a call fails with the advice. On a busy machine, it may time out before."""
    with pytest.raises(liferaft.LiferaftError) as raised, liferaft.deadline(0.5):
        call()
    return ADVICE in str(raised.value) and "Start a cluster" not in str(raised.value)


def test_a_helper_stays_with_its_cluster_on_a_new_event_loop(node: liferaft.Node) -> None:
    store = AsyncStore(node.address)

    async def put() -> None:
        async with store:
            await store.put("color", "blue")

    asyncio.run(put())
    replace_cluster(node)

    assert wait_until(lambda: is_refused(lambda: asyncio.run(put())))


def end_session(node: liferaft.Node) -> None:
    """End the connection that all `Actors` share, as if it had been idle."""
    liferaft.Actors(Cart, cluster=node.address).close()


def test_actors_stay_with_their_cluster_until_they_are_closed(
    node: liferaft.Node, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("liferaft.actors.client.session.IDLE_SECONDS", 3600)
    carts = liferaft.Actors(Cart, cluster=node.address)
    with collector_off():
        with liferaft.Worker([Cart], cluster=node.address):
            carts["ann"].add()
        replace_cluster(node)
        assert wait_until(lambda: ADVICE in caplog.text)

        # The first message enters a batch, and the second one waits behind it.
        assert is_refused(lambda: liferaft.send(carts["ann"].add))
        assert is_refused(lambda: liferaft.send(carts["ann"].add))
        end_session(node)
        assert wait_until(lambda: is_refused(lambda: liferaft.send(carts["ann"].add)))

        carts.close()
        assert [] == list(carts.keys())
    carts.close()


def test_actors_by_name_stay_with_the_cluster_that_has_described_them(node: liferaft.Node) -> None:
    with liferaft.Worker([Cart], cluster=node.address):
        liferaft.Actors(Cart, cluster=node.address)["ann"].add()
    carts = liferaft.Actors.named("Cart", cluster=node.address)
    end_session(node)
    gc.collect()
    replace_cluster(node)

    assert wait_until(lambda: is_refused(lambda: liferaft.send(carts["ann"].add)))
    carts.close()


def test_a_stub_looks_for_servers_only_in_the_registry_of_its_cluster(node: liferaft.Node) -> None:
    servers = Servers("carts", liferaft.Client(node.address))
    with liferaft.serve(Cart(), "127.0.0.1:0", register="carts", cluster=node.address):
        asyncio.run(servers.find(DEADLINE))
    replace_cluster(node)

    assert wait_until(lambda: is_refused(lambda: asyncio.run(servers.find(None))))


FORKING = """
import os, sys, liferaft
from liferaft.recipes import Store
from liferaft.recipes.kv import KeyValue
from tests.client.test_client import is_refused, replace_cluster, wait_until

with liferaft.Node(liferaft.RECIPES, data=":memory:", listen=sys.argv[1]) as node:
    stub, store = liferaft.connect(KeyValue, node.address), Store(node.address)
    store.put("color", "blue")
    replace_cluster(node)
    if not os.fork():
        print(wait_until(lambda: is_refused(lambda: stub.put(b"color", b"red"))))
        print(wait_until(lambda: is_refused(lambda: store.put("color", "red"))), flush=True)
        os._exit(0)
    os.wait()
"""


def test_a_forked_child_stays_with_the_cluster_of_its_parent() -> None:
    ended = run_python("-c", FORKING, *free_addresses(1))

    assert "True\nTrue\n" == ended.stdout, ended.stderr


async def test_both_kinds_of_workers_skip_a_new_cluster_and_say_so(
    node: liferaft.Node, caplog: pytest.LogCaptureFixture
) -> None:
    def have_warned() -> bool:
        return all(f"the {each} stub skips" in caplog.text for each in ("JobQueue", "ActorStore"))

    async with (
        AsyncJobs("mail", cluster=node.address) as jobs,
        liferaft.Worker([Cart], cluster=node.address),
    ):
        await jobs.put("first")
        working = asyncio.create_task(jobs.work(AsyncMock()))
        await asyncio.to_thread(replace_cluster, node)

        assert await asyncio.to_thread(wait_until, have_warned)
        assert ADVICE in caplog.text
        # The calls of the worker's own actors take the same way as this one.
        send = partial(liferaft.send, liferaft.Actors(Cart, cluster=node.address)["ann"].add)
        assert await asyncio.to_thread(wait_until, lambda: is_refused(send))
        working.cancel()
        await asyncio.wait([working])


async def test_the_dashboard_and_admin_show_the_new_cluster(node: liferaft.Node) -> None:
    app = Dashboard(node.address)
    admin = liferaft.AsyncAdmin(node.address)
    headers = {"Authorization": f"Bearer {app.token}"}
    async with client_of(app) as browser:

        async def read(path: str) -> Any:
            """Ask again as the page does, because each stub raises `ClusterReplaced` once."""
            for _ in range(3):
                answer = await browser.get(f"/api/recipes/{path}", headers=headers)
                if answer.is_success:
                    break
            return answer.raise_for_status().json()

        for key in ("old", "new"):
            await asyncio.to_thread(replace_cluster, node)
            async with AsyncStore(node.address) as store:
                await store.put(key, "")

            assert [key] == [each["key"] for each in (await read("keys"))["rows"]]
            assert [] == (await read("actor-letters?name=Cart"))["rows"]
            assert (await admin.take_snapshot()).index > 0
    await app.aclose()


@pytest.mark.parametrize(
    "use",
    [
        lambda node: Store(cluster=node),
        liferaft.Admin,
        lambda node: liferaft.connect(KeyValue, cluster=node),
    ],
)
def test_a_cluster_of_another_type_is_refused(use: Callable[[Any], object]) -> None:
    with pytest.raises(liferaft.ConfigurationError, match=r"is a Node: .* `node.address`"):
        use(liferaft.Node(KeyValue, data=":memory:"))
