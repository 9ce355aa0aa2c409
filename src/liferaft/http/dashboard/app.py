"""`Dashboard`: the Starlette app. Everything that the page shows is JSON under /api.

The page itself contains no data. Each request under /api needs the dashboard's token. The token of
the cluster stays in this process.
"""

import asyncio
import base64
import contextlib
import contextvars
import hashlib
import hmac
import logging
import posixpath
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from pathlib import Path
from typing import Any, Final

import msgspec
from markdown_it import MarkdownIt
from sse_starlette import EventSourceResponse
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import Receive, Scope, Send

from liferaft.admin.admin import AsyncAdmin
from liferaft.admin.monitor import AsyncMonitor
from liferaft.client.client import Client, client_to_keep, with_any_cluster
from liferaft.errors import (
    ChangeRefused,
    InvalidState,
    LiferaftError,
    NoSuchObject,
    PermissionDenied,
    Refused,
    RemoteError,
)
from liferaft.http.dashboard.history import History, key_of
from liferaft.http.dashboard.objects import Objects
from liferaft.http.dashboard.texts import shortened
from liferaft.http.guard import OriginGuard
from liferaft.http.media_types import register_media_types
from liferaft.recipes.helpers.jobs import AsyncJobs
from liferaft.rpc.context.deadline import deadline
from liferaft.rpc.server.access import new_token
from liferaft.serialization.values import JsonCodec
from liferaft.system.tasks import log_failure

READ_TIMEOUT: Final = 3.0
"""Seconds for reading the objects. The page asks again, so it should learn of an outage soon."""

_log: Final = logging.getLogger("liferaft.http")

_HERE: Final = Path(__file__).parent


class _Change(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request for a change.

    `name` is that of a node, a lock, a queue or a class of actors. `tokens` are those of the
    holders that the operator has seen, and `ids` those of the dead letters.
    """

    name: str = ""
    address: str = ""
    replaces: str = ""
    key: str = ""
    ids: list[int] = []
    tokens: set[int] = set()


class Dashboard:
    """An ASGI app that shows one cluster. It can be mounted in Starlette or FastAPI.

    Open it as `/#token=TOKEN`. It begins to record at the start of the ASGI server, or else at the
    first request. Raises `ConfigurationError` and `AddressError` for invalid settings.

    Args:
        cluster: a `liferaft.Client`, or the addresses of some nodes; by default the configured
            ones. The state and all changes need a token with the role admin.
        token: the secret that browsers need; by default a new one, in the attribute `token`.
        allow_changes: offer to change members and the leader, release locks, call methods,
            delete actors, and retry or drop the dead letters of actors and queues.
        show_data: show values, jobs and the state of objects and actors, besides names and counts.
        allow_host: the names by which browsers reach the app, besides localhost and IP addresses.
    """

    def __init__(
        self,
        cluster: str | Client = "",
        *,
        token: str = "",
        allow_changes: bool = False,
        show_data: bool = False,
        allow_host: Collection[str] = (),
    ) -> None:
        self.token: Final = token or new_token()
        self._client = with_any_cluster(client_to_keep(cluster))
        AsyncMonitor(self._client)  # This checks the address now.
        self._allow_changes = allow_changes
        self._show_data = show_data
        self._history = History()
        self._objects = Objects(self._client, self._history, shows_data=show_data)
        self._admin = AsyncAdmin(self._client)
        self._recording: asyncio.Task[None] | None = None
        self._is_closed = False
        self._page = (_HERE / "static" / "index.html").read_text(encoding="utf-8")
        self._api = Starlette(
            routes=[
                Route("/stream", self._stream),
                Route("/status", self._moment),
                Route("/history", self._past),
                Route("/objects", self._json(self._methods)),
                Route("/state", self._json(self._state)),
                Route("/recipes/{kind}", self._json(self._recipe)),
                Route("/dead-ids/{kind}", self._json(self._dead_ids)),
                Route("/changes/{kind}", self._json(self._change), methods=["POST"]),
                Mount("/call", self._call),
            ],
            exception_handlers={HTTPException: _refuse, LiferaftError: _refuse},
            max_body_size=1024 * 1024,
        )
        register_media_types()
        routes = [
            Route("/", self._index),
            Route("/guide", self._guide),
            Mount("/static", StaticFiles(directory=_HERE / "static")),
            Mount("/api", self._authorized),
        ]
        self._app = OriginGuard(Starlette(routes=routes, lifespan=self._lifespan), allow_host)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one ASGI connection."""
        if self._recording is None:
            # A mounted app gets no lifespan events, so any first event starts the recording.
            work = self._history.run(self._client, shows_data=self._show_data)
            self._recording = asyncio.create_task(work, context=contextvars.Context())
            log_failure(
                self._recording, _log, "the dashboard shows no new status until its restart"
            )
        await self._app(scope, receive, send)

    async def aclose(self) -> None:
        """Stop the recording, end the streams to browsers, and close all connections."""
        if not self._is_closed:
            self._is_closed = True
            self._history.updated.set()
            if self._recording is not None:
                self._recording.cancel()
                await asyncio.wait([self._recording])
            await self._objects.close()

    @contextlib.asynccontextmanager
    async def _lifespan(self, _: Starlette) -> AsyncIterator[None]:
        yield
        await self.aclose()

    # Pages.

    async def _index(self, _: Request) -> Response:
        return _html(self._page)

    async def _guide(self, _: Request) -> Response:
        text = (_HERE / "troubleshooting.md").read_text(encoding="utf-8")
        # The other guides are not installed, so their links become plain names.
        text = re.sub(
            r"\[([^]]+)\]\(([\w./-]+\.md)[^)]*\)",
            lambda link: f"{link[1]} ({posixpath.normpath(f'docs/guides/operations/{link[2]}')})",
            text,
        )
        body = re.sub(
            r"<h2>(.*?)</h2>",
            lambda title: f'<h2 id="{title[1].lower().replace(" ", "-")}">{title[1]}</h2>',
            MarkdownIt().enable("table").render(text),
        )
        head = re.sub(r"<script.*</script>", "", self._page.partition("<body>")[0], flags=re.DOTALL)
        return _html(f'{head}<body><main class="guide">{body}</main></body></html>')

    # The API.

    async def _authorized(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return
        request = Request(scope)
        # A token in the address would be in the logs of web servers and proxies.
        given = request.headers.get("authorization", "").removeprefix("Bearer ")
        if hmac.compare_digest(given.encode(errors="replace"), self.token.encode()):
            await self._api(scope, receive, send)
        else:
            advice = "open the address that `liferaft dashboard` has printed"
            error = HTTPException(401, advice, {"WWW-Authenticate": "Bearer"})
            await (await _refuse(request, error))(scope, receive, send)

    def _json(
        self, read: Callable[[Request], Awaitable[object]]
    ) -> Callable[[Request], Awaitable[Response]]:
        async def respond(request: Request) -> Response:
            try:
                return _encoded(await read(request))
            except LiferaftError:
                raise
            except (ValueError, RecursionError, msgspec.MsgspecError) as error:
                raise HTTPException(400, f"the request is invalid: {error}") from error

        return respond

    async def _stream(self, _: Request) -> Response:
        """Send the newest moment, and then each new one with the events since the last."""

        async def moments() -> AsyncIterator[str]:
            sent: set[object] = set()
            while not self._is_closed:
                updated = self._history.updated
                events = [each for each in self._history.events if key_of(each) not in sent]
                sent = set(map(key_of, self._history.events))
                update = {"moment": msgspec.Raw(self._history.moment()), "events": events}
                yield msgspec.json.encode(update).decode()
                await updated.wait()

        return EventSourceResponse(moments(), send_timeout=30)

    async def _moment(self, request: Request) -> Response:
        try:
            time_wall = float(request.query_params.get("time", "inf"))
        except ValueError:
            raise HTTPException(400, "time must be a number of seconds since 1970") from None
        return _encoded(msgspec.Raw(self._history.moment(time_wall)))

    async def _past(self, _: Request) -> Response:
        history = self._history
        past = {"samples": list(history.samples), "events": list(history.events)}
        return _encoded(past | {"allow_changes": self._allow_changes, "show_data": self._show_data})

    async def _methods(self, _: Request) -> object:
        with deadline(READ_TIMEOUT):
            return await self._objects.methods(self._history.nodes.values())

    async def _state(self, request: Request) -> object:
        _require(self._show_data, "--show-data")
        query = request.query_params
        path = [int(each) for each in query.get("path", "").split(",") if each]
        return await self._admin.state(query.get("object", ""), path, int(query.get("start", "0")))

    async def _recipe(self, request: Request) -> object:
        path = f"recipes/{request.path_params['kind']}?{request.query_params}"
        return shortened(await self._read(request), path, request.query_params.get("whole"))

    async def _read(self, request: Request) -> object:
        objects, query = self._objects, request.query_params
        after, name, prefix = (query.get(each, "") for each in ("after", "name", "prefix"))
        with deadline(READ_TIMEOUT):
            match request.path_params["kind"]:
                case "warnings":
                    return await objects.warnings(self._history.nodes.values())
                case "locks":
                    return await objects.locks(after)
                case "queues":
                    return await objects.queues(name, after)
                case "queue-status":
                    return await objects.queue_status()
                case "dead-letters":
                    return await objects.failed_jobs(name, "dead", after)
                case "retried-jobs":
                    return await objects.failed_jobs(name, "delayed", after)
                case "schedules":
                    return await objects.schedules(after)
                case "keys":
                    return await objects.keys(prefix.encode(), bytes.fromhex(after))
                case "actors":
                    return await objects.actors_status(name)
                case "actor-quotas":
                    return await objects.actor_quotas()
                case "actor-keys":
                    return await objects.actor_keys(name, prefix, after)
                case "actor":
                    return await objects.actor(name, query.get("key", ""))
                case "actor-letters":
                    return await objects.actor_letters(name, after)
        raise HTTPException(404)

    async def _dead_ids(self, request: Request) -> object:
        """Return the ids of all dead letters of a queue or a class, for a change of just these."""
        _require(self._allow_changes, "--allow-changes")
        name = request.query_params.get("name", "")
        if request.path_params["kind"] == "mail":
            return [each.id async for each in self._objects.actors(name).adead_letters()]
        async with AsyncJobs(name, cluster=self._client) as jobs:
            return [each.id async for each in jobs.dead_letters()]

    async def _change(self, request: Request) -> object:
        await self._check_may_change()
        change: _Change = JsonCodec(_Change).decode(await request.body() or b"{}")
        kind = request.path_params["kind"]
        match kind:
            case "transfer":
                await self._admin.transfer(change.name)
            case "snapshot":
                await self._take_snapshot()
            case "add":
                await self._admin.add(change.name, change.address, replaces=change.replaces)
            case "promote":
                await self._admin.promote(change.name)
            case "remove":
                await self._admin.remove(change.name)
            case "release":
                is_released = await self._objects.release(change.name, change.tokens)
                _check_found(is_released, "the named holder no longer has it")
            case "retry-mail" | "drop-mail":
                return await self._objects.remove_mail(
                    change.name, change.ids, is_retried=kind == "retry-mail"
                )
            case "retry-jobs" | "drop-jobs":
                return await self._objects.remove_jobs(
                    change.name, change.ids, is_retried=kind == "retry-jobs"
                )
            case "delete-actor":
                deleted = await self._objects.actors(change.name).adelete(change.key)
                _check_found(bool(deleted), "this actor no longer exists")
            case _:
                raise HTTPException(404)
        return {}

    async def _take_snapshot(self) -> None:
        try:
            await self._admin.take_snapshot()
        except (InvalidState, ChangeRefused) as error:
            if self._show_data:
                raise
            raise HTTPException(
                409,
                "no snapshot was taken, and the reason can quote stored data. To read it, use the"
                " terminal, or start the dashboard with --show-data",
            ) from error

    async def _call(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass POST /api/call/OBJECT/METHOD to the gateway."""
        await self._check_may_change()
        async with self._objects.gateway_for(scope["path"].rsplit("/", 2)[1]) as gateway:
            await gateway(scope, receive, send)

    async def _check_may_change(self) -> None:
        _require(self._allow_changes, "--allow-changes")
        if not self._history.samples:  # A mounted app begins to record at this request.
            await self._history.updated.wait()
        if problem := self._history.different_clusters:
            advice = "Give the addresses of only one cluster, and start the dashboard again"
            raise HTTPException(409, f"{problem}. Nothing was done. {advice}")


def _require(is_given: bool, option: str) -> None:
    if not is_given:
        raise HTTPException(403, f"start the dashboard with {option} to allow this")


def _check_found(is_found: bool, cause: str) -> None:
    if not is_found:
        raise HTTPException(409, f"nothing was changed, because {cause}")


def _encoded(value: object, status: int = 200) -> Response:
    headers = {"Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}
    return Response(msgspec.json.encode(value), status, headers, "application/json")


async def _refuse(_: Request, error: Any) -> Response:
    if isinstance(error, HTTPException):
        response = _encoded({"detail": error.detail}, error.status_code)
        response.headers.update(error.headers or {})
        return response
    statuses = {PermissionDenied: 403, NoSuchObject: 404, Refused: 409}
    status = next((each for kind, each in statuses.items() if isinstance(error, kind)), 502)
    # Only the text of `RemoteError` itself always names the class.
    text = RemoteError.__str__(error) if isinstance(error, RemoteError) else str(error)
    return _encoded({"detail": text}, status)


def _html(page: str) -> Response:
    """Return a page that can load nothing from other sites, and run no script but its own."""
    inline = re.findall(r'<script type="importmap">(.*?)</script>', page, re.DOTALL)
    hashes = [base64.b64encode(hashlib.sha256(each.encode()).digest()).decode() for each in inline]
    scripts = " ".join(["'self'", *(f"'sha256-{each}'" for each in hashes)])
    policy = f"default-src 'self'; script-src {scripts}; base-uri 'none'; frame-ancestors 'none'"
    headers = {"Content-Security-Policy": policy, "Referrer-Policy": "same-origin"}
    return HTMLResponse(page, headers=headers)
