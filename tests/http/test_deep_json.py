"""Deeply nested input does not crash Python 3.11 in a process with a raised recursion limit."""

import pytest

from tests.support.running import run_python

pytestmark = [pytest.mark.slow, pytest.mark.processes]

PROGRAM = """
import asyncio, sys
from collections.abc import Iterator
from typing import Any
import httpx
from liferaft.http import Gateway
from liferaft.http.dashboard import Dashboard

class Notes:
    def put(self, note: Any) -> None: ...
    def put_all(self, notes: Iterator[Any]) -> None: ...

async def post(app, path):
    kind = "application/x-ndjson" if path.endswith("_all") else "application/json"
    headers = {"Content-Type": kind, "Authorization": f"Bearer {dashboard.token}"}
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), headers=headers) as client:
        body = b'{"note":' + b"[" * 500_000
        response = await client.post(f"http://localhost/{path}", content=body)
        print(response.status_code, "nested more than 256 deep" in response.text)
    await dashboard.aclose()

sys.setrecursionlimit(10_000_000)
gateway = Gateway()
gateway.host(Notes(), Notes)
dashboard = Dashboard("127.0.0.1:1", allow_changes=True)
"""


@pytest.mark.parametrize(
    ("app", "path", "status"),
    [
        ("gateway", "Notes/put", 422),
        ("gateway", "Notes/put_all", 422),
        ("dashboard", "api/changes/transfer", 400),
    ],
)
def test_a_deep_body_is_refused(app: str, path: str, status: int) -> None:
    done = run_python("-c", f"{PROGRAM}\nasyncio.run(post({app}, {path!r}))")

    assert f"{status} True\n" == done.stdout, done.stderr
