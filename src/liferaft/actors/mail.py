"""The values that `ActorStore` exchanges with clients, workers and operators, and their limits.

    client  --Request---->  store  --Turn---->  worker
            <-Response----         <-Report---

An actor is named "Class/key". Arguments, results and states are bytes that the store never reads.
"""

from typing import Final, Literal, TypeAlias

from msgspec import Struct

from liferaft.actors.status import FailingMail
from liferaft.errors import BadInput
from liferaft.recipes.errors import check_name, check_range, check_seconds
from liferaft.recipes.quota import MIB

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

MailKind: TypeAlias = Literal["call", "query", "message", "timer"]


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


# From a client to the store. Each client numbers its requests.


class MailRequest(Struct, frozen=True, gc=False, array_like=True, tag=1):
    """A new mail. A call or a query must begin within `time_left` seconds."""

    number: int
    kind: Literal["call", "query", "message"]
    actor: str
    method: str
    arguments: bytes = b""
    time_left: float | None = None
    idempotency_key: str | None = None


class Wait(Struct, frozen=True, gc=False, array_like=True, tag=2):
    """Asks for the answer `Revised` as soon as the actor no longer has this revision."""

    number: int
    actor: str
    revision: int | None


class Withdrawal(Struct, frozen=True, gc=False, array_like=True, tag=3):
    """Removes the earlier request with this number, unless a worker may have begun it."""

    number: int
    actor: str


Request: TypeAlias = MailRequest | Wait | Withdrawal


def check_request(request: Request) -> None:
    """Raise `BadInput` for a request that no state of the store can accept."""
    name, _, key = request.actor.partition("/")
    check_name("the name of the class", name)
    check_name("the key of the actor", key)
    if not isinstance(request, MailRequest):
        return
    check_name("the name of the method", request.method)
    check_range("the size of the arguments in bytes", len(request.arguments), 0, VALUE_BYTES_MAX)
    if request.time_left is not None:
        check_seconds("the deadline", request.time_left)
    if request.idempotency_key is not None:
        check_name("the idempotency key", request.idempotency_key)
        if request.kind != "message":
            raise BadInput("only a message can have an idempotency key. Nothing was changed")


# From the store to a client.


class Result(Struct, frozen=True, gc=False, array_like=True, tag=1):
    """The method has returned the encoded value `body`."""

    body: bytes


class Raised(Struct, frozen=True, gc=False, array_like=True, tag=2):
    """The method has raised an exception. `body` is an encoded `Failure` frame."""

    body: bytes


class NoResultYet(Struct, frozen=True, gc=False, array_like=True, tag=3):
    """The query has raised `NotYet`."""


ErrorKind: TypeAlias = Literal[
    "not_started", "timed_out", "unknown", "deleted", "overloaded", "quota", "limit", "state"
]


class MailError(Struct, frozen=True, gc=False, array_like=True, tag=4):
    """The store or the worker lets the request fail. `stubs` has the exception for each kind."""

    kind: ErrorKind
    text: str


class Stored(Struct, frozen=True, gc=False, array_like=True, tag=5):
    """The message is stored. It is not new if the actor already had its idempotency key."""

    is_new: bool


class Revised(Struct, frozen=True, gc=False, array_like=True, tag=6):
    """The answer to a `Wait`: the actor may have changed."""


MethodAnswer: TypeAlias = Result | Raised | NoResultYet
Answer: TypeAlias = MethodAnswer | MailError | Stored | Revised


class Response(Struct, frozen=True, gc=False, array_like=True):
    """The answer to the request `number`. A query also gets the revision of the state it read."""

    number: int
    answer: Answer
    revision: int | None = None


def answer_bytes(answer: Answer) -> int:
    """Return the size of an answer's contents."""
    if isinstance(answer, (Result, Raised)):
        return len(answer.body)
    return len(answer.text.encode()) if isinstance(answer, MailError) else 0


# From the store to a worker.


class TurnMail(Struct, frozen=True, gc=False, array_like=True):
    """A mail as a worker gets it. It must begin within `time_left` seconds."""

    call_id: str
    kind: MailKind
    method: str
    arguments: bytes
    time_left: float | None


class Turn(Struct, frozen=True, gc=False, array_like=True):
    """The right to run the next mails of an actor. `number` is the fencing token.

    A new actor has no `state`. `timers` are the pending ones, of which the first is due after
    `timer_delay` seconds. Unless `may_send`, the store is so full that a command which sends a
    message must fail.
    """

    number: int
    actor: str
    state: bytes | None
    version: int
    timers: tuple[TurnMail, ...]
    timer_delay: float | None
    mails: tuple[TurnMail, ...]
    may_send: bool


# From a worker to the store. Each report names its turn by its number.


class Slots(Struct, frozen=True, gc=False, array_like=True):
    """The number of turns that a worker can hold, for commands and for queries."""

    commands: int
    queries: int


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


class Done(Struct, frozen=True, gc=False, array_like=True, tag=1):
    """The method has returned, or raised a declared exception.

    `state` is None if it is unchanged. The answer of a message or a timer has an empty body.
    """

    turn: int
    call_id: str
    answer: MethodAnswer
    state: bytes | None = None
    effects: MailEffects | None = None


class Undone(Struct, frozen=True, gc=False, array_like=True):
    """The base of the reports on an attempt that has failed, and has changed nothing.

    A caller gets `answer`. A message or a timer keeps `error`, and as a dead letter `traceback`.
    """

    turn: int
    call_id: str
    answer: Raised | MailError
    error: str = ""
    traceback: str = ""


class Failed(Undone, frozen=True, tag=2):
    """The method has raised an undeclared exception, or has exceeded a limit."""


class Unfit(Undone, frozen=True, tag=3):
    """This worker cannot decode the mail or the state. The turn ends."""


class Stuck(Undone, frozen=True, tag=4):
    """The method has failed, but runs until its process has ended."""


class Late(Struct, frozen=True, gc=False, array_like=True, tag=5):
    """The deadline has passed, and the method was not called."""

    turn: int
    call_id: str


class Interrupted(Struct, frozen=True, gc=False, array_like=True, tag=6):
    """The method was cancelled because its worker stops. The turn ends."""

    turn: int
    call_id: str


class GivenBack(Struct, frozen=True, gc=False, array_like=True, tag=7):
    """The worker has not begun the mails that have no report. The turn ends."""

    turn: int


Report: TypeAlias = Done | Failed | Unfit | Stuck | Late | Interrupted | GivenBack


# Mail as the store keeps it, and shows it to operators.


class Sender(Struct, frozen=True, gc=False, array_like=True):
    """A client that waits for the answer to its request `number`."""

    client: int
    number: int


class Mail(Struct, frozen=True, gc=False, array_like=True):
    """A call, query, message or timer of an actor that has not finished.

    The mail can run from `ready_wall` on, and no attempt may begin after the log time `deadline`.
    `failures` and `crashes` count its attempts, and `error` describes the last one. `unfit` has the
    fingerprints of the classes that could not decode the mail or its actor.
    """

    actor: str
    kind: MailKind
    method: str
    arguments: bytes
    call_id: str
    ready_wall: float
    deadline: float | None = None
    sender: Sender | None = None
    failures: int = 0
    crashes: int = 0
    unfit: tuple[str, ...] = ()
    error: str = ""


class DeadMail(Struct, frozen=True, gc=False, array_like=True, tag="dead"):
    """A dead letter, whose arguments are still encoded. Newer ones have greater ids."""

    id: int
    mail: Mail
    failed_wall: float
    traceback: str

    @property
    def key(self) -> tuple[str, int]:
        """The key in the table of failed mail."""
        return self.mail.actor, self.id


class StoredActor(Struct, frozen=True):
    """The encoded state of an actor, its timers, its number of mails, and its first failures."""

    state: bytes | None
    version: int
    timers: list[Mail]
    mails: int
    failing: list[FailingMail]
