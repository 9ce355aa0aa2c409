"""The methods as JSON over HTTP/1.1, in the form of etcd's grpc-gateway; probes and metrics."""

import asyncio
import json
import re
import time
from collections import deque
from collections.abc import Awaitable, Iterable
from http import HTTPStatus
from typing import Any, Final, TypeVar

import msgspec
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route
from starlette.types import Receive, Scope, Send
from typing_extensions import override

from liferaft.errors import LiferaftError
from liferaft.rpc.context.deadline import deadline
from liferaft_etcd import errors
from liferaft_etcd.backend import LEADER_TIMEOUT, MESSAGE_BYTES_MAX, Backend
from liferaft_etcd.errors import EtcdError, Status, invalid, problem_of
from liferaft_etcd.members import VERSION
from liferaft_etcd.messages import Message, from_json, to_json
from liferaft_etcd.methods import Method, Streaming, Unary, unimplemented
from liferaft_etcd.metrics import CONTENT_TYPE
from liferaft_etcd.streams import STREAM_BYTES_MAX

ResultT = TypeVar("ResultT")

BODY_BYTES_MAX: Final = 2 * MESSAGE_BYTES_MAX  # base64 needs a third more
REQUESTS_MAX: Final = 10_000

_HTTP_STATUSES: Final = {
    Status.CANCELLED: HTTPStatus.REQUEST_TIMEOUT,
    Status.UNKNOWN: HTTPStatus.INTERNAL_SERVER_ERROR,
    Status.INTERNAL: HTTPStatus.INTERNAL_SERVER_ERROR,
    Status.INVALID_ARGUMENT: HTTPStatus.BAD_REQUEST,
    Status.OUT_OF_RANGE: HTTPStatus.BAD_REQUEST,
    Status.NOT_FOUND: HTTPStatus.NOT_FOUND,
    Status.FAILED_PRECONDITION: HTTPStatus.BAD_REQUEST,
    Status.RESOURCE_EXHAUSTED: HTTPStatus.TOO_MANY_REQUESTS,
    Status.UNIMPLEMENTED: HTTPStatus.NOT_IMPLEMENTED,
    Status.UNAVAILABLE: HTTPStatus.SERVICE_UNAVAILABLE,
}
_SPACE: Final = re.compile(r"\s*")


def gateway_app(backend: Backend, methods: Iterable[Method]) -> Starlette:
    """Return the ASGI app."""
    by_path = {path: method for method in methods for path in method.paths.split()}

    async def call(request: Request) -> Response:
        path = request.path_params["path"]
        began = time.perf_counter()
        needs_leader = request.headers.get("grpc-metadata-hasleader") == "true"
        request_bytes = 0
        try:
            if (method := by_path.get(path)) is None:
                raise unimplemented(path)
            content = await _body(request)
            request_bytes = len(content)
            values = _decoded(content)
            del content  # The call may wait for long.
            if needs_leader:
                backend.require_leader()
            if isinstance(method, Streaming):
                return _Chunks(backend, method, values, needs_leader=needs_leader)
            if len(values) > 1:
                raise invalid("the body has more than one request")
            message = from_json(method.request, values[0] if values else {})
            if method.may_wait:
                answer = _wait(backend, method, message, needs_leader=needs_leader)
                result = await _until_disconnected(answer, request.receive)
            else:
                result = await method.call(message)
            response = _json(to_json(result))
            status = Status.OK
        except LiferaftError as error:
            backend.note_failure(request_bytes)
            status, text = problem_of(error)
            body = {"error": text, "message": text, "code": status.value}
            response = _json(body, _HTTP_STATUSES[status])
        backend.counts.note(
            method.name if method else "unknown", status, time.perf_counter() - began
        )
        return response

    async def version(_: Request) -> Response:
        return _json({"etcdserver": VERSION, "etcdcluster": f"{VERSION.rpartition('.')[0]}.0"})

    async def health(_: Request) -> Response:
        reason = await _why_not_ready(backend)
        body = {"health": "false" if reason else "true", "reason": reason}
        return _json(body, HTTPStatus.SERVICE_UNAVAILABLE if reason else HTTPStatus.OK)

    async def livez(_: Request) -> Response:
        # A failed /livez causes a restart, so it must not depend on other nodes.
        return PlainTextResponse("ok\n")

    async def readyz(_: Request) -> Response:
        reason = await _why_not_ready(backend)
        status = HTTPStatus.SERVICE_UNAVAILABLE if reason else HTTPStatus.OK
        return PlainTextResponse(f"{reason or 'ok'}\n", status)

    async def metrics(_: Request) -> Response:
        text = backend.counts.exposition(backend.waiting_count, has_leader=backend.has_leader)
        return Response(text, media_type=CONTENT_TYPE)

    prefixes = ("v3", "v3beta", "v3alpha")
    routes = [Route(f"/{each}/{{path:path}}", call, methods=["POST"]) for each in prefixes]
    routes += [
        Route(f"/{each.__name__}", each) for each in (version, health, livez, readyz, metrics)
    ]
    return Starlette(routes=routes)


async def _why_not_ready(backend: Backend) -> str:
    if backend.is_stopping:
        return errors.STOPPING[1]
    try:
        backend.require_leader()
        with deadline(LEADER_TIMEOUT):
            await backend.status()
    except LiferaftError as error:
        return problem_of(error)[1]
    return ""


async def _wait(
    backend: Backend, method: Unary, request: Message, *, needs_leader: bool
) -> Message:
    async with backend.waiting(needs_leader=needs_leader):
        return await method.call(request)


async def _until_disconnected(work: Awaitable[ResultT], receive: Receive) -> ResultT:
    """Return the result of `work`. If the client leaves, cancel it, and raise `EtcdError`."""

    async def wait_disconnected() -> None:
        while (await receive())["type"] != "http.disconnect":
            continue

    working = asyncio.ensure_future(work)
    watching = asyncio.create_task(wait_disconnected())
    try:
        await asyncio.wait([working, watching], return_when=asyncio.FIRST_COMPLETED)
        if not working.done():
            raise EtcdError(Status.CANCELLED, "the client has left")
        return working.result()
    finally:
        working.cancel()
        watching.cancel()


def _json(value: object, status: int = HTTPStatus.OK) -> Response:
    return Response(msgspec.json.encode(value), status, media_type="application/json")


async def _body(request: Request) -> bytes:
    body = bytearray()
    try:
        async for piece in request.stream():
            body += piece
            if len(body) > BODY_BYTES_MAX:
                raise EtcdError(*errors.TOO_LARGE)
    except ClientDisconnect as error:
        raise invalid("the request is incomplete") from error
    return bytes(body)


def _decoded(body: bytes) -> list[Any]:
    """Return the JSON values that follow each other in a body."""
    values = []
    decoder = json.JSONDecoder()
    try:
        text = body.decode().rstrip()
        position = 0
        while position < len(text):
            space = _SPACE.match(text, position)
            assert space is not None
            value, position = decoder.raw_decode(text, space.end())
            values.append(value)
            if len(values) > REQUESTS_MAX:
                raise invalid(f"the body has more than {REQUESTS_MAX:,} requests")
    except (ValueError, RecursionError) as error:
        raise invalid(f"the body is not JSON: {error}") from error
    return values


class _Chunks(Response):
    """The `Stream` of a method, and its response: one JSON object per chunk."""

    def __init__(
        self, backend: Backend, method: Streaming, values: list[Any], *, needs_leader: bool
    ) -> None:
        super().__init__()
        self._backend = backend
        self._method = method
        self._values = deque(values)
        self._needs_leader = needs_leader
        self._unsent: deque[bytes] = deque()
        self._unsent_bytes = 0
        self._has_news = asyncio.Event()
        self._has_space = asyncio.Event()
        for value in values[:1]:
            from_json(method.request, value)  # A malformed first request gets the status 400.

    async def receive(self) -> list[Message]:
        count = min(len(self._values), 100)  # The conversion of many would delay other clients.
        return [from_json(self._method.request, self._values.popleft()) for _ in range(count)]

    def send(self, response: Message) -> None:
        self._queue({"result": to_json(response)})

    @property
    def is_full(self) -> bool:
        return self._unsent_bytes > STREAM_BYTES_MAX

    async def wait_for_space(self, *, is_urgent: bool = False) -> None:  # noqa: ARG002 - it is alone
        while self.is_full:
            self._has_space.clear()
            await self._has_space.wait()

    def try_hold(self, _size_bytes: int) -> bool:
        return True  # The connection has only this stream, whose body has a limit.

    @override
    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        began = time.perf_counter()
        try:
            status = await _until_disconnected(self._respond(send), receive)
        except EtcdError as error:
            status = error.status
        self._backend.counts.note(self._method.name, status, time.perf_counter() - began)

    async def _respond(self, send: Send) -> Status:
        headers = [(b"content-type", b"application/json")]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        running = asyncio.create_task(self._run())
        running.add_done_callback(lambda _: self._has_news.set())
        try:
            while self._unsent or not running.done():
                if not self._unsent:
                    self._has_news.clear()
                    await self._has_news.wait()
                    continue
                body = self._unsent.popleft()
                await send({"type": "http.response.body", "body": body, "more_body": True})
                self._unsent_bytes -= len(body)
                self._has_space.set()
        finally:
            running.cancel()
        await send({"type": "http.response.body"})
        return running.result()

    async def _run(self) -> Status:
        try:
            async with self._backend.waiting(needs_leader=self._needs_leader):
                await self._method.call(self)
        except LiferaftError as error:
            status, text = problem_of(error)
            http = _HTTP_STATUSES[status]
            codes = {"grpc_code": status.value, "http_code": http.value, "http_status": http.phrase}
            self._queue({"error": codes | {"message": text}})
            return status
        return Status.OK

    def _queue(self, value: object) -> None:
        self._unsent.append(msgspec.json.encode(value) + b"\n")
        self._unsent_bytes += len(self._unsent[-1])
        self._has_news.set()
