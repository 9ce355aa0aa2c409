"""The playground's server: its files, its tabs, and the requests that it refuses."""

import asyncio
import mimetypes
import threading
from collections.abc import AsyncIterator
from typing import Any

import httpx
import pytest

from liferaft.recipes.todo import TodoList
from liferaft_playground.actions import RUN_BYTES_MAX
from liferaft_playground.app import TABS_MAX, page_files, playground_app
from liferaft_playground.requests import Tab

OPEN = {"type": "Open", "run": {"size": 1}}


@pytest.fixture
async def client() -> AsyncIterator[httpx.AsyncClient]:
    mimetypes.add_type("text/plain", ".js")  # as in the registry of some Windows machines
    app = playground_app(TodoList)
    # httpx sends no lifespan events, which close the playgrounds.
    async with (
        app.router.lifespan_context(app),
        httpx.AsyncClient(
            transport=httpx.ASGITransport(app), base_url="http://127.0.0.1"
        ) as client,
    ):
        yield client


async def ask(client: httpx.AsyncClient, tab: object, request: object) -> Any:
    return (await client.post(f"/api/{tab}", json=request)).json()


async def test_only_the_files_of_the_page_are_served(client: httpx.AsyncClient) -> None:
    for name in page_files():
        assert 200 == (await client.get(f"/{name}")).status_code
    assert "text/javascript" in (await client.get("/app.js")).headers["content-type"]
    for name in ("app.py", "..%2Fapp.py", "report/timeline.py"):
        assert 404 == (await client.get(f"/{name}")).status_code


async def test_other_sites_are_refused(client: httpx.AsyncClient) -> None:
    for headers in ({"Origin": "https://evil.example"}, {"Host": "evil.example"}):
        assert 403 == (await client.post("/api/a", json=OPEN, headers=headers)).status_code


async def test_each_tab_has_its_own_playground_and_the_oldest_is_closed(
    client: httpx.AsyncClient,
) -> None:
    for tab in range(TABS_MAX):
        await ask(client, tab, OPEN)
    assert 1.0 == (await ask(client, 0, {"type": "Seek", "time": 1}))["picture"]["time"]
    assert (await ask(client, "new", OPEN))["picture"]["time"] < 1.0

    assert "picture" in await ask(client, 0, {"type": "Export"})
    assert "load the page again" in (await ask(client, 1, {"type": "Export"}))["error"]


@pytest.mark.parametrize(
    "request_",
    [
        {"type": "Advance", "seconds": -1},
        {"type": "Act", "action": {"type": "SetLeak", "loss": 2}},
        {"type": "Open", "run": "1.damaged"},
        {"type": "TurnPage", "by": 1},
        [],
    ],
)
async def test_a_refused_request_keeps_the_run(client: httpx.AsyncClient, request_: object) -> None:
    before = await ask(client, "a", OPEN)

    assert ["error"] == list(await ask(client, "a", request_))
    assert before == await ask(client, "a", {"type": "Advance", "seconds": 0})


async def test_a_huge_or_deeply_nested_request_is_refused(client: httpx.AsyncClient) -> None:
    assert 413 == (await client.post("/api/a", content=bytes(RUN_BYTES_MAX + 1))).status_code
    assert "error" in (await client.post("/api/a", content=b'{"a":' + 900_000 * b"[")).json()


async def test_all_tabs_share_one_thread_so_that_no_tab_runs_without_the_rule_of_another(
    client: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    threads, answer = set(), Tab.answer

    def recorded(tab: Tab, request: bytes) -> str:
        threads.add(threading.current_thread())
        return answer(tab, request)

    monkeypatch.setattr(Tab, "answer", recorded)
    await asyncio.gather(*(ask(client, tab, OPEN) for tab in range(4)))

    assert 1 == len(threads)


async def test_scripts_have_their_type_on_each_system(client: httpx.AsyncClient) -> None:
    response = await client.get("/dashboard/api.js")

    assert response.headers["content-type"].startswith("text/javascript")
