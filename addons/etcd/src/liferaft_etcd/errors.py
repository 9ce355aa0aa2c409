"""The errors of etcd's API. Clients compare the texts that begin with "etcdserver:" exactly."""

import logging
from enum import IntEnum
from typing import Final, TypeAlias

from liferaft.errors import (
    BadInput,
    InvalidArgument,
    LiferaftError,
    LimitReached,
    NoLeader,
    Overloaded,
    QuotaExceeded,
    Unreachable,
)
from liferaft.recipes.errors import Compacted, FutureRevision, NoSuchKey, NoSuchLease
from liferaft.rpc.client.retry_policy import RetryPolicy

log: Final = logging.getLogger("liferaft.etcd")


class Status(IntEnum):
    """The status codes of gRPC that the API uses."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    NOT_FOUND = 5
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14


Problem: TypeAlias = tuple[Status, str]

EMPTY_KEY: Final = Status.INVALID_ARGUMENT, "etcdserver: key is not provided"
KEY_NOT_FOUND: Final = Status.INVALID_ARGUMENT, "etcdserver: key not found"
VALUE_PROVIDED: Final = Status.INVALID_ARGUMENT, "etcdserver: value is provided"
LEASE_PROVIDED: Final = Status.INVALID_ARGUMENT, "etcdserver: lease is provided"
TOO_MANY_OPERATIONS: Final = (
    Status.INVALID_ARGUMENT,
    "etcdserver: too many operations in txn request",
)
DUPLICATE_KEY: Final = Status.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request"
INVALID_SORT: Final = Status.INVALID_ARGUMENT, "etcdserver: invalid sort option"
TOO_LARGE: Final = Status.INVALID_ARGUMENT, "etcdserver: request is too large"
COMPACTED: Final = Status.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"
FUTURE_REVISION: Final = (
    Status.OUT_OF_RANGE,
    "etcdserver: mvcc: required revision is a future revision",
)
NO_SPACE: Final = Status.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"
TOO_MANY_REQUESTS: Final = Status.RESOURCE_EXHAUSTED, "etcdserver: too many requests"
LEASE_NOT_FOUND: Final = Status.NOT_FOUND, "etcdserver: requested lease not found"
LEASE_EXISTS: Final = Status.FAILED_PRECONDITION, "etcdserver: lease already exists"
TTL_TOO_LARGE: Final = Status.OUT_OF_RANGE, "etcdserver: too large lease TTL"
NO_AUTHENTICATION: Final = Status.FAILED_PRECONDITION, "etcdserver: authentication is not enabled"
NO_LEADER: Final = Status.UNAVAILABLE, "etcdserver: no leader"
TIMED_OUT: Final = Status.UNAVAILABLE, "etcdserver: request timed out"
STOPPING: Final = Status.UNAVAILABLE, "etcdserver: server stopped"
SESSION_EXPIRED: Final = Status.UNKNOWN, "mutex: session is expired"
NOT_ELECTED: Final = Status.UNKNOWN, "election: not leader"
NONE_ELECTED: Final = Status.UNKNOWN, "election: no leader"
NO_LEADER_KEY: Final = Status.UNKNOWN, '"leader" field must be provided'
UNREAD: Final = (
    Status.RESOURCE_EXHAUSTED,
    "liferaft: the request was executed, but too many responses of this connection are unread",
)
RANGE_TOO_LARGE: Final = (
    Status.INVALID_ARGUMENT,
    (
        "liferaft: one request can delete up to 1,000 keys and 16 MiB, or 4 MiB with prev_kv."
        " Nothing was deleted. Delete smaller ranges, or run `liferaft kv delete --prefix PREFIX`,"
        " which deletes in several steps"
    ),
)
RESULT_LOST: Final = (
    Status.UNAVAILABLE,
    "liferaft: the transaction was executed, but its ranges are too large: read them separately",
)

RETRIES: Final = RetryPolicy()

OUTAGE: Final = RETRIES.errors
"""The exceptions of a stub after which the same call may succeed later."""

# The first matching row applies. An empty text means the message of the exception.
_TRANSLATIONS: Final[dict[type[Exception] | tuple[type[Exception], ...], Problem]] = {
    Compacted: COMPACTED,
    FutureRevision: FUTURE_REVISION,
    NoSuchLease: LEASE_NOT_FOUND,
    NoSuchKey: KEY_NOT_FOUND,
    (BadInput, InvalidArgument): (Status.INVALID_ARGUMENT, ""),
    QuotaExceeded: NO_SPACE,
    LimitReached: (Status.RESOURCE_EXHAUSTED, ""),
    Overloaded: TOO_MANY_REQUESTS,
    (NoLeader, Unreachable): NO_LEADER,
    OUTAGE: TIMED_OUT,  # The request may have been executed.
    LiferaftError: (Status.UNAVAILABLE, ""),
}


class EtcdError(LiferaftError):
    """A request has failed with a status code of gRPC."""

    def __init__(self, status: Status, text: str) -> None:
        super().__init__(text)
        self.status: Final = status


def invalid(reason: str) -> EtcdError:
    """Return the error for a malformed request."""
    return EtcdError(Status.INVALID_ARGUMENT, f"liferaft: {reason}. Nothing was changed")


def too_many_calls(limit: int, *, are_streams: bool) -> Problem:
    """Return the error for a call beyond the limit of its connection."""
    if not are_streams:
        return TOO_MANY_REQUESTS
    text = f"liferaft: a connection can have {limit:,} streams; close some, or use another one"
    return Status.RESOURCE_EXHAUSTED, text


def problem_of(error: BaseException) -> Problem:
    """Return the status code and the text that the client gets for an exception."""
    if isinstance(error, EtcdError):
        return error.status, str(error)
    if not isinstance(error, LiferaftError):
        log.error("a request to the etcd API has failed", exc_info=error)
        return Status.INTERNAL, "liferaft: the request may have been executed; see the node's log"
    status, text = next(each for kind, each in _TRANSLATIONS.items() if isinstance(error, kind))
    return status, text or f"liferaft: {error}"
