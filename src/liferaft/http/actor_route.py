"""`ActorRoute`: one method of a class of actors, with the actor's key in the path.

The packages `actors` and `recipes` lie above this one, so a protocol states what is used of them.
"""

import functools
from collections.abc import Callable
from typing import Any, Final, Protocol, runtime_checkable

from liferaft.errors import ConfigurationError, InvalidArgument, LiferaftError, NotStarted
from liferaft.http.idempotency import KEY_HEADER, request_digest
from liferaft.http.route import Route
from liferaft.rpc.runtime.stub import core_of, is_stub, method_of_stub
from liferaft.rpc.runtime.threads import ThreadPool
from liferaft.rpc.runtime.typed_calls import acall
from liferaft.rpc.schema.interface import Interface, MethodSignature

PREFER_HEADER: Final = "Prefer"
RESPOND_ASYNC: Final = "respond-async"
"""With this preference (RFC 7240), a command becomes a message."""

_ANY_KEY: Final = "any"


@runtime_checkable
class ActorConnection(Protocol):
    """The connection of an actor's stub."""

    input_error: type[LiferaftError]
    limit_error: type[LiferaftError]

    @property
    def interface(self) -> Interface:
        """The methods that clients may call."""

    async def send(
        self, idempotency_key: str, method: Callable[..., object], /, *args: Any, **kwargs: Any
    ) -> bool:
        """Store a message; the idempotency key may be empty."""


def connection_of(actors: Any, key: str = _ANY_KEY) -> ActorConnection:
    """Return the connection of one actor. That makes no call."""
    stub = actors[key] if hasattr(actors, "__getitem__") else None
    connection: object = core_of(stub).connection if is_stub(stub) else None
    if not isinstance(connection, ActorConnection):
        raise ConfigurationError(f"{actors!r} is not a liferaft.Actors: pass Actors(Class)")
    return connection


class ActorRoute(Route):
    """A method of all actors of a `liferaft.Actors`."""

    def __init__(
        self, name: str, method: MethodSignature, actors: Any, *, threads: ThreadPool
    ) -> None:
        super().__init__(name, method, actors[_ANY_KEY], threads=threads)
        self.path = f"/{name}/{{key}}/{method.name}"
        self._actors = actors
        connection = connection_of(actors)
        self.statuses = (
            (connection.input_error, 422),
            (connection.limit_error, 507),
            (NotStarted, 503),  # Unlike after another timeout, the client may safely try again.
        )

    async def call_actor(
        self, key: str, arguments: tuple[Any, ...], idempotency_key: str | None
    ) -> Any:
        """Call the method of one actor, and return its result."""
        if idempotency_key is not None:
            raise InvalidArgument(
                f"the cluster does not keep the replies of actors, so {KEY_HEADER} needs the header"
                f" `{PREFER_HEADER}: {RESPOND_ASYNC}`. Nothing was executed"
            )
        return await self.method.prepare(functools.partial(acall, self._bound(key)), arguments)()

    async def send(
        self, key: str, arguments: tuple[Any, ...], idempotency_key: str | None, body: bytes
    ) -> None:
        """Store a message for one actor. Each actor has its own set of idempotency keys."""
        digest = (
            b"" if idempotency_key is None else request_digest(idempotency_key, self.path, body)
        )
        send = functools.partial(
            connection_of(self._actors, key).send, digest.hex(), self._bound(key)
        )
        await self.method.prepare(send, arguments)()

    def _bound(self, key: str) -> Callable[..., Any]:
        if "\N{REPLACEMENT CHARACTER}" in key:
            # The web server has replaced invalid bytes, so different keys would share an actor.
            raise InvalidArgument("the key of the actor is not valid UTF-8. Nothing was executed")
        return method_of_stub(self._actors[key], self.method.name)
