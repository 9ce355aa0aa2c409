"""The node from which the dashboard reads the recipes, pages, and a release in an upgrade."""

from unittest.mock import AsyncMock, patch

import httpx
import pytest

import liferaft
from liferaft.errors import Refused
from liferaft.http.dashboard.history import History
from liferaft.http.dashboard.objects import Objects
from liferaft.recipes import AsyncJobs
from liferaft.recipes.coordination import Coordination
from liferaft.recipes.queue import JobQueue
from liferaft.testing.simulated import SimulatedCluster
from tests.http.test_described_records import post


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

    addresses = [each.args[0] for each in connect.await_args_list]
    assert ["127.0.0.1:1,127.0.0.1:2", "127.0.0.1:2,127.0.0.1:1"] == addresses
    close.assert_awaited_once_with("127.0.0.1:1,127.0.0.1:2")


@pytest.mark.slow
def test_no_release_enters_the_log_while_an_older_node_may_read_it() -> None:
    async def release() -> list[int]:
        stub = await cluster.client().aconnect(Coordination, "Coordination")
        session = await liferaft.acall(stub.open, "ann", 600)
        token = await liferaft.acall(stub.claim, session, 1, "deploy")
        objects = Objects(cluster.client(), History(), shows_data=False)
        with (
            patch("liferaft.recipes.coordination.has_rules_of", return_value=False),
            pytest.raises(Refused, match="nothing was released"),
        ):
            await objects.release("deploy", {token})
        await objects.close()
        revoked = await liferaft.acall(stub.renew, session)
        await liferaft.aclose(stub)
        return revoked

    with SimulatedCluster(Coordination) as cluster:
        assert [] == cluster.run(release())


@pytest.mark.slow
def test_a_failed_job_behind_a_page_of_jobs_that_never_ran_can_be_reached() -> None:
    async def read() -> list[int]:
        objects = Objects(cluster.client(), History(), shows_data=False)
        async with AsyncJobs("mail", cluster=cluster.client()) as jobs:
            for _ in range(100):
                await jobs.put("later", delay=3600)
            await jobs.put("fails", backoff=3600)
            with pytest.raises(OSError, match="refused"):
                async with jobs.take():
                    raise OSError("refused")
            with patch.object(objects, "_reader", return_value=await jobs._connected()):
                first = await objects.failed_jobs("mail", "delayed", "")
                second = await objects.failed_jobs("mail", "delayed", first["next"])
        await objects.close()
        assert second["next"] is None
        return [len(first["rows"]), len(second["rows"])]

    with SimulatedCluster(JobQueue) as cluster:
        assert [0, 1] == cluster.run(read())


class Greeter:
    def __init__(self, name: str) -> None:
        self._name = name

    def name(self) -> str:
        return self._name

    def rename(self, name: str) -> None:
        self._name = name
        raise getattr(liferaft, name)("too late")


async def test_a_call_goes_to_the_addresses_that_the_page_shows_now():
    async with (
        liferaft.aserve(Greeter("old"), "127.0.0.1:0") as old,
        liferaft.aserve(Greeter("new"), "127.0.0.1:0") as new,
    ):
        client = liferaft.Client(old.address)
        objects = Objects(client, History(), shows_data=False)
        names = []
        interfaces = set()
        for address in (old.address, new.address):
            client.address = address
            async with objects.gateway_for("Greeter") as gateway:
                names.append(await post(gateway, "Greeter/name", {}))
            interfaces.add(objects._interfaces["Greeter"][1])

    assert ["old", "new"] == names
    assert 1 == len(interfaces)


@pytest.mark.parametrize("error", ["InvalidArgument", "PermissionDenied"])
async def test_a_refusal_does_not_claim_that_the_method_has_not_run(error):
    async with liferaft.aserve(Greeter("old"), "127.0.0.1:0") as server:
        objects = Objects(liferaft.Client(server.address), History(), shows_data=False)
        async with (
            objects.gateway_for("Greeter") as gateway,
            httpx.AsyncClient(transport=httpx.ASGITransport(gateway)) as http,
        ):
            answer = await http.post("http://localhost/Greeter/rename", json={"name": error})

    assert "too late. If the method itself has raised this" in answer.json()["detail"]
