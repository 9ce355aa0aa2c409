"""`LastCall`: decides whether a line or the main connection executes a call. It does no I/O.

A *line* is an additional connection of a stub, which carries one call at a time and numbers its
calls itself. If the reply is late or the line breaks, the client *hands over* the call: it sends a
copy on its main connection that names the line and the number. That copy is a *claim*. Either copy
can arrive first, or never, and only one of them may be executed.

The client uses a line again only when the previous call has its answer. So the server needs to
remember only the line's last call. `_TRANSITIONS` has all rules; any other event changes nothing.
"""

import enum
from typing import Final

from liferaft.rpc.wire.buffers import CallFrame


class State(enum.IntEnum):
    """The state of the line's call with the highest number."""

    RUNNING = enum.auto()
    """The line has begun it."""
    ANSWERED = enum.auto()
    """It has ended, and its reply is stored."""
    BARRED = enum.auto()
    """The line has not executed it and never will, so it belongs to the main connection."""
    GONE = enum.auto()
    """It may have been executed, but a claim has taken it, or its reply was dropped."""


class Event(enum.IntEnum):
    """The events of a line. A call or claim is *new* if its number is the highest so far."""

    NEW_CALL = enum.auto()
    NEW_CLAIM = enum.auto()
    CLAIM = enum.auto()
    FINISH = enum.auto()
    DROP = enum.auto()
    REFUSE = enum.auto()


class Action(enum.Enum):
    """The server's response to a call or a claim."""

    EXECUTE = enum.auto()
    JOIN = enum.auto()
    """Let the running call answer the claim."""
    REPLY = enum.auto()
    """Send the reply."""
    NONE = enum.auto()
    """Ignore a call, and tell the sender of a claim that the outcome is unknown."""


_TRANSITIONS: Final = {
    (State.GONE, Event.NEW_CALL): (State.RUNNING, Action.EXECUTE),
    (State.ANSWERED, Event.NEW_CALL): (State.RUNNING, Action.EXECUTE),
    (State.BARRED, Event.NEW_CALL): (State.RUNNING, Action.EXECUTE),
    (State.GONE, Event.NEW_CLAIM): (State.BARRED, Action.EXECUTE),
    (State.ANSWERED, Event.NEW_CLAIM): (State.BARRED, Action.EXECUTE),
    (State.BARRED, Event.NEW_CLAIM): (State.BARRED, Action.EXECUTE),
    (State.RUNNING, Event.CLAIM): (State.GONE, Action.JOIN),
    (State.ANSWERED, Event.CLAIM): (State.GONE, Action.REPLY),
    # The session passes on a repeated claim only if the server has refused the first one.
    (State.BARRED, Event.CLAIM): (State.BARRED, Action.EXECUTE),
    (State.RUNNING, Event.FINISH): (State.ANSWERED, Action.REPLY),
    (State.ANSWERED, Event.DROP): (State.GONE, Action.NONE),
    (State.GONE, Event.REFUSE): (State.BARRED, Action.NONE),
}

# Each call needs these, and in Python 3.11 looking up an enum member is as slow as a function call.
_NEW_CALL: Final = Event.NEW_CALL
_FINISH: Final = Event.FINISH
_EXECUTE: Final = Action.EXECUTE
_REPLY: Final = Action.REPLY
_NONE: Final = Action.NONE


class LastCall:
    """The last call of one line.

    Invariants: `number` only grows, and `reply` is empty unless the state is `ANSWERED`.
    """

    def __init__(self) -> None:
        self.number = 0
        self.state = State.GONE
        self.reply: CallFrame = b""
        self._is_closed = False

    def begin(self, number: int) -> bool:
        """Return whether to execute a call that has arrived on the line."""
        if number <= self.number or self._is_closed:
            return False
        return self._step(_NEW_CALL, number) is _EXECUTE

    def finish(self, reply: CallFrame) -> bool:
        """Store the reply of the running call, and return whether to send it on the line."""
        if self._step(_FINISH, self.number) is not _REPLY:
            return False
        self.reply = reply
        return True

    def claim(self, number: int) -> tuple[Action, CallFrame]:
        """Return what to do with a claim, and for `Action.REPLY` the reply."""
        if number < self.number:
            return Action.NONE, b""
        reply = self.reply
        return self._step(Event.NEW_CLAIM if number > self.number else Event.CLAIM, number), reply

    def refuse_joined(self, number: int) -> None:
        """Record that a call was refused after a claim had joined it, and so was not executed."""
        if number == self.number:
            self._step(Event.REFUSE, number)

    def drop_reply(self) -> None:
        """Free the memory of the stored reply."""
        self._step(Event.DROP, self.number)

    def close(self) -> None:
        """Begin no further call. Claims are still answered."""
        self._is_closed = True

    def _step(self, event: Event, number: int) -> Action:
        transition = _TRANSITIONS.get((self.state, event))
        if transition is None:
            return _NONE
        self.state, action = transition
        self.number = number
        self.reply = b""
        return action
