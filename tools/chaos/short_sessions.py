"""Lets client sessions expire after seconds instead of an hour, which no setting allows."""

from typing import Final

import liferaft
from liferaft.replicated import sessions
from liferaft.rpc.protocol import outgoing_connection

IDLE_MAX: Final = 3.0
"""Seconds of log time after which the next new session removes an idle one."""

CLIENT_LIMIT: Final = (outgoing_connection, "CERTAIN_WITHIN", 0.8 * IDLE_MAX)
"""The arguments of `setattr` for a client, which would otherwise repeat a command that has run."""

OBJECT: Final = "ShortSessions=tools.chaos.short_sessions:ShortSessions"


class ShortSessions:
    """A node that hosts this object has the short limit."""

    def __init__(self) -> None:
        vars(sessions)["SESSION_IDLE_MAX"] = IDLE_MAX

    @liferaft.query
    def idle_max(self) -> float:
        """Return the limit of this node."""
        return sessions.SESSION_IDLE_MAX
