"""The methods as JSON over HTTP/1.1, in the form of etcd's grpc-gateway; /version and /health."""

import asyncio
import json
import re
from collections.abc import AsyncIterator, Iterable
from http import HTTPStatus
from typing import Any, Final

import msgspec
from grpclib.const import Status
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import Route
from starlette.types import Receive, Scope, Send
from typing_extensions import override

import liferaft
from liferaft.etcd import errors
from liferaft.etcd.backend import LEADER_TIMEOUT, MESSAGE_BYTES_MAX, Backend
from liferaft.etcd.errors import EtcdError, invalid, problem_of
from liferaft.etcd.members import VERSION
from liferaft.etcd.messages import Message, from_json, to_json
from liferaft.etcd.methods import Streaming, Unary, run_stream, unimplemented

BODY_BYTES_MAX: Final = 2 * MESSAGE_BYTES_MAX  # base64 needs a third more
REQUESTS_MAX: Final = 10_000

_HTTP_STATUSES: Final = {
    Status.INVALID_ARGUMENT: HTTPStatus.BAD_REQUEST,
    Status.OUT_OF_RANGE: HTTPStatus.BAD_REQUEST,
    Status.NOT_FOUND: HTTPStatus.NOT_FOUND,
    Status.FAILED_PRECONDITION: HTTPStatus.PRECONDITION_FAILED,
    Status.RESOURCE_EXHAUSTED: HTTPStatus.TOO_MANY_REQUESTS,
    Status.UNIMPLEMENTED: HTTPStatus.NOT_IMPLEMENTED,
    Status.UNAVAILABLE: HTTPStatus.SERVICE_UNAVAILABLE,
}
_SPACE: Final = re.compile(r"\s*")


def gateway_app(backend: Backend, methods: Iterable[Unary | Streaming]) -> Starlette:
    """Return the ASGI app."""
    by_path = {path: method for method in methods for path in method.paths.split()}

    async def call(request: Request) -> Response:
        path = request.path_params["path"]
        needs_leader = request.headers.get("grpc-metadata-hasleader") == "true"
        try:
            if (method := by_path.get(path)) is None:
                raise unimplemented(path)
            values = _decoded(await _body(request))
            if needs_leader:
                backend.require_leader()
            if isinstance(method, Streaming):
                return _Chunks(backend, method, values, needs_leader=needs_leader)
            if len(values) > 1:
                raise invalid("the body has more than one request")
            return _json(to_json(await method.call(from_json(method.request, [*values, {}][0]))))
        except liferaft.LiferaftError as error:
            status, text = problem_of(error)
            body = {"error": text, "message": text, "code": status.value}
            return _json(body, _HTTP_STATUSES[status])

    async def version(_: Request) -> Response:
        return _json({"etcdserver": VERSION, "etcdcluster": f"{VERSION.rpartition('.')[0]}.0"})

    async def health(_: Request) -> Response:
        try:
            backend.require_leader()
            with liferaft.deadline(LEADER_TIMEOUT):
                await backend.status()
        except liferaft.LiferaftError as error:
            body = {"health": "false", "reason": problem_of(error)[1]}
            return _json(body, HTTPStatus.SERVICE_UNAVAILABLE)
        return _json({"health": "true", "reason": ""})

    prefixes = ("v3", "v3beta", "v3alpha")
    routes = [Route(f"/{each}/{{path:path}}", call, methods=["POST"]) for each in prefixes]
    return Starlette(routes=[*routes, Route("/version", version), Route("/health", health)])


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
    values, decoder = [], json.JSONDecoder()
    try:
        text, position = body.decode().rstrip(), 0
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
    """The response of a streaming method: one JSON object per chunk, until the client leaves."""

    def __init__(
        self, backend: Backend, method: Streaming, values: list[Any], *, needs_leader: bool
    ) -> None:
        super().__init__()
        self._backend = backend
        self._method = method
        self._values = values
        self._needs_leader = needs_leader
        for value in values[:1]:
            from_json(method.request, value)  # A malformed first request gets the status 400.

    @override
    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def wait_disconnected() -> None:
            while (await receive())["type"] != "http.disconnect":
                continue

        tasks = asyncio.create_task(self._respond(send)), asyncio.create_task(wait_disconnected())
        try:
            for task in (await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED))[0]:
                task.result()
        finally:
            for task in tasks:
                task.cancel()

    async def _respond(self, send: Send) -> None:
        async def requests() -> AsyncIterator[Message]:
            for value in self._values:
                yield from_json(self._method.request, value)

        async def write(value: object) -> None:
            body = msgspec.json.encode(value) + b"\n"
            await send({"type": "http.response.body", "body": body, "more_body": True})

        headers = [(b"content-type", b"application/json")]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        try:
            await run_stream(
                self._backend,
                self._method.call(requests()),
                lambda response: write({"result": to_json(response)}),
                needs_leader=self._needs_leader,
            )
        except liferaft.LiferaftError as error:
            status, text = problem_of(error)
            http = _HTTP_STATUSES[status]
            codes = {"grpc_code": status.value, "http_code": http.value, "http_status": http.phrase}
            await write({"error": codes | {"message": text}})
        await send({"type": "http.response.body"})
