"""The states of a client's connection, and all transitions between them.

Four small state machines receive the same events. Each answers one question:

- `Phase`: how far is the present connection, and may calls be sent over it?
- `SessionState`: what do servers know about the session, which outlives connections?
- `Prospect`: is it worth waiting for the next connection?
- `Duty`: does the stub still make its new calls here?

Each machine has a table of its transitions. An event that is not in the table leaves the state as
it is. `ConnectionStatus` holds the present states, and only its `advance` changes them.
`outgoing_connection` decides when an event has happened.
"""

import enum
from typing import Final

from liferaft.errors import LiferaftError, Unreachable
from liferaft.rpc.protocol.effects import Disconnect


class Event(enum.Enum):
    """A change in the life of a connection."""

    OPENED = enum.auto()
    """The driver has opened a connection."""
    ATTACHED = enum.auto()
    """The driver has a connection that needs no handshake: a server calls its client back."""
    WELCOMED = enum.auto()
    """The server has answered `Hello`."""
    SERVER_RESTARTED = enum.auto()
    """The answer to `Hello` shows that the server which had the session is gone."""
    ACCEPTED = enum.auto()
    """The server has answered `Bind` with `Bound`."""
    SERVER_STOPPING = enum.auto()
    """The server has announced that it is about to stop."""
    DISCONNECTING = enum.auto()
    """The driver is told to close the connection, and the next attempt may succeed."""
    REFUSED = enum.auto()
    """The driver is told to close the connection, and the next attempt would fail as well."""
    ENDED = enum.auto()
    """The connection is closed, or its remaining frames must be ignored."""
    SESSION_RENEWED = enum.auto()
    """The client has begun a new session."""
    ALTERNATIVE_FOUND = enum.auto()
    """The driver knows another server that may accept the client."""
    NO_ALTERNATIVE = enum.auto()
    """The driver knows no such server."""
    SUPERSEDED = enum.auto()
    """The stub makes its new calls over another connection."""


class Phase(enum.Enum):
    """How far the present connection is."""

    DOWN = enum.auto()
    HELLO = enum.auto()
    """The client has sent `Hello`, and waits for `Welcome`."""
    BINDING = enum.auto()
    """The client has sent `Bind`, and waits for `Bound`."""
    BOUND = enum.auto()
    LEAVING = enum.auto()
    """The server is about to stop. It answers its running calls; new calls go elsewhere."""

    def __init__(self, _value: int) -> None:
        # These are attributes, because a property of an enum, and looking up a member, are slow.
        self.is_bound: Final = self.name in {"BOUND", "LEAVING"}
        """Whether the handshake is complete, even if the server is about to stop."""
        self.takes_calls: Final = self.name == "BOUND"
        """Whether the server accepts new calls."""


_PHASE_AFTER: Final = {
    (Phase.DOWN, Event.OPENED): Phase.HELLO,
    (Phase.DOWN, Event.ATTACHED): Phase.BOUND,
    (Phase.HELLO, Event.WELCOMED): Phase.BINDING,
    (Phase.BINDING, Event.ACCEPTED): Phase.BOUND,
    (Phase.BOUND, Event.SERVER_STOPPING): Phase.LEAVING,
    **{(phase, Event.ENDED): Phase.DOWN for phase in Phase},
}


class SessionState(enum.Enum):
    """What servers know about the session."""

    UNUSED = enum.auto()
    """No server has seen the session's id."""
    OFFERED = enum.auto()
    """A handshake has named the id, so a server may have opened the session, or may still do so."""
    OPEN = enum.auto()
    """A server has confirmed the session. Later handshakes ask to resume it."""


_SESSION_AFTER: Final = {
    (SessionState.UNUSED, Event.OPENED): SessionState.OFFERED,
    (SessionState.OFFERED, Event.ACCEPTED): SessionState.OPEN,
    (SessionState.OPEN, Event.SERVER_RESTARTED): SessionState.OFFERED,
    **{(state, Event.SESSION_RENEWED): SessionState.UNUSED for state in SessionState},
}


class Prospect(enum.Enum):
    """Whether it is worth waiting for the next connection."""

    NORMAL = enum.auto()
    """Calls wait. All known servers would give the same answer, so a refusal is final."""
    ALTERNATIVES = enum.auto()
    """Calls wait. If this server refuses the client, the driver skips it and tries another."""
    HOPELESS = enum.auto()
    """A server has refused the client, for example for its token. New calls fail at once."""


_PROSPECT_AFTER: Final = {
    (Prospect.NORMAL, Event.REFUSED): Prospect.HOPELESS,
    (Prospect.NORMAL, Event.ALTERNATIVE_FOUND): Prospect.ALTERNATIVES,
    (Prospect.ALTERNATIVES, Event.NO_ALTERNATIVE): Prospect.NORMAL,
    (Prospect.HOPELESS, Event.ALTERNATIVE_FOUND): Prospect.ALTERNATIVES,
    # The driver keeps connecting, and a later attempt may get a different answer.
    (Prospect.HOPELESS, Event.ACCEPTED): Prospect.NORMAL,
    (Prospect.HOPELESS, Event.DISCONNECTING): Prospect.NORMAL,
}


class Duty(enum.Enum):
    """Whether the stub still makes its new calls here."""

    ACTIVE = enum.auto()
    DRAINING = enum.auto()
    """The client reconnects only to fetch the replies that a stopping server still owes it."""


_DUTY_AFTER: Final = {(Duty.ACTIVE, Event.SUPERSEDED): Duty.DRAINING}


class ConnectionStatus:
    """The present state of each machine, and the reason for the last failure."""

    def __init__(self) -> None:
        self.phase = Phase.DOWN
        self.session = SessionState.UNUSED
        self.prospect = Prospect.NORMAL
        self.duty = Duty.ACTIVE
        self.failure: LiferaftError = Unreachable("no connection was made yet")
        """Why there is no connection."""

    def advance(self, event: Event) -> None:
        """Move each machine to its state after the event."""
        self.phase = _PHASE_AFTER.get((self.phase, event), self.phase)
        self.session = _SESSION_AFTER.get((self.session, event), self.session)
        self.prospect = _PROSPECT_AFTER.get((self.prospect, event), self.prospect)
        self.duty = _DUTY_AFTER.get((self.duty, event), self.duty)
        if self.phase is Phase.BOUND and self.duty is Duty.DRAINING:
            # The only rule that links two machines: a reconnect does not undo the server's stop.
            self.phase = Phase.LEAVING

    def note_disconnect(self, effect: Disconnect) -> None:
        """Record why the driver is told to close the connection."""
        self.failure = effect.reason
        self.advance(Event.REFUSED if effect.is_permanent else Event.DISCONNECTING)
