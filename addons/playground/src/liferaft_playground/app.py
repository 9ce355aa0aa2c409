"""Serves the page of the playground, and executes its requests."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import FileResponse, Response
from starlette.routing import Route

from liferaft.http.dashboard import app as dashboard_app
from liferaft.http.guard import OriginGuard
from liferaft.http.media_types import register_media_types
from liferaft.testing.sim.report import timeline
from liferaft_playground.actions import RUN_BYTES_MAX
from liferaft_playground.requests import Tab

TABS_MAX: Final = 8
"""The number of playgrounds that are kept. The one that was used least recently is closed first."""


def page_files() -> dict[str, Path]:
    """Return the files of the page, by their addresses relative to the page."""
    own = Path(__file__).with_name("static")
    dashboard = Path(dashboard_app.__file__).with_name("static")
    report = Path(timeline.__file__).parent
    shared = ["api.js", "icon.svg", "parts.js", "style.css"]
    shared += [f"vendor/{name}" for name in ("LICENSES.txt", "hooks.js", "htm.js", "preact.js")]
    files = {path.name: path for path in own.iterdir()}
    files |= {f"dashboard/{name}": dashboard / name for name in shared}
    return files | {f"report/{name}": report / name for name in ("colours.css", "timeline.js")}


def playground_app(cls: type) -> Starlette:
    """Return an ASGI app with the playground for a class. It has no authentication."""
    register_media_types()
    files = page_files()
    tabs: dict[str, Tab] = {}
    # A simulation needs a thread without an event loop. There is only one, because a run that has
    # switched a rule off must not execute at the same time as another.
    thread = ThreadPoolExecutor(1, "playground")

    def answer(name: str, body: bytes) -> str:
        tab = tabs[name] = tabs.pop(name, Tab(cls))
        if len(tabs) > TABS_MAX:
            tabs.pop(next(iter(tabs))).close()
        return tab.answer(body)

    def close_all() -> None:
        for tab in tabs.values():
            tab.close()

    async def execute(request: Request) -> Response:
        work = thread.submit(answer, request.path_params["name"], await request.body())
        return Response(await asyncio.wrap_future(work), media_type="application/json")

    async def file(request: Request) -> Response:
        path = files.get(request.path_params["path"] or "index.html")
        if path is None:
            raise HTTPException(404)
        return FileResponse(path, headers={"Cache-Control": "no-cache"})

    @contextlib.asynccontextmanager
    async def lifespan(_: Starlette) -> AsyncIterator[None]:
        with thread:
            yield
            await asyncio.wrap_future(thread.submit(close_all))

    routes = [Route("/api/{name}", execute, methods=["POST"]), Route("/{path:path}", file)]
    guard = [Middleware(OriginGuard)]
    return Starlette(
        routes=routes, middleware=guard, lifespan=lifespan, max_body_size=RUN_BYTES_MAX
    )
