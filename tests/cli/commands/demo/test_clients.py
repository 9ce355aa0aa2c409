"""The record of all clients' calls."""

from pathlib import Path

import pytest

from liferaft.api import aserve
from liferaft.cli.commands.demo.clients import (
    Added,
    AddStarted,
    CallCounts,
    Clients,
    Completed,
    Failed,
    Listed,
    Record,
)
from liferaft.cli.commands.demo.verification import ClientResults
from liferaft.recipes.todo import TodoList
from liferaft.rpc.transport.leaky import Leak


def test_an_item_without_an_acknowledgement_is_unknown() -> None:
    record = Record(["client 1"])
    record.add("client 1", AddStarted("milk"), 1.0)
    record.add("client 1", Added("milk", 1), 1.1)
    record.add("client 1", AddStarted("bread"), 1.2)
    record.add("client 1", Failed("add 'bread'", "DeadlineExceeded"), 11.2)

    assert ClientResults({"milk": 1}, ("bread",), ()) == record.client_results()


def test_an_item_is_unknown_if_its_client_died_during_the_call() -> None:
    record = Record(["client 1"])
    record.add("client 1", AddStarted("milk"), 1.0)

    assert ("milk",) == record.client_results().unknown


def test_acknowledged_at_contains_only_writes() -> None:
    record = Record(["client 1"])
    record.add("client 1", AddStarted("milk"), 1.0)
    record.add("client 1", Added("milk", 1), 2.0)
    record.add("client 1", Listed(1, 0), 3.0)
    record.add("client 1", Completed(1, "client 1"), 4.0)

    assert [2.0, 4.0] == record.acknowledged_at


def test_each_client_has_its_own_tally() -> None:
    record = Record(["client 1", "client 2"])
    record.add("client 1", Added("milk", 1), 1.0)
    record.add("client 2", Completed(1, "client 2"), 2.0)
    record.add("client 2", Listed(1, 1), 3.0)

    expected = {
        "client 1": CallCounts(added=1),
        "client 2": CallCounts(completed=1, seen_items=1, seen_done=1),
    }

    assert expected == record.call_counts


@pytest.mark.slow
@pytest.mark.processes
async def test_the_start_ends_only_when_the_clients_work(tmp_path: Path) -> None:
    async with await aserve(TodoList(), "127.0.0.1:0", name="Todo") as server:
        clients = Clients(1, address=server.address, seed=2, leak=Leak(), directory=tmp_path)
        try:
            await clients.start()

            assert CallCounts() != clients.record.call_counts["client 1"]
        finally:
            await clients.stop()
