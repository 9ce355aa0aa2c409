"""The examples of docs/guides/remote-objects/http-gateway.md that its commands do not try."""

import asyncio
import os
import shutil
import sys

import httpx
import pytest

from liferaft.http import Gateway
from liferaft.node.local_cluster import LocalCluster, free_addresses
from tests.docs.pages import ROOT, TODO, blocks_of
from tests.http.test_gateway import client_of


def block_with(text):
    page = (ROOT / "docs/guides/remote-objects/http-gateway.md").read_text()
    (found,) = [each.text for each in blocks_of(page) if text in each.text]
    return found


async def test_a_partial_update_is_validated():
    names = {"__name__": __name__}
    exec(block_with("class Profiles"), names)  # noqa: S102
    gateway = Gateway()
    gateway.host(names["Profiles"](), names["Profiles"])

    async with client_of(gateway) as web:
        refused, accepted = [
            await web.post("/Profiles/update", json={"key": "ann", "changes": {name: None}})
            for name in ("name", "city")
        ]
    gateway.close()

    assert 409 == refused.status_code
    assert {"name": "Ann", "city": None} == accepted.json()


@pytest.mark.slow
@pytest.mark.processes
async def test_the_application_answers_503_while_the_cluster_is_down(tmp_path, monkeypatch):
    shutil.copy(ROOT / TODO, tmp_path)
    (tmp_path / "api.py").write_text(block_with("# api.py"))
    monkeypatch.chdir(tmp_path)
    node, own = free_addresses(2)
    command = [sys.executable, "-m", "uvicorn", "api:app", f"--port={own.rpartition(':')[2]}"]
    application = await asyncio.create_subprocess_exec(
        *command, env=os.environ | {"LIFERAFT_ADDRESS": node}, stderr=asyncio.subprocess.PIPE
    )

    async def status(seconds):
        async with httpx.AsyncClient(trust_env=False, timeout=None) as web:  # noqa: S113
            headers = {"Liferaft-Timeout": str(seconds)}
            return (await web.post(f"http://{own}/TodoList/items", headers=headers)).status_code

    try:
        async for line in application.stderr:
            if b"Uvicorn running" in line:
                break
        statuses = [await status(0.3)]
        async with LocalCluster(1, objects=["todo:TodoList"], addresses=[node]) as cluster:
            statuses.append(await status(60))
            await cluster.kill("n1")
            await status(0.3)  # It may be sent before the gateway sees that the connection ended.
            statuses.append(await status(0.3))
            await cluster.start("n1")
            statuses.append(await status(60))
    finally:
        application.kill()
        await application.communicate()

    assert [503, 200, 503, 200] == statuses
