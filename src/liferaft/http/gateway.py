"""`Gateway`: an ASGI 3 app that calls objects.

The gateway can be mounted in Starlette or FastAPI, or run by a server such as uvicorn. The gateway
does not authenticate clients; use a reverse proxy or middleware for that.
"""

import asyncio
import contextlib
import logging
import math
from collections.abc import AsyncIterator, Awaitable, Callable, MutableMapping
from typing import Any, Final

import msgspec
from typing_extensions import TypeForm

from liferaft.errors import ConfigurationError, InterfaceError, InvalidArgument
from liferaft.http.openapi import LINES, TIMEOUT_HEADER, describe
from liferaft.http.problems import CONTENT_TYPE, Problem, problem, problem_of, retry_after
from liferaft.http.route import Route
from liferaft.rpc.context.deadline import deadline
from liferaft.rpc.runtime.threads import ThreadPool
from liferaft.rpc.schema.interface import Interface, MethodSignature
from liferaft.rpc.wire.arrays import contains_array_type
from liferaft.rpc.wire.exceptions import make_printable

logger = logging.getLogger("liferaft.http")
logger.addFilter(make_printable)

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]

BODY_BYTES_MAX: Final = 1024 * 1024
TIMEOUT: Final = 30.0
TIMEOUT_MIN: Final = 1e-3
TIMEOUT_MAX: Final = 1e6
GRACE: Final = 0.25
"""Seconds that the gateway waits beyond a call's deadline before it reports a timeout. This gives a
stub time to raise its own, more specific error."""
DOCUMENT_PATH: Final = "/openapi.json"


class _ErrorResponse(Exception):
    """Ends a request with an error response; caught inside this module."""

    def __init__(self, details: Problem, headers: dict[str, str] | None = None) -> None:
        super().__init__(details)
        self.details = details
        self.headers = headers or {}


class Gateway:
    """An ASGI app with a route for each method of its objects.

    `timeout` limits each call in seconds, unless the request has a `Liferaft-Timeout` header.
    `body_bytes_max` limits the request body. `threads` is the number of threads for methods that
    are not `async def`.
    """

    def __init__(
        self,
        *,
        title: str = "liferaft",
        version: str = "1",
        timeout: float = TIMEOUT,
        body_bytes_max: int = BODY_BYTES_MAX,
        threads: int = 8,
    ) -> None:
        if threads < 1:
            raise ConfigurationError(f"threads is {threads}: it must be at least 1")
        self._title = title
        self._version = version
        self._timeout = timeout
        self._body_bytes_max = body_bytes_max
        self._threads = ThreadPool(threads, "liferaft-http")
        self._routes: dict[str, Route] = {}

    def host(
        self, implementation: object, interface: TypeForm[object], *, name: str | None = None
    ) -> None:
        """Serve an object over HTTP under `name`. The object may be local or a stub.

        Some methods get no route: those with references or arrays, and those that take a stream
        together with other parameters. Raises `InterfaceError` if no method remains, and
        `ConfigurationError` if the name is in use.
        """
        reflected = Interface.of(interface)
        reflected.check_implementation(implementation)
        name = name or reflected.name
        if any(route.object_name == name for route in self._routes.values()):
            raise ConfigurationError(f"this gateway already has an object named {name!r}")
        offered = [
            method
            for method in reflected.methods.values()
            if not (method.has_references or _has_arrays(method))
            and (not method.argument_items or len(method.signature.parameters) == 1)
        ]
        if not offered:
            raise InterfaceError(f"{reflected.name} has no method that can be called over HTTP")
        for method in offered:
            route = Route(name, method, implementation, threads=self._threads)
            self._routes[route.path] = route

    def openapi(self, root_path: str = "") -> dict[str, Any]:
        """Return the OpenAPI 3.1 document of all routes."""
        return describe(
            list(self._routes.values()),
            title=self._title,
            version=self._version,
            root_path=root_path,
        )

    def close(self) -> None:
        """Wait for running methods and end the threads.

        The gateway also calls `close` when the ASGI server shuts down.
        """
        self._threads.close()
        self._threads.join()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one ASGI connection."""
        if scope["type"] == "lifespan":
            await self._handle_lifespan(receive, send)
        elif scope["type"] == "http":
            await self._handle_request(scope, receive, send)
        elif scope["type"] == "websocket":
            await send({"type": "websocket.close", "code": 1000})

    async def _handle_lifespan(self, receive: Receive, send: Send) -> None:
        while True:
            message = await receive()
            if message["type"] == "lifespan.startup":
                await send({"type": "lifespan.startup.complete"})
            elif message["type"] == "lifespan.shutdown":
                await asyncio.to_thread(self.close)
                await send({"type": "lifespan.shutdown.complete"})
                return

    async def _handle_request(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            route = self._route(scope)
            if route is None:
                document = msgspec.json.encode(self.openapi(scope.get("root_path", "")))
                await _send(send, 200, "application/json", document)
                return
            await self._call(route, scope, receive, send)
        except _ErrorResponse as response:
            body = msgspec.json.encode(response.details)
            await _send(send, response.details.status, CONTENT_TYPE, body, response.headers)

    def _route(self, scope: Scope) -> Route | None:
        """Return the route of a method, or None for the OpenAPI document."""
        root_path: str = scope.get("root_path", "")
        path: str = scope["path"]
        if root_path and path.startswith(root_path):
            path = path[len(root_path) :]
        route = self._routes.get(path)
        allowed = "GET" if path == DOCUMENT_PATH else "POST"
        if route is None and path != DOCUMENT_PATH:
            raise _ErrorResponse(
                problem(404, f"no method has the path {path}: see {DOCUMENT_PATH}")
            )
        if scope["method"] != allowed:
            raise _ErrorResponse(problem(405, f"use {allowed} for this path"), {"Allow": allowed})
        return route

    async def _call(self, route: Route, scope: Scope, receive: Receive, send: Send) -> None:
        headers = {name.lower(): value for name, value in scope["headers"]}
        seconds = self._timeout_of(headers)
        body = await self._body(headers, receive)
        _check_content_type(route, headers, body)
        try:
            arguments = route.decode(body)
        except InvalidArgument as error:
            raise _ErrorResponse(problem(422, str(error))) from error
        work = asyncio.ensure_future(self._execute(route, arguments, seconds, send))
        disconnect = asyncio.ensure_future(_wait_for_disconnect(receive))
        try:
            await asyncio.wait((work, disconnect), return_when=asyncio.FIRST_COMPLETED)
            if work.done():
                await work
        finally:
            for task in (work, disconnect):
                task.cancel()
            await asyncio.gather(work, disconnect, return_exceptions=True)

    async def _execute(
        self, route: Route, arguments: tuple[Any, ...], seconds: float, send: Send
    ) -> None:
        try:
            with deadline(seconds):
                async with asyncio.timeout(seconds + GRACE):
                    result = await route.call(arguments)
                    first = await anext(result, _END) if route.is_streaming else _END
            body = b"" if route.is_streaming else route.encode(result)
        except BaseException as error:
            if (task := asyncio.current_task()) is None or task.cancelling():
                raise  # the client has disconnected; the method has not failed
            raise _error_response(_as_exception(error), route) from error
        if route.is_streaming:
            await _send_lines(send, first, result, route)
        else:
            await _send(send, 200, "application/json", body)

    def _timeout_of(self, headers: dict[bytes, bytes]) -> float:
        text = headers.get(TIMEOUT_HEADER.lower().encode())
        if text is None:
            return self._timeout
        try:
            seconds = float(text)
        except ValueError:
            seconds = math.nan
        if not TIMEOUT_MIN <= seconds <= TIMEOUT_MAX:
            detail = (
                f"{TIMEOUT_HEADER} must be a number of seconds"
                f" from {TIMEOUT_MIN:g} to {TIMEOUT_MAX:g}"
            )
            raise _ErrorResponse(problem(400, detail))
        return seconds

    async def _body(self, headers: dict[bytes, bytes], receive: Receive) -> bytes:
        length = headers.get(b"content-length", b"0")
        too_large = problem(413, f"the limit for the request body is {self._body_bytes_max} bytes")
        if length.isdigit() and int(length) > self._body_bytes_max:
            raise _ErrorResponse(too_large)
        body = bytearray()
        while True:
            message = await receive()
            if message["type"] == "http.disconnect":
                raise _ErrorResponse(problem(400, "the client disconnected"))
            body += message.get("body", b"")
            if len(body) > self._body_bytes_max:
                raise _ErrorResponse(too_large)
            if not message.get("more_body", False):
                return bytes(body)


_END: Final = object()


def _has_arrays(method: MethodSignature) -> bool:
    """Return whether the method uses numpy arrays, which JSON cannot represent."""
    hints = [parameter.annotation for parameter in method.signature.parameters.values()]
    return any(map(contains_array_type, (*hints, method.signature.return_annotation)))


def _check_content_type(route: Route, headers: dict[bytes, bytes], body: bytes) -> None:
    wanted = LINES if route.takes_lines else "application/json"
    given = headers.get(b"content-type", b"").partition(b";")[0].strip().lower()
    if body and given != wanted.encode():
        raise _ErrorResponse(problem(415, f"use the content type {wanted}"))


def _as_exception(error: BaseException) -> Exception:
    """Convert errors such as `SystemExit` to `RuntimeError`, so that the ASGI server survives."""
    if isinstance(error, Exception):
        return error
    replacement = RuntimeError(f"the method raised {error!r}")
    replacement.__cause__ = error
    return replacement


def _error_response(error: Exception, route: Route) -> _ErrorResponse:
    details = problem_of(error, route.method)
    if details.status == 500:
        logger.error("%s raised", route.path, exc_info=error)
    seconds = retry_after(error)
    return _ErrorResponse(details, {} if seconds is None else {"Retry-After": str(seconds)})


async def _wait_for_disconnect(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass


async def _send(
    send: Send, status: int, content_type: str, body: bytes, headers: dict[str, str] | None = None
) -> None:
    pairs = {"Content-Type": content_type, "Content-Length": str(len(body)), **(headers or {})}
    listed = [(name.lower().encode(), value.encode()) for name, value in pairs.items()]
    await send({"type": "http.response.start", "status": status, "headers": listed})
    await send({"type": "http.response.body", "body": body})


async def _send_lines(send: Send, first: Any, items: AsyncIterator[Any], route: Route) -> None:
    """Send a stream line by line.

    If the stream fails, the connection is closed in the middle of the body, because the status has
    already been sent.
    """
    headers = [(b"content-type", LINES.encode())]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    try:
        item = first
        while item is not _END:
            line = route.encode(item) + b"\n"
            await send({"type": "http.response.body", "body": line, "more_body": True})
            item = await anext(items, _END)
        await send({"type": "http.response.body", "body": b""})
    except (asyncio.CancelledError, GeneratorExit):
        raise
    except BaseException as error:
        logger.exception("%s failed while it sent a stream", route.path)
        raise _as_exception(error) from error.__cause__
    finally:
        close = getattr(items, "aclose", None)
        if close is not None:
            with contextlib.suppress(RuntimeError):
                await close()
