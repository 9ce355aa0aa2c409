"""The values that `ActorStore` exchanges with clients, workers and operators, and their limits.

An actor is named "Class/key". Arguments, results and states are bytes that the store never reads.
"""

from typing import Final, Literal

from msgspec import Struct

from liferaft.actors.status import FailingMail
from liferaft.recipes.quota import MIB, text_bytes

WORKER_ROLE: Final = "worker"

VALUE_BYTES_MAX: Final = MIB
"""The limit for a state with its timers, for arguments, for a reply, and for all messages of one
command."""
TIMERS_MAX: Final = 1000
"""The pending timers of one actor."""
MESSAGES_MAX: Final = 500
"""The messages and new timers of one command. The store adds them in one step."""
BATCH_ITEMS_MAX: Final = 256
BATCH_BYTES_MAX: Final = 2 * MIB
"""A turn, a `submit`, a `commit` and a page end at these limits, give or take one item."""

_MAIL_BYTES: Final = 900
"""The memory of a mail besides its texts, with a mailbox of its own."""

MailKind = Literal["call", "query", "message", "timer"]

AnswerKind = Literal[
    "result",  # The body is the encoded result.
    "raised",  # The body is a `Failure` frame.
    "not_yet",  # The query has raised `NotYet`.
    "done",  # The message is stored, or the awaited change has happened.
    "duplicate",
    # For the others, the body is the text of an error.
    "not_started",
    "timed_out",
    "unknown",
    "deleted",
    "overloaded",
    "quota",
    "limit",
    "state",
]


class Mail(Struct, frozen=True, gc=False, array_like=True):
    """A call, query, message or timer of an actor that has not finished.

    `id` rises with each mail that is added, repeated or given up; `call_id` never changes. `due` is
    the log time at which a timer or a repetition is due, or by which a call must begin, or 0.
    `ready_wall` is the time from which the mail can run. A caller waits as `client` and `number`.
    `unfit` has the fingerprints of the classes that could not decode the mail or its actor.
    """

    id: int
    actor: str
    kind: MailKind
    method: str
    arguments: bytes
    call_id: str
    ready_wall: float
    due: float = 0.0
    client: int = 0
    number: int = 0
    failures: int = 0
    crashes: int = 0
    unfit: tuple[str, ...] = ()
    error: str = ""
    traceback: str = ""

    @property
    def key(self) -> tuple[str, int]:
        """The key in the table of failed mails."""
        return self.actor, self.id


class MailRequest(Struct, frozen=True, gc=False, array_like=True):
    """A new mail of a client, which must begin within `seconds`.

    The kind "wait" is answered when the actor no longer has this `revision`. The kind "withdraw"
    removes the earlier request with this `number`, unless a worker has it.
    """

    number: int
    kind: Literal["call", "query", "message", "wait", "withdraw"]
    actor: str
    method: str = ""
    arguments: bytes = b""
    seconds: float | None = None
    revision: int = 0
    idempotency_key: str = ""


class MailAnswer(Struct, frozen=True, gc=False, array_like=True):
    """The answer to a `MailRequest`. A query's `revision` is that at the start of its turn."""

    number: int
    kind: AnswerKind
    body: bytes = b""
    revision: int = 0


class TurnMail(Struct, frozen=True, gc=False, array_like=True):
    """A mail as a worker gets it. `seconds` is the time until `Mail.due`."""

    call_id: str
    kind: MailKind
    method: str
    arguments: bytes
    seconds: float | None


class Turn(Struct, frozen=True, gc=False, array_like=True):
    """The right to run the next mails of an actor. `number` is the fencing token.

    A new actor has an empty `state`. `timers` are the pending ones, the earliest first. Unless
    `may_send`, the store is so full that a command which sends a message must fail.
    """

    number: int
    actor: str
    state: bytes
    version: int
    timers: tuple[TurnMail, ...]
    mails: tuple[TurnMail, ...]
    may_send: bool


class SentMail(Struct, frozen=True, gc=False, array_like=True):
    """A message that a command has sent, or a timer that it has set with a `delay`."""

    call_id: str
    actor: str
    method: str
    arguments: bytes
    delay: float = 0.0


class MailEffects(Struct, frozen=True, gc=False, array_like=True):
    """What a command has done besides changing attributes. `cancelled` has call ids of timers."""

    messages: tuple[SentMail, ...] = ()
    timers: tuple[SentMail, ...] = ()
    cancelled: tuple[str, ...] = ()
    is_deleted: bool = False


class MailReport(Struct, frozen=True, gc=False, array_like=True):
    """A worker's report on one mail of a turn. An empty `state` is unchanged. The outcomes are:

    - "done": the method has returned, or raised a declared exception.
    - "failed": it has raised another exception, and is undone.
    - "unfit": this worker cannot decode the mail or the state. The turn ends.
    - "late": the deadline has passed, and the method was not called.
    - "interrupted": the method was cancelled because its worker stops. The turn ends.
    - "stuck": the method has failed, but runs until its process has ended.
    - "returned": the worker has begun neither this mail nor the later ones. The turn ends.
    """  # noqa: D400 - a list follows

    turn: int
    call_id: str
    outcome: Literal["done", "failed", "unfit", "late", "interrupted", "stuck", "returned"]
    answer: AnswerKind = "result"
    body: bytes = b""
    state: bytes = b""
    effects: MailEffects | None = None
    error: str = ""
    traceback: str = ""


class StoredActor(Struct, frozen=True):
    """The encoded state of an actor, its timers, its number of mails, and its first failures."""

    state: bytes
    version: int
    timers: tuple[Mail, ...]
    mails: int
    failing: list[FailingMail]


def class_of(actor: str) -> str:
    """Return "Class" for "Class/key"."""
    return actor.partition("/")[0]


def key_of(actor: str) -> str:
    """Return "key" for "Class/key"."""
    return actor.partition("/")[2]


def subject_of(actor: str, method: str) -> str:
    """Return `Class['key'].method`, which names a mail in errors and logs."""
    name, _, key = actor.partition("/")
    return f"{name}[{key!r}].{method}"


def mail_bytes(mail: Mail) -> int:
    """Return the memory that a mail counts for the quota."""
    # After a snapshot, its mailbox and its place in the line have their own copies of the name.
    text = 3 * mail.actor + mail.method + mail.error + mail.traceback
    return _MAIL_BYTES + len(mail.arguments) + (len(text) if text.isascii() else text_bytes(text))
