"""`OriginGuard`: keeps web pages of other sites from using a server on this machine or network.

A browser sends requests to any address that a page names, including 127.0.0.1. Two checks stop
that:

- A request that a page of another site causes has that site in `Origin`.
- A site can also point its own name at 127.0.0.1 (DNS rebinding). Its requests then look like those
  of the server's own pages, but have that name in `Host`. An IP address there is always safe.

All of liferaft's ASGI apps are behind this guard, so it also refuses a path with a line end.
Starlette would route "/metrics%0A" like "/metrics", past a proxy that forbids that path.
"""

import ipaddress
from collections.abc import Collection
from urllib.parse import urlsplit

from starlette.datastructures import Headers
from starlette.types import ASGIApp, Receive, Scope, Send

from liferaft.errors import ConfigurationError
from liferaft.http.problems import problem, response_of


class OriginGuard:
    """ASGI middleware that answers 403 to requests with a foreign `Host` or `Origin`.

    IP addresses and localhost are always allowed as `Host`; `allow_host` adds names, and `"*"`
    allows all. `allow_origin` lists other sites whose pages may send requests, such as
    "https://shop.example", and `"*"` allows all.
    """

    def __init__(
        self, app: ASGIApp, allow_host: Collection[str] = (), allow_origin: Collection[str] = ()
    ) -> None:
        if isinstance(allow_host, str) or isinstance(allow_origin, str):
            raise ConfigurationError("allow_host and allow_origin must be lists, not strings")
        self._app = app
        self._hosts = {"localhost", *(each.lower() for each in allow_host)}
        self._origins = set(allow_origin)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass the request on, or refuse it."""
        if scope["type"] != "lifespan" and (reason := self._refusal(Headers(scope=scope))):
            await response_of(problem(403, reason))(scope, receive, send)
        elif scope.get("path", "").endswith("\n"):
            refusal = problem(404, "the path has a line end, and nothing was executed: remove it")
            await response_of(refusal)(scope, receive, send)
        else:
            await self._app(scope, receive, send)

    def _refusal(self, headers: Headers) -> str:
        # Only clients other than browsers leave `Host` out.
        host, origin = headers.get("host", "localhost").lower(), headers.get("origin")
        if not self._is_allowed(host):
            return (
                f"the host {host!a} is not allowed, and nothing was executed: use an IP address or"
                " localhost, or allow the name (allow_host=, --allow-host)"
            )
        own = (None, f"http://{host}", f"https://{host}")
        if origin not in own and not self._origins & {origin, "*"}:
            return f"pages of {origin!a} may not use this server, and nothing was executed"
        return ""

    def _is_allowed(self, host: str) -> bool:
        try:
            name = urlsplit(f"//{host}").hostname or ""
            if not self._hosts & {name, "*"}:
                ipaddress.ip_address(name)
        except ValueError:
            return False
        return True
