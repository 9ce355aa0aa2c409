"""The node from which the dashboard reads the recipes."""

from unittest.mock import AsyncMock

import pytest

import liferaft
from liferaft.http.dashboard.history import History
from liferaft.http.dashboard.objects import Objects
from liferaft.recipes.queue import JobQueue


async def test_readers_follow_the_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    connect = AsyncMock(side_effect=lambda addresses: addresses)
    close = AsyncMock()
    monkeypatch.setattr(liferaft.CallerStubCreator, "aconnect_in_background", connect)
    monkeypatch.setattr("liferaft.http.dashboard.objects.aclose", close)
    history = History()
    objects = Objects(liferaft.Client("127.0.0.1:1,127.0.0.1:2"), history, shows_data=False)

    for leader in (None, "127.0.0.1:2", "127.0.0.1:2"):
        history.leader_address = leader
        await objects._reader(JobQueue)
    objects.gateway.close()

    addresses = [each.args[0] for each in connect.await_args_list]
    assert ["127.0.0.1:1,127.0.0.1:2", "127.0.0.1:2,127.0.0.1:1"] == addresses
    close.assert_awaited_once_with("127.0.0.1:1,127.0.0.1:2")
