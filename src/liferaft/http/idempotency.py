"""`Idempotency-Key`: a cluster executes a repeated POST once, through any gateway with its path.

A cluster stores the reply to each command under the client's session and the number of the call. So
a request with a key becomes call 1 of a session whose id is a digest of the request. The gateway
stores nothing, and the rule holds as long as the cluster keeps the session.
"""

import hashlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final

import msgspec

from liferaft.errors import InvalidArgument
from liferaft.rpc.client.router import Router
from liferaft.rpc.runtime.interception import InterceptedConnection
from liferaft.rpc.runtime.stub import LazyStubCore, borrowing_stub, core_of, is_stub
from liferaft.rpc.wire.frames import SESSION_BYTES

KEY_HEADER: Final = "Idempotency-Key"
KEY_CHARACTERS_MIN: Final = 16
"""Two users who send the same key and arguments share one reply, so "1" is not a safe key."""
KEY_CHARACTERS_MAX: Final = 255

_NEEDS_CLUSTER: Final = (
    f"{KEY_HEADER} works only for the objects of a cluster. Nothing was executed: send the request"
    " without this header"
)


def request_digest(key: str, method: str, body: bytes) -> bytes:
    """Return the identity of a request; raises `InvalidArgument` for a wrong key."""
    if not KEY_CHARACTERS_MIN <= len(key) <= KEY_CHARACTERS_MAX:
        raise InvalidArgument(
            f"{KEY_HEADER} must have {KEY_CHARACTERS_MIN} to {KEY_CHARACTERS_MAX} characters, and"
            " no other client may choose the same key. Nothing was executed: send a random UUID"
        )
    # White space and the order of the members do not change a request.
    arguments = msgspec.json.decode(body or b"{}")
    request = msgspec.json.encode([key, method, arguments], order="sorted")
    return hashlib.blake2b(request).digest()[:SESSION_BYTES]


@asynccontextmanager
async def stub_for_key(stub: object, key: str, method: str, body: bytes) -> AsyncIterator[Any]:
    """Yield a stub like `stub` for exactly one call, which is that of this request.

    `body` is valid JSON. Raises `InvalidArgument` for a wrong key, or if `stub` is no stub of a
    cluster, and the errors of connecting.
    """
    session_id = request_digest(key, method, body)
    core = core_of(stub) if is_stub(stub) else None
    if isinstance(core, LazyStubCore):
        core.renew()
    router = None if core is None else core.connection
    if isinstance(router, InterceptedConnection):
        # An interceptor could retry, and would then send the command under a second number.
        router = router.inner
    if not isinstance(router, Router):
        raise InvalidArgument(_NEEDS_CLUSTER)
    shared = router.connections[0]
    connection = router.make(shared.addresses, session_id=session_id, is_balanced=False)
    connection.open()
    try:
        await connection.wait_bound()
        if not connection.is_durable:
            raise InvalidArgument(_NEEDS_CLUSTER)
        yield borrowing_stub(connection)
    finally:
        await connection.aclose()
