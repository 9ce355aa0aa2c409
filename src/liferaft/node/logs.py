"""Log lines about the steps of an election, and about refused connections.

They go through the node's `EventLog`, which limits the rate of each topic.
"""

import logging
import ssl
from collections.abc import Sequence
from typing import Final

from typing_extensions import override

from liferaft.cluster.status.events import EventLog
from liferaft.raft.effects import Effect, RoleChanged, Send
from liferaft.raft.events import Event, Received
from liferaft.raft.messages import RequestVoteReply
from liferaft.raft.types import NodeId


class ElectionLog:
    """Logs a node's election timeout, its candidacy, and the votes that it gives and gets."""

    def __init__(self, event_log: EventLog) -> None:
        self._line = event_log.line
        self._leader: NodeId | None = None
        # A node without a majority times out again and again. Only the first time is logged.
        self._has_timed_out = False

    def turn_ended(self, events: Sequence[Event], effects: Sequence[Effect]) -> None:
        """Log the steps of an election that a turn contains."""
        for event in events:
            if type(event) is Received and type(vote := event.message) is RequestVoteReply:
                self._vote(vote, "%s voted for this node", "%s refused its vote", vote.source)
        for effect in effects:
            if type(effect) is RoleChanged:
                self._role_changed(effect)
            elif type(effect) is Send and type(vote := effect.message) is RequestVoteReply:
                self._vote(vote, "voted for %s", "refused to vote for %s", vote.target)

    def _vote(self, vote: RequestVoteReply, granted: str, refused: str, other: NodeId) -> None:
        if not vote.is_prevote:
            text = granted if vote.is_granted else refused
            self._line("vote", logging.INFO, f"{text} in term %d", _shown(other), vote.term)

    def _role_changed(self, change: RoleChanged) -> None:
        if change.leader is not None:
            self._leader = None if change.role == "leader" else change.leader
            self._has_timed_out = False
        elif change.role == "candidate":
            self._line("candidacy", logging.INFO, "is a candidate in term %d", change.term)
        elif change.role == "pre-candidate" and not self._has_timed_out:
            self._has_timed_out = True
            self._line(
                "timeout",
                logging.INFO,
                "election timeout: no message from %s; asks for pre-votes for term %d",
                f"the leader {self._leader}" if self._leader else "a leader",
                change.term + 1,
            )


_TLS_REASONS: Final = {
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "the client has no certificate",
    "WRONG_VERSION_NUMBER": "the client does not use TLS",
    "RECORD_LAYER_FAILURE": "the client does not use TLS",
    "HTTP_REQUEST": "the client speaks HTTP, which this port does not serve",
    "TLSV1_ALERT_UNKNOWN_CA": "the client does not trust the certificate of this node",
    "SSLV3_ALERT_BAD_CERTIFICATE": "the client does not accept the certificate of this node",
}


class RefusalLog:
    """Logs and counts the connections that a node refuses because of their token or of TLS."""

    def __init__(self, event_log: EventLog) -> None:
        self.count = 0
        self._line = event_log.line

    def refused(self, peer: str, reason: str) -> None:
        """Log a refusal. Each reason has its own rate limit, so that none hides another."""
        self.count += 1
        self._line(f"refusal: {reason}", logging.WARNING, "refused %s: %s", peer, reason)

    def watch_handshakes(self, context: ssl.SSLContext) -> None:
        """Log the failed handshakes of a server's TLS context.

        Neither asyncio nor uvloop reports them. The address of the client is unknown at this level.
        """
        refused = self.refused

        class LoggingObject(ssl.SSLObject):
            @override
            def do_handshake(self) -> None:
                try:
                    super().do_handshake()
                except (ssl.SSLWantReadError, ssl.SSLWantWriteError, ssl.SSLEOFError):
                    raise  # The handshake continues, or the client has only tested the port.
                except ssl.SSLError as error:
                    refused("a TLS connection", _tls_reason(error))
                    raise

        context.sslobject_class = LoggingObject


def _tls_reason(error: ssl.SSLError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the client's certificate is not valid: {error.verify_message}"
    reason = error.reason or "the handshake failed"
    return _TLS_REASONS.get(reason, reason.lower().replace("_", " "))


def _shown(name: str) -> str:
    """Return a name from another process in a form that is safe in a log line."""
    return ascii(name[:80])[1:-1]
