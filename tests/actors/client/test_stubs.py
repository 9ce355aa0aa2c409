"""The API of clients: one class in three ways, bad input, and the management of actors."""

import asyncio
import enum
from http import HTTPStatus
from typing import Any
from uuid import UUID

import pytest

import liferaft
from liferaft import BadInput, acall, asend
from liferaft.actors.store import ActorStore
from liferaft.levels import EVERYDAY_LEVEL
from liferaft.recipes.todo import NoSuchItem, Todo, TodoList
from liferaft.testing import LocalActors, LocalClusterFactory, ManualClock, SimulatedCluster
from tests.actors.harness import Probe, do, effects, notes, probes, scripted, simulated


@pytest.mark.slow
@pytest.mark.sample
@pytest.mark.processes
def test_the_todo_list_runs_served_replicated_and_as_an_actor(
    local_cluster: LocalClusterFactory,
) -> None:
    def use(todo: Todo) -> None:
        todo.complete(todo.add("milk", by="ann").id, by="bob")
        with pytest.raises(NoSuchItem) as raised:
            todo.complete(7)
        assert 7 == raised.value.item_id
        assert [("milk", "bob")] == [(each.text, each.done_by) for each in todo.items()]

    with liferaft.serve(TodoList(), "127.0.0.1:0") as server:
        use(served := liferaft.connect(Todo, server.address))
        liferaft.close(served)

    cluster = local_cluster({"TodoList": TodoList, "ActorStore": ActorStore}, size=1)
    use(cluster.connect(Todo, "TodoList"))

    lists = liferaft.Actors(TodoList, cluster=cluster.address)
    with liferaft.Worker([TodoList], cluster=cluster.address), liferaft.deadline(60):
        use(lists["home"])
        use(liferaft.Actors(Todo, cluster=cluster.address, name="TodoList")["work"])
    assert ["home", "work"] == list(lists)
    assert ("home" in lists, "ho" in lists) == (True, False)
    lists.close()


@pytest.mark.parametrize(
    "key", ["", "k" * 257, True, 7.0, None, "\ud800"], ids=lambda key: ascii(key)[:9]
)
def test_a_bad_key_of_an_actor_is_refused(key: Any) -> None:
    with pytest.raises(BadInput, match=r"the key of an actor.*Nothing was"):
        probes[key]


class Floor(int, enum.Enum):
    FIRST = 1


class Color(str, enum.Enum):  # noqa: UP042 - its `str` is not its value
    RED = "red"


@pytest.mark.parametrize(
    ("key", "text"),
    [
        (-7, "-7"),
        (0, "0"),
        (UUID(int=10), "00000000-0000-0000-0000-00000000000a"),
        (HTTPStatus.OK, "200"),
        (Floor.FIRST, "1"),
        (Color.RED, "red"),
    ],
)
@pytest.mark.slow
def test_a_key_means_its_text(key: Any, text: str) -> None:
    with LocalActors(Probe):
        probes[key].note("x")

        assert [text] == list(probes)
        assert key in probes
        assert True not in probes
        assert probes.state(key) == probes.state(text)
        assert [] == list(probes.keys(after=key))
        assert [] == list(probes.sizes(after=key))
        assert probes.delete(key)
        assert key not in probes


class Indexer:
    def index(self) -> None:
        probes[7]


def test_a_replicated_command_gets_the_old_refusal_of_a_key_below_the_level() -> None:
    clock = ManualClock(Indexer())
    clock._commands.rules = EVERYDAY_LEVEL
    clock.stub.index()

    clock._commands.rules = EVERYDAY_LEVEL - 1
    with pytest.raises(BadInput, match="must be a str, not int"):
        clock.stub.index()


@pytest.mark.parametrize("function", [liferaft.key, liferaft.call_id, liferaft.delete_actor])
def test_a_function_of_actors_names_its_replacement_elsewhere(function: Any) -> None:
    with pytest.raises(liferaft.UsageError, match="In a served or replicated object, "):
        function()


@simulated
async def test_a_client_without_the_class_uses_its_description(cluster: SimulatedCluster) -> None:
    with pytest.raises(liferaft.NoSuchObject, match="no worker runs Probe"):
        await liferaft.Actors.anamed("Probe")
    cluster.worker([Probe])
    await notes()

    assert ["x"] == await acall((await liferaft.Actors.anamed("Probe"))["a"].note, text="x")


@simulated
async def test_keys_and_states_are_read_without_a_worker(cluster: SimulatedCluster) -> None:
    async with liferaft.Worker([Probe], cluster=cluster.client()):
        for key in ("b/2", "a", "b/1", "b/3", "c"):
            await do(lambda probe: liferaft.after(60, probe._ring), key)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("liferaft.actors.store.actor_store.KEYS_PER_PAGE", 2)
        assert ["b/1", "b/2", "b/3"] == [each async for each in probes.akeys("b/")]
        assert ["b/3", "c"] == [each async for each in probes.akeys(after="b/2")]
    state = await probes.astate("a")
    assert state is not None
    assert ({"notes": []}, {"text": "ring"}) == (state.attributes, state.timers[0].arguments)


@simulated
async def test_dead_letters_of_actors_are_retried_and_dropped(cluster: SimulatedCluster) -> None:
    number = scripted(lambda probe: probe.note(effects[0]))
    cluster.worker([Probe])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("liferaft.actors.store.failed.ATTEMPTS_MAX", 1)
        for key in "abc":
            await asend(probes[key].do, number)
        await asyncio.sleep(1)
    _, second, _ = [each async for each in probes.adead_letters()]
    assert ("b", "do", {"number": 0}) == (second.key, second.method, second.arguments)
    assert second.error.startswith("IndexError")
    effects.append("repaired")

    assert [1, 0] == [await probes.adrop_dead(second.id), await probes.aretry_dead(second.id)]
    assert 2 == await probes.aretry_dead()
    assert (["repaired"], []) == (await notes("c", 1), await notes("b"))


@pytest.mark.slow
@simulated
async def test_failing_timers_and_messages_are_visible(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    number = scripted(lambda _: effects[0])
    await do(lambda probe: liferaft.after(0, probe.do, number), "timer")
    await asend(probes["message"].do, number)
    await asyncio.sleep(2)

    status, state = await probes.astatus(), await probes.astate("message")
    assert {("timer", 2), ("message", 2)} == {(each.key, each.attempts) for each in status.failing}
    assert state is not None
    assert state.failing[0].error.startswith("IndexError")

    effects.append("repaired")
    await asyncio.sleep(3)
    status = await probes.astatus()
    assert (0, []) == (status.classes[0].retrying, status.failing)


async def test_both_blocks_of_a_worker_refuse_an_invalid_setting_before_they_begin(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("LIFERAFT_TIMEOUT", "soon")
    worker = liferaft.Worker([TodoList])
    begun = []

    with pytest.raises(liferaft.ConfigurationError), worker:
        begun.append("with")
    with pytest.raises(liferaft.ConfigurationError):
        async with worker:
            begun.append("async with")

    assert [] == begun
