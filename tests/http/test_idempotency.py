"""A cluster executes a POST with an `Idempotency-Key` once."""

import asyncio
from typing import Any

import pytest

import liferaft
from liferaft.http import Gateway
from liferaft.interceptors import retry
from liferaft.recipes.todo import Todo, TodoList
from liferaft.rpc.transport.leaky import Leak
from liferaft.testing.local import LocalClusterFactory
from tests.http.test_gateway import client_of
from tools.memory_network import MemoryNetwork

KEY = "a" * 16


async def add(stub: object, key: str, body: str = '{"text": "milk", "by": "ann"}') -> Any:
    """Send a request through a new gateway."""
    gateway = Gateway(timeout=60)
    gateway.host(stub, Todo)
    async with client_of(gateway) as client:
        headers = {"Idempotency-Key": key, "Content-Type": "application/json"}
        response = await client.post("/Todo/add", content=body, headers=headers)
    gateway.close()
    return response.json()


@pytest.mark.slow
@pytest.mark.processes
async def test_a_repeated_request_gets_the_first_reply_from_any_gateway_and_leader(
    local_cluster: LocalClusterFactory,
) -> None:
    leak = Leak(loss=0.05, duplicate=0.1)
    async with local_cluster.on_loop(TodoList, leak=leak) as cluster:
        leader = await cluster.wait_leader()
        stub: Any = await liferaft.aconnect(
            Todo, cluster.address, timeout=60, interceptors=[retry()]
        )
        replies = await asyncio.gather(*(add(stub, KEY) for _ in range(3)))
        await cluster.kill(leader.node_id)
        replies.append(await add(stub, KEY, '{"by":"ann","text":"milk"}'))
        others = [await add(stub, "b" * 255), await add(stub, KEY, '{"text": "tea"}')]
        too_long = await add(stub, "x" * 256)
        items = await stub.items()
        await liferaft.aclose(stub)

    assert [replies[0]] * 4 == replies
    assert [1, 2, 3] == [each["id"] for each in (replies[0], *others)]
    assert (3, 422) == (len(items), too_long["status"])


async def test_an_object_without_a_cluster_refuses_the_key_and_executes_nothing() -> None:
    todo, network = TodoList(), MemoryNetwork()
    async with await liferaft.aserve(todo, Todo, "memory:todo", network=network):
        stub = await liferaft.aconnect(Todo, "memory:todo", network=network)
        refusals = [await add(each, KEY) for each in (todo, stub)]
        await liferaft.aclose(stub)

    assert all("only for the objects of a cluster" in each["detail"] for each in refusals)
    assert [] == todo.items()


@pytest.mark.parametrize("key", ["", "1", "a" * 15])
async def test_a_key_that_another_user_may_choose_too_is_refused(key: str) -> None:
    refusal = await add(TodoList(), key)

    assert 422 == refusal["status"]
    assert "must have 16 to 255 characters" in refusal["detail"]


def test_the_document_has_the_length_of_a_key() -> None:
    gateway = Gateway()
    gateway.host(TodoList(), Todo)

    _, key = gateway.openapi()["paths"]["/Todo/add"]["post"]["parameters"]

    assert {"type": "string", "minLength": 16, "maxLength": 255} == key["schema"]


class Clock:
    @liferaft.query
    def time(self) -> int:
        return 12

    @liferaft.oneway
    def wind(self) -> None: ...


async def test_a_query_ignores_the_key_and_a_one_way_method_refuses_it() -> None:
    gateway = Gateway()
    gateway.host(Clock(), Clock)
    async with client_of(gateway) as client:
        headers = {"Idempotency-Key": "a"}
        read = await client.post("/Clock/time", json={}, headers=headers)
        sent = await client.post("/Clock/wind", json={}, headers=headers)
    gateway.close()

    assert 12 == read.json()
    assert "one-way methods" in sent.json()["detail"]
