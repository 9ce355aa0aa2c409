"""The states of a call without a reply, and the error that ends it in each state.

An error must tell the truth about whether the call ran. So the state of a call is what the client
knows about its execution, and this module chooses the error from that state.

    UNSENT --- its frame is written ---> SENT, or REPEATABLE if it may run twice
    SENT --- the server reveals that it is a query, by letting it wait ---> REPEATABLE
    SENT, REPEATABLE --- the session expires, and did not execute it ---> UNSENT

The state is computed from the call (`state_of`), so it cannot disagree with the call's counters.
A reply ends a call in any state, and so does its deadline (`timeout_error`). `error_after` has the
transitions for each `Incident` of the connection, and `enter_new_session` those for a new session.
"""

import enum
from typing import Any, Final

from liferaft.errors import (
    ClusterReplaced,
    CommandTimedOut,
    ConnectionLost,
    DeadlineExceeded,
    InvalidArgument,
    LiferaftError,
    OutcomeUnknown,
    Overloaded,
    ProtocolError,
    Refused,
    Unreachable,
)
from liferaft.rpc.protocol.connection_states import ConnectionStatus
from liferaft.rpc.protocol.liveness import Liveness
from liferaft.rpc.protocol.session import PendingCall
from liferaft.rpc.wire.codec import error_by_name
from liferaft.rpc.wire.frames import Failure

CLUSTER_REPLACED_TEXT: Final = (
    "the cluster was restored or replaced. This call may have been executed before that, earlier"
    " writes may be missing, and locks are lost: read the state again. The stub can still be used"
)

_LIMIT_SOURCE: Final = (
    "The limit comes from liferaft.deadline, or else from the client's timeout= (--timeout)"
)

_QUEUED: Final = (
    ". It waited behind another call, which the server's log names. The object executes one call at"
    " a time, except where a method or its class has @liferaft.concurrent"
)


class CallState(enum.Enum):
    """What the client knows about the execution of a call."""

    UNSENT = enum.auto()
    """No server can have executed the call."""
    SENT = enum.auto()
    """The call may have run. Only its own session may get it again, which recognizes the copy."""
    REPEATABLE = enum.auto()
    """The call may have run, but any server may execute it again."""


class Incident(enum.Enum):
    """A change of the connection that ends some of its calls."""

    SERVER_RESTARTED = enum.auto()
    """The server that answers does not know the calls that were sent."""
    CLUSTER_REPLACED = enum.auto()
    """The cluster has another identity than before."""
    REFERENCES_LOST = enum.auto()
    """The server has forgotten all references."""
    REFUSED = enum.auto()
    """The server refuses the client, but may accept it again, as after an upgrade."""
    ACCESS_LOST = enum.auto()
    """The server refuses the credentials, or no longer has the object. No reply can come."""
    BALANCED_SERVER_UNAVAILABLE = enum.auto()
    """One of a stub's several servers takes no new calls, but may still answer the sent ones."""
    BALANCED_SERVER_GONE = enum.auto()
    """One of a stub's several servers is probably gone."""
    SERVER_STOPPED = enum.auto()
    """The server has stopped, and the client gives up this connection."""


class Reassignable(OutcomeUnknown):
    """The server may have executed the call, and another server may execute it again. Internal."""


class SessionGone(Refused):
    """The server is alive, but the client must reconnect to begin a new session."""


def state_of(call: PendingCall[Any]) -> CallState:
    """Return the present state of a call."""
    if not call.sent_count:
        return CallState.UNSENT
    return CallState.REPEATABLE if call.may_run_twice else CallState.SENT


def error_after(
    incident: Incident, call: PendingCall[Any], failure: LiferaftError
) -> LiferaftError | None:
    """Return the error with which an incident ends a call, or None if the call continues.

    `failure` is the reason for which the connection has ended.
    """
    name = call.method.name
    match incident, state_of(call):
        case Incident.SERVER_RESTARTED, CallState.SENT:
            text = "the server restarted, or is gone and another one answers"
            return OutcomeUnknown(f"{text}; {name} may have been executed")

        case Incident.CLUSTER_REPLACED, _:
            return ClusterReplaced(CLUSTER_REPLACED_TEXT)

        case Incident.REFERENCES_LOST, CallState.UNSENT if call.uses_peer_reference:
            return Unreachable(f"{name}: the server changed and has forgotten the references")
        case Incident.REFERENCES_LOST, CallState.SENT if call.exported:
            # The server may have received and dropped the references in the arguments, or may still
            # need them, and its reply would not tell which.
            return OutcomeUnknown(f"{name} may have been executed, and its references have expired")

        case Incident.REFUSED, CallState.UNSENT:
            return unsent_error(failure)

        # The sent calls end too, because a stream or a watch would otherwise wait forever.
        case Incident.ACCESS_LOST, CallState.UNSENT:
            return unsent_error(failure)
        case Incident.ACCESS_LOST, CallState.REPEATABLE if _is_query(call):
            return unsent_error(failure)
        case Incident.ACCESS_LOST, _:
            return OutcomeUnknown(f"{name} may have been executed, and then {failure}")

        # `Router` sends the calls with these errors to another server.
        case Incident.BALANCED_SERVER_UNAVAILABLE | Incident.BALANCED_SERVER_GONE, CallState.UNSENT:
            return Unreachable(f"{name}: {failure}")
        case Incident.BALANCED_SERVER_GONE, CallState.REPEATABLE:
            return Reassignable(f"{name}: {failure}")

        case Incident.SERVER_STOPPED, CallState.UNSENT:
            return Unreachable(f"{name}: {failure}")
        case Incident.SERVER_STOPPED, CallState.SENT:
            return OutcomeUnknown(f"the server stopped; {name} may have been executed")
    return None


def enter_new_session(call: PendingCall[Any], *, certain_after: float) -> CallState:
    """Return the state of a call after its session has expired. A `SENT` call cannot continue.

    A call that was made after the time `certain_after` is known not to have been executed, so it
    becomes `UNSENT`. Streams and references belong to the old session, so a call that uses them
    keeps its state.
    """
    if call.made_at > certain_after and call.streams is None and not call.has_references:
        call.sent_count = 0
        call.deferred_copies = frozenset()
    return state_of(call)


def timeout_error(
    call: PendingCall[Any], status: ConnectionStatus, liveness: Liveness
) -> LiferaftError:
    """Return the error for a call whose time is up."""
    name = call.method.name
    is_sent = state_of(call) is not CallState.UNSENT
    if is_sent and call.streams is not None and not status.phase.is_bound:
        return ConnectionLost(f"{name}: {status.failure}")
    if not is_sent or call.was_always_deferred:
        return unsent_error(status.failure)

    seconds = round(call.end(liveness) - call.made_at, 3)
    if call.has_waited:
        text = f"{name}: the query waited, but had no answer within {seconds:g} s"
    else:
        text = f"{name}: no answer within {seconds:g} s; it may have been executed"
        if call.is_queued:
            text += _QUEUED
    text += f". {_LIMIT_SOURCE}"
    if not status.phase.is_bound:
        text += f". Cause: {status.failure}"
    return DeadlineExceeded(text) if _is_query(call) else CommandTimedOut(text)


def _is_query(call: PendingCall[Any]) -> bool:
    # Only a query waits, even if this client's interface does not mark it as one.
    return call.method.is_query or call.has_waited


def error_of_moved(call: PendingCall[Any], frame: Failure) -> OutcomeUnknown | None:
    """Return the error that replaces a refusal, if an earlier server may have executed the call."""
    if not call.has_moved or _is_query(call) or frame.kind != "liferaft":
        return None
    if not isinstance(error_by_name(frame.type_name, ""), Refused | InvalidArgument):
        return None
    text = f"{call.method.name} may have been executed, and its repetition was refused"
    return OutcomeUnknown(f"{text}: {frame.message}")


def overload_error(call: PendingCall[Any], retry_after: float) -> LiferaftError:
    """Return the error for a command of which the leader has deferred every copy."""
    text = (
        f"{call.method.name} was not executed: the leader's queue was too long or too slow for"
        " its deadline. Make fewer calls, or use a longer timeout"
    )
    return copy_error(Overloaded(text, retry_after))


def misfit_error(call: PendingCall[Any], error: InvalidArgument) -> LiferaftError:
    """Return the error for a call that does not fit the present server's signature or limit."""
    if state_of(call) is CallState.UNSENT or call.has_waited:
        return error
    text = f"{call.method.name} may have been executed, and cannot be sent again: {error}"
    return OutcomeUnknown(text)


def unsent_error(failure: LiferaftError) -> LiferaftError:
    """Return the error for a call that was never sent. It implies that nothing was executed.

    A connection that ended, for whatever reason, gives `Unreachable`. So code that waits through
    outages needs no other case, and a call raises `ProtocolError` only for its own result.
    """
    if type(failure) in (ConnectionLost, ProtocolError, SessionGone):
        failure = Unreachable(str(failure))
    return copy_error(failure)


def copy_error(error: LiferaftError) -> LiferaftError:
    """Return a copy of the error, because raising one instance twice mixes both tracebacks."""
    copied = type(error)(str(error))
    copied.__dict__.update(error.__dict__)
    copied.is_call_error = True
    return copied
