"""The dashboard's API: who may read and change what."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from starlette.applications import Starlette
from starlette.routing import Mount

import liferaft
from liferaft.cli import main
from liferaft.http.dashboard import Dashboard
from liferaft.node.local_cluster import free_addresses
from liferaft.recipes import AsyncJobs, AsyncSession, AsyncStore
from tests.cli.harness import DEADLINE
from tests.cli.provisioned import Provisioned
from tests.cli.recipes import LIFERAFT
from tests.http.test_gateway import client_of
from tests.support.running import running

READS = (
    "dead-ids/jobs",
    "stream",
    "status",
    "history",
    "objects",
    "state",
    "recipes/keys",
    "recipes/actor",
)
CHANGES = ("changes/transfer", "changes/release", "changes/delete-actor", "call/KeyValue/put")


@pytest.fixture
async def dashboard() -> AsyncIterator[Dashboard]:
    app = Dashboard("127.0.0.1:1")
    yield app
    await app.aclose()


async def test_each_path_with_data_needs_the_token_and_the_own_site(dashboard: Dashboard) -> None:
    own = {"Authorization": f"Bearer {dashboard.token}"}
    async with client_of(Starlette(routes=[Mount("/x", dashboard)]), "/x") as client:
        for path in (*READS, *CHANGES):
            method = "GET" if path in READS else "POST"
            for headers, status in (
                ({}, 401),
                ({"Authorization": "Bearer wrong"}, 401),
                (own | {"Host": "evil.example"}, 403),
                (own | {"Origin": "http://evil.example"}, 403),
            ):
                answer = await client.request(method, f"/api/{path}", headers=headers)
                assert status == answer.status_code, (path, headers)
                assert (status == 401) == (answer.headers.get("www-authenticate") == "Bearer")
        for path, option in (("state", "data"), *((each, "changes") for each in CHANGES)):
            answer = await client.request(
                "GET" if path in READS else "POST", f"/api/{path}", headers=own
            )
            assert (403, True) == (answer.status_code, f"-{option} to allow" in answer.text)
        assert 401 == (await client.get(f"/api/history?token={dashboard.token}")).status_code
        page, guide = await client.get("/"), await client.get("/guide")
        assert 200 == (await client.get("/api/history", headers=own)).status_code

    assert dashboard.token not in page.text
    assert "default-src 'self'" in page.headers["content-security-policy"]
    assert '<h2 id="a-node-is-down">' in guide.text


def test_an_address_for_other_machines_needs_tls(capsys: pytest.CaptureFixture[str]) -> None:
    assert 2 == main.run(["dashboard", "--listen", "0.0.0.0:7480"])
    assert "--certificate" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.processes
async def test_without_show_data_no_value_leaves_and_a_token_without_the_role_changes_nothing(
    tmp_path: Path,
) -> None:
    with ExitStack() as stack:
        cluster = Provisioned(tmp_path, stack, ("n1",))
        cluster.start_all()
        user = cluster.client()
        app = Dashboard(user, allow_changes=True)
        async with (
            AsyncStore(user) as store,
            AsyncJobs("mail", cluster=user) as jobs,
            AsyncSession(user, ttl=600) as session,
            session.lock("deploy", value="secret"),
            client_of(app) as client,
        ):
            for number in range(60):
                await store.put(f"key/{number:02}", "secret")
            await jobs.put("secret", attempts=1)
            with pytest.raises(OSError, match="secret"):
                async with jobs.take():
                    raise OSError("secret")
            client.headers["Authorization"] = f"Bearer {app.token}"
            paths = ("keys", "locks", "queues", "dead-letters?name=mail")
            pages = [await client.get(f"/api/recipes/{each}", timeout=60) for each in paths]
            second = await client.get(f"/api/recipes/keys?after={pages[0].json()['next']}")
            invalid = await client.get("/api/recipes/keys?after=x")
            change = await client.post("/api/changes/snapshot")
            internal = await client.post("/api/call/_node/state", json={"name": "KeyValue"})
        await app.aclose()

    assert [50, 1, 1, 1, 10] == [len(each.json()["rows"]) for each in (*pages, second)]
    assert not any("secret" in each.text for each in pages)
    assert [400, 403, 404] == [each.status_code for each in (invalid, change, internal)]


VAULT = """
class Vault:
    def __init__(self) -> None:
        self.items: dict[str, int] = {}

    def put(self, key: str) -> None:
        self.items[key] = "no number"

    def spoil(self, key: str) -> None:
        self.items[key] = object()
"""


@pytest.mark.slow
@pytest.mark.processes
async def test_only_with_show_data_does_the_report_of_an_invalid_state_quote_it(
    tmp_path: Path,
) -> None:
    (tmp_path / "vault.py").write_text(VAULT)
    (address,) = free_addresses(1)
    options = ["--id=n1", f"--peers=n1={address}", "--data=n1", "--object=vault:Vault"]
    with running(*LIFERAFT, "node", *options, cwd=tmp_path):
        cluster = liferaft.Client(address, timeout=DEADLINE)
        for method, kind in (("put", "state_invalid"), ("spoil", "snapshot_failed")):
            for show_data in (False, True):
                app = Dashboard(cluster, allow_changes=True, show_data=show_data)
                async with client_of(app) as client, asyncio.timeout(DEADLINE):
                    client.headers["Authorization"] = f"Bearer {app.token}"
                    await client.post(f"/api/call/Vault/{method}", json={"key": "KEY7"})
                    snapshot = await client.post("/api/changes/snapshot")
                    while kind not in (status := await client.get("/api/status")).text:
                        await app._history.updated.wait()
                    history = await client.get("/api/history")
                await app.aclose()

                assert show_data == ("KEY7" in status.text)
                assert show_data == ("KEY7" in history.text)
                assert (method == "spoil") == ("no snapshot was taken" in snapshot.text)
                assert (method == "spoil" and show_data) == ("KEY7" in snapshot.text)
