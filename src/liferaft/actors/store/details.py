"""Removes the traceback and the causes from an answer, for a client that may not read them.

A worker does not know the roles of a caller, so the node does this when it sends the answer.
"""

import msgspec
from msgspec.structs import replace

from liferaft.actors.mail import Raised, Response
from liferaft.rpc.wire.exceptions import without_details
from liferaft.rpc.wire.frames import Failure
from liferaft.serialization.messagepack import encode


def without_traceback(response: Response) -> Response:
    """Return a response whose exception, if it has one, lacks its traceback and its causes."""
    if not isinstance(response.answer, Raised):
        return response
    try:
        plain, _ = without_details(msgspec.msgpack.decode(response.answer.body, type=Failure))
    except (ValueError, RecursionError):
        # The client reports an invalid body for this call. An error here would fail all its calls.
        return response
    return replace(response, answer=Raised(encode(plain)))
