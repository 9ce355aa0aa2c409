"""`ActorStore`: the states and the mail of all actors. The package `actors` has its clients.

    client  --submit-->  mailbox  --turns-->   worker
            <-answers--           <--commit--

The store never runs an actor's code. It gives a mailbox to one worker at a time, as a *turn*, and
accepts reports only for a turn that still exists. So safety depends on no clock.

A mailbox exists only while its actor has mail or a due timer. It is either in a turn or in a
*line*. All mailboxes of a line need the same kind of worker, so one that no worker can take blocks
no other. The lines are served in rotation, so calls do not wait behind a backlog of messages or
timers. Each query has a mailbox of its own, and so waits for no other mail.

Timers are in the actor's row, and only the earliest has an *alarm*. A timer never enters the
mailbox: it is a turn of its own, so a command can cancel it until it runs.

Each method does a bounded amount of work, and leaves the rest to the timer `_sweep`.
docs/development/actors.md lists the rules, each with the failure that it prevents.
"""

import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import ClassVar, Final, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from liferaft.actors.mail import (
    BATCH_BYTES_MAX,
    BATCH_ITEMS_MAX,
    VALUE_BYTES_MAX,
    WORKER_ROLE,
    AnswerKind,
    Mail,
    MailAnswer,
    MailEffects,
    MailKind,
    MailReport,
    MailRequest,
    SentMail,
    StoredActor,
    Turn,
    TurnMail,
    class_of,
    key_of,
    mail_bytes,
)
from liferaft.actors.status import (
    ActorClassStatus,
    ActorCode,
    ActorsStatus,
    FailingMail,
    RunningMethod,
    WorkerStatus,
)
from liferaft.errors import NotYet
from liferaft.recipes import table
from liferaft.recipes.errors import (
    BadInput,
    LimitReached,
    Lost,
    QuotaExceeded,
    check_name,
    check_range,
    check_room,
    check_seconds,
)
from liferaft.recipes.quota import MIB, Quota, text_bytes
from liferaft.replicated.object_api import (
    Gauge,
    after,
    cancel_timer,
    changed,
    depends_on,
    generation,
    monotonic,
    now,
    query,
    random,
)
from liferaft.rpc.schema.interface import raises, role

ItemT = TypeVar("ItemT")

QUOTA_BYTES: Final = 256 * MIB
EXCESS_BYTES_MAX: Final = 256 * MIB
"""How far the messages of actors may exceed the quota. A low quota must not fail stored mail."""
QUERY_BYTES_MAX: Final = 64 * MIB
"""The queries of one class. They have their own limit, because a full quota admits them."""
MAILBOX_MAX: Final = 10_000
CLASSES_MAX: Final = 80
"""With this many, all gauges fit into the limit of a replicated object."""
WORKERS_MAX: Final = 1000
CLIENTS_MAX: Final = 10_000
WAITS_MAX: Final = 100_000
"""The actors for whose change one client waits."""
KEYS_PER_PAGE: Final = 1000
RUNNING_MAX: Final = 100
"""The running methods that the status lists."""
FAILING_MAX: Final = 20
"""The failing actors that the status lists, and the failures that one actor shows."""

ATTEMPTS_MAX: Final = 10
"""The back-off begins with a second and doubles, so the attempts span about ten minutes."""
CRASHES_MAX: Final = 5
SUSPECT_CRASHES: Final = 2
"""After one crash, all mails of a worker are equally likely to be its cause."""
ALARMS_WAITING_MAX: Final = 256
KEY_SECONDS: Final = 24 * 3600.0

_SLICE: Final = 128
"""The turns that one method assigns, and the items of each kind that one `_sweep` handles."""
_RENEWAL_PART: Final = 0.05
"""Moving a timer costs as much as a mail, so a lease is renewed only after this part of it."""
_EARLY_SECONDS: Final = 1.0
"""A caller that withdraws a query this long before its deadline has left."""
_JITTER: Final = 0.25

_MAY_HAVE_RUN: Final = "The actor is unchanged, but the method may have had outside effects"

_ROW_BYTES: Final = 260
_KEY_BYTES: Final = 450
_WAIT_BYTES: Final = 450
_ANSWER_BYTES: Final = 200
"""The memory of each kind of item besides its texts."""


class _Row(Struct, frozen=True, gc=False, array_like=True):
    """An actor. `key` is "Class/key", and `timers` has the earliest first."""

    key: str
    state: bytes = b""
    revision: int = 0
    version: int = 0
    timers: tuple[Mail, ...] = ()


_NO_ROW: Final = _Row("")


class _Mailbox(Struct, gc=False, array_like=True):
    """Mails by their call ids, in order. `name` is that of the actor, or a query's call id."""

    name: str
    actor: str
    class_name: str
    # These repeat the actor's row, so that a call needs fewer searches. `_write` renews them, and
    # `_give` renews those of a query.
    version: int
    has_timers: bool
    mails: dict[str, Mail] = {}
    size_bytes: int = 0
    line: str = ""
    turn: int = 0
    # Timers with a greater id run after the next mail. 0 means that all run before it.
    last_timer: int = 0


class _Line(Struct):
    """Mailboxes that wait for the same kind of worker, each with the time when it became ready."""

    class_name: str
    kind: MailKind
    version: int
    unfit: tuple[str, ...]
    is_suspect: bool
    mailboxes: dict[str, float] = {}


class _Turn(Struct, array_like=True):
    """`call_ids` are the mails without a report. The first has been running since `began_wall`.

    For a query, `revision` is that of the actor when the turn was given.
    """

    number: int
    worker: int
    mailbox: str
    call_ids: list[str]
    is_query: bool
    is_timer: bool
    revision: int
    given: float
    began_wall: float
    # The actor was deleted, or the query withdrawn. The turn remains until its method has ended, so
    # that the next one does not overlap it.
    is_void: bool = False
    stuck: MailReport | None = None


class _Worker(Struct):
    """`slots` and `busy` each have a number for commands, and one for queries."""

    id: int
    name: str
    classes: dict[str, ActorCode]
    generation: int
    renewed: float
    slots: tuple[int, int]
    busy: list[int]
    turns: dict[int, None] = {}
    suspect_turn: int = 0
    has_left: bool = False


class _Client(Struct):
    """`received` counts the answers before `answers`, and `refusals` are those of `batch`."""

    generation: int
    renewed: float
    batch: int = 0
    refusals: list[MailAnswer] = []
    received: int = 0
    answers: list[MailAnswer] = []
    waits: dict[str, int] = {}
    has_left: bool = False


class _Class(Struct):
    description: bytes = b""
    workers: list[int] = []
    actors: int = 0
    mails: int = 0
    retrying: int = 0
    retrying_by_actor: dict[str, int] = {}
    dead_letters: int = 0
    query_bytes: int = 0
    are_alarms_held: bool = False
    completed: int = 0
    failures: int = 0
    crashes: int = 0
    raised: int = 0

    @property
    def is_used(self) -> bool:
        return any((self.workers, self.actors, self.mails, self.retrying, self.dead_letters))


class _Alarm(Struct, frozen=True, gc=False, array_like=True):
    """The first timer of an actor, or with `id` the repetition of a failed message."""

    due: float
    actor: str
    id: int = 0

    @property
    def key(self) -> tuple[str, float, str, int]:
        return self.actor.partition("/")[0], self.due, self.actor, self.id


class _Letter(Struct, frozen=True, gc=False, array_like=True):
    actor: str
    id: int

    @property
    def key(self) -> tuple[str, int]:
        return class_of(self.actor), self.id


class _Key(Struct, frozen=True, gc=False, array_like=True):
    """An actor, and the idempotency key of one of its messages."""

    key: tuple[str, str]


class _KeyEnd(Struct, frozen=True, gc=False, array_like=True):
    key: tuple[float, str, str]


class ActorStore:
    """Stores actors for `liferaft.Actors` and `liferaft.Worker`; programs use those classes."""

    liferaft_version = 1

    WORKER_LEASE: ClassVar[float] = 5.0
    CLIENT_LEASE: ClassVar[float] = 30.0

    def __init__(self) -> None:
        self._rows: table.Table[_Row] = []
        self._alarms: table.Table[_Alarm] = []
        # The messages in their back-off, and the dead letters, which have no `due` time.
        self._failed: table.Table[Mail] = []
        self._letters: table.Table[_Letter] = []
        self._keys: table.Table[_Key] = []
        self._key_ends: table.Table[_KeyEnd] = []
        self._mailboxes: dict[str, _Mailbox] = {}
        self._lines: dict[str, _Line] = {}
        self._turns: dict[int, _Turn] = {}
        self._workers: dict[int, _Worker] = {}
        self._clients: dict[int, _Client] = {}
        self._classes: dict[str, _Class] = {}
        self._waiting_clients: dict[str, dict[int, None]] = {}
        # For a deleted actor, the failed mails up to this id still have to be removed.
        self._deleted: dict[str, int] = {}
        self._quota: Quota = Quota(QUOTA_BYTES)
        self._sweep_at: float | None = None
        self._last_id: int = 0

    # Clients.

    @raises(LimitReached)
    def add_client(self) -> int:
        """Return the id of a new client. Each `submit` renews its lease."""
        check_room("clients of actors", len(self._clients), CLIENTS_MAX)
        client_id = _random_id()
        after(self.CLIENT_LEASE, self._remove_client, client_id)
        self._clients[client_id] = _Client(generation(), monotonic())
        return client_id

    @raises(BadInput, Lost)
    def submit(
        self, client_id: int, batch: int, received: int, requests: list[MailRequest]
    ) -> list[MailAnswer]:
        """Accept requests, and return the answers to those that are refused.

        `batch` rises with each call that is not a repetition. The client has `received` that many
        answers, which the store now forgets.
        """
        client = _current(self._clients.get(client_id))
        if batch <= client.batch:
            return client.refusals
        check_range("the number of requests", len(requests), 0, BATCH_ITEMS_MAX)
        check_range("received", received, client.received, client.received + len(client.answers))
        for request in requests:
            check_request(request)
        if monotonic() > client.renewed + _RENEWAL_PART * self.CLIENT_LEASE:
            client.renewed = monotonic()
            after(self.CLIENT_LEASE, self._remove_client, client_id)
        self._forget_answers(client, received - client.received)
        client.batch, client.refusals = batch, []
        for request in requests:
            if refusal := self._accept(client_id, request):
                client.refusals.append(MailAnswer(request.number, refusal[0], refusal[1].encode()))
        self._assign()
        return client.refusals

    @query
    @raises(Lost)
    def answers(self, client_id: int, received: int) -> list[MailAnswer]:
        """Wait for answers after the first `received` ones, and return a page of them."""
        depends_on(client_id)
        client = _present(self._clients.get(client_id))
        start = max(0, received - client.received)
        if start >= len(client.answers):
            raise NotYet
        return _page(client.answers[start : start + BATCH_ITEMS_MAX], _answer_bytes)

    def _accept(self, client_id: int, request: MailRequest) -> tuple[AnswerKind, str] | None:
        """Handle one request, or return why it is refused."""
        call_id = f"{client_id:x}-{request.number}"
        if request.kind == "withdraw":
            self._withdraw(client_id, request, call_id)
            return None
        if request.kind == "wait":
            return self._add_wait(client_id, request)
        key = request.actor, request.idempotency_key
        if request.idempotency_key and table.find(self._keys, key):
            return "duplicate", ""
        is_awaited = request.kind != "message"
        mail = Mail(
            self._next_id(),
            request.actor,
            request.kind,
            request.method,
            request.arguments,
            call_id,
            now(),
            monotonic() + request.seconds if is_awaited and request.seconds is not None else 0.0,
            client_id if is_awaited else 0,
            request.number,
        )
        key_bytes = _key_bytes(key) if request.idempotency_key else 0
        if refusal := self._refusal_of(mail, key_bytes):
            return refusal
        if request.idempotency_key:
            self._quota.used_bytes += key_bytes
            table.store(self._keys, _Key(key))
            table.store(self._key_ends, _KeyEnd((monotonic() + KEY_SECONDS, *key)))
            self._sweep_by(monotonic() + KEY_SECONDS)
        self._deliver(mail)
        return None

    def _refusal_of(self, mail: Mail, key_bytes: int) -> tuple[AnswerKind, str] | None:
        name = class_of(mail.actor)
        if name not in self._classes and not self._has_room_for([name]):
            return "limit", f"there are {CLASSES_MAX} classes of actors. Nothing was executed"
        if mail.kind == "query":
            is_full = self._class(name).query_bytes >= QUERY_BYTES_MAX
        else:
            mailbox = self._mailboxes.get(mail.actor)
            is_full = mailbox is not None and len(mailbox.mails) >= MAILBOX_MAX
            try:
                added_bytes = mail_bytes(mail) + key_bytes
                self._quota.check("ActorStore", added_bytes, "delete actors or dead letters")
            except QuotaExceeded as error:
                return "quota", str(error)
        if is_full:
            return "overloaded", f"the mailbox is full. Nothing was executed: {self._cause(mail)}"
        return None

    def _withdraw(self, client_id: int, request: MailRequest, call_id: str) -> None:
        if self._clients[client_id].waits.get(request.actor) == request.number:
            self._remove_wait(client_id, request.actor)
        mailbox = self._mailboxes.get(call_id) or self._mailboxes.get(request.actor)
        if mailbox is None or call_id not in mailbox.mails:
            return
        # Only the worker knows whether a mail of its turn has begun.
        if not mailbox.turn or call_id not in self._turns[mailbox.turn].call_ids:
            self._answer_late(self._remove_mail(mailbox, call_id))
            if not mailbox.turn:
                self._line_up(mailbox)
        elif mailbox.name == call_id and mailbox.mails[call_id].due > monotonic() + _EARLY_SECONDS:
            # The worker ends a query after its deadline, but that of a watch has none.
            self._remove_mail(mailbox, call_id)
            self._turns[mailbox.turn].is_void = True

    def _answer_late(self, mail: Mail) -> None:
        if mail.crashes and mail.kind == "call":
            text = "its worker was lost, and the deadline passed before the next attempt"
            self._answer(
                mail, "timed_out", f"{text}. {_MAY_HAVE_RUN}; {self._cause(mail)}".encode()
            )
        else:
            text = f"it could not begin in time. Nothing was executed: {self._cause(mail)}"
            self._answer(mail, "not_started", text.encode())

    def _cause(self, mail: Mail) -> str:
        """Return why a mail has to wait, as advice for its caller."""
        name, version = class_of(mail.actor), self._row(mail.actor).version
        workers = self._classes[name].workers
        if not workers:
            return f"no worker runs {name}. Start one with `liferaft worker MODULE:{name}`"
        if all(self._workers[each].classes[name].version < version for each in workers):
            return f"no worker runs {name} in version {version}, which has written this actor"
        return (
            "the actor or its workers are busy, or the cluster was unavailable. See `liferaft"
            " actors status`"
        )

    def _answer(self, mail: Mail, kind: AnswerKind, body: bytes) -> None:
        self._append_answer(mail.client, MailAnswer(mail.number, kind, body))

    def _append_answer(self, client_id: int, answer: MailAnswer) -> None:
        if client := self._clients.get(client_id):
            client.answers.append(answer)
            self._quota.used_bytes += _answer_bytes(answer)
            changed(client_id)

    def _forget_answers(self, client: _Client, count: int) -> None:
        self._quota.used_bytes -= sum(map(_answer_bytes, client.answers[:count]))
        del client.answers[:count]
        client.received += count

    def _add_wait(self, client_id: int, request: MailRequest) -> tuple[AnswerKind, str] | None:
        waits, actor = self._clients[client_id].waits, request.actor
        if self._row(actor).revision != request.revision:
            return "done", ""
        if actor in waits:
            # `_wake` has not yet reached the wait for an earlier revision.
            self._append_answer(client_id, MailAnswer(waits[actor], "done"))
        else:
            if len(waits) >= WAITS_MAX:
                return "limit", f"one client can wait for at most {WAITS_MAX:,} actors"
            self._quota.used_bytes += _wait_bytes(actor)
            self._waiting_clients.setdefault(actor, {})[client_id] = None
        waits[actor] = request.number
        return None

    def _remove_wait(self, client_id: int, actor: str) -> int:
        """Return the number of the removed request."""
        self._quota.used_bytes -= _wait_bytes(actor)
        del self._waiting_clients[actor][client_id]
        if not self._waiting_clients[actor]:
            del self._waiting_clients[actor]
        return self._clients[client_id].waits.pop(actor)

    def _remove_client(self, client_id: int) -> None:
        client = self._clients[client_id]
        client.has_left = True
        changed(client_id)
        for actor in list(islice(client.waits, 8 * _SLICE)):
            self._remove_wait(client_id, actor)
        self._forget_answers(client, min(len(client.answers), 8 * _SLICE))
        if client.waits or client.answers:
            after(0, self._remove_client, client_id)
        else:
            del self._clients[client_id]

    # Workers.

    @role(WORKER_ROLE)
    @raises(BadInput, LimitReached)
    def add_worker(
        self, name: str, classes: dict[str, ActorCode], descriptions: dict[str, bytes]
    ) -> int:
        """Return the id of a new worker. It gets turns once a `commit` has offered slots."""
        check_name("the worker's name", name)
        for class_name in classes:
            check_name("the name of the class", class_name)
            size_bytes = len(descriptions.get(class_name, b""))
            check_range("the size of the description", size_bytes, 1, VALUE_BYTES_MAX)
        check_room("workers", len(self._workers), WORKERS_MAX)
        if not self._has_room_for(classes):
            raise LimitReached(f"at most {CLASSES_MAX} classes of actors are possible")
        worker = _Worker(_random_id(), name, classes, generation(), monotonic(), (0, 0), [0, 0])
        after(self.WORKER_LEASE, self._remove_worker, worker.id, True)
        self._workers[worker.id] = worker
        for class_name, code in classes.items():
            found = self._class(class_name)
            others = (self._workers[each].classes[class_name] for each in found.workers)
            if all(each.version <= code.version for each in others):
                found.description = descriptions[class_name]
            found.workers.append(worker.id)
            self._release_alarms(class_name)
        return worker.id

    @role(WORKER_ROLE)
    @query
    @raises(Lost)
    def turns(self, worker_id: int, last: int) -> list[Turn]:
        """Wait for turns whose number is greater than `last`, and return a page of them."""
        depends_on(worker_id)
        numbers = [each for each in _present(self._workers.get(worker_id)).turns if each > last]
        if not numbers:
            raise NotYet
        return _page((self._contents(self._turns[each]) for each in numbers), _turn_bytes)

    @role(WORKER_ROLE)
    @raises(BadInput, Lost)
    def commit(
        self, worker_id: int, slots: tuple[int, int], reports: list[MailReport]
    ) -> list[int]:
        """Apply a worker's reports, and renew its lease. The call may be repeated.

        The worker can hold `slots` turns for commands, and for queries. The result has its turns
        whose actors were deleted, or whose queries were withdrawn.
        """
        worker = _current(self._workers.get(worker_id))
        for report in reports:
            for timer in report.effects.timers if report.effects else ():
                check_seconds("the delay of a timer", timer.delay)
        if monotonic() > worker.renewed + _RENEWAL_PART * self.WORKER_LEASE:
            worker.renewed = monotonic()
            after(self.WORKER_LEASE, self._remove_worker, worker_id, True)
        worker.slots = slots
        for report in reports:
            if report.turn in worker.turns:
                self._apply(self._turns[report.turn], report)
        self._assign()
        return [each for each in worker.turns if self._turns[each].is_void]

    @role(WORKER_ROLE)
    @raises(Lost)
    def remove_worker(self, worker_id: int) -> None:
        """Remove a worker that has reported all mails that it has begun."""
        _current(self._workers.get(worker_id))
        cancel_timer(self._remove_worker, worker_id, True)
        self._remove_worker(worker_id, False)

    def _remove_worker(self, worker_id: int, has_crashed: bool) -> None:
        worker = self._workers[worker_id]
        if not worker.has_left:
            worker.has_left = True
            changed(worker_id)
            for name in worker.classes:
                self._classes[name].workers.remove(worker_id)
                self._release_alarms(name)
        # Each turn can have hundreds of mails or timers.
        for number in list(islice(worker.turns, _SLICE // 16)):
            turn = self._turns[number]
            if has_crashed and not turn.is_void:
                if turn.stuck is None:
                    self._count_crash(turn, turn.call_ids)
                else:
                    self._fail(turn, turn.stuck)
            self._end_turn(turn)
        if worker.turns:
            after(0, self._remove_worker, worker_id, has_crashed)
        else:
            del self._workers[worker_id]
        self._assign()

    def _contents(self, turn: _Turn) -> Turn:
        actor = self._mailboxes[turn.mailbox].actor
        # A query may get a newer state than its revision names, which wakes its watch once more.
        # But the revision 0 returns with a deletion, which the watch would then miss.
        row = self._row(actor) if turn.revision or not turn.is_query else _NO_ROW
        mails = () if turn.is_void else _sent(map(partial(self._mail, turn), turn.call_ids), turn)
        timers = _sent(row.timers, turn) if row.timers and not turn.is_query else ()
        # A commit is never refused, so the worker must end a flood of messages between actors.
        may_send = self._quota.used_bytes <= self._quota.limit_bytes + EXCESS_BYTES_MAX
        return Turn(turn.number, actor, row.state, row.version, timers, mails, may_send)

    # Reports.

    def _apply(self, turn: _Turn, report: MailReport) -> None:
        outcome = report.outcome
        if outcome == "returned":
            self._end_turn(turn)
            return
        if report.call_id not in turn.call_ids:
            return  # The commit is a repetition.
        if outcome == "stuck":
            turn.stuck = report
            return
        turn.call_ids.remove(report.call_id)
        if outcome != "late" and turn.call_ids:
            turn.began_wall, turn.stuck = now(), None
        if turn.is_void:
            pass
        elif outcome == "done":
            self._complete(turn, report)
        elif outcome == "late":
            self._answer_late(self._take(turn, report.call_id))
        elif outcome == "interrupted":
            self._count_crash(turn, [report.call_id])
        elif outcome == "failed" or not self._pass_on(turn, report.call_id):
            self._fail(turn, report)
        if outcome in ("unfit", "interrupted") or not turn.call_ids:
            self._end_turn(turn)

    def _complete(self, turn: _Turn, report: MailReport) -> None:
        mail, effects = self._take(turn, report.call_id), report.effects
        name = self._mailboxes[turn.mailbox].class_name
        self._classes[name].completed += 1
        if mail.client:
            answer = MailAnswer(mail.number, report.answer, report.body, turn.revision)
            self._append_answer(mail.client, answer)
        elif report.answer == "raised":
            self._classes[name].raised += 1
        if effects is not None and effects.is_deleted:
            turn.call_ids.clear()  # The worker begins no mail after a deletion.
            self._delete(mail.actor)
        elif report.state or effects is not None:
            old = self._row(mail.actor)
            timers = old.timers if effects is None else self._timers_after(old.timers, effects)
            revision = self._next_id() if report.state else old.revision
            version = self._workers[turn.worker].classes[name].version
            self._write(old, _Row(mail.actor, report.state or old.state, revision, version, timers))
        # These messages are never refused, or the commit could never succeed.
        for message in effects.messages if effects else ():
            self._deliver(self._new_mail(message, "message"))

    def _timers_after(self, timers: tuple[Mail, ...], effects: MailEffects) -> tuple[Mail, ...]:
        cancelled = set(effects.cancelled)
        kept = [each for each in timers if each.call_id not in cancelled]
        return _by_due([*kept, *(self._new_mail(each, "timer") for each in effects.timers)])

    def _new_mail(self, sent: SentMail, kind: MailKind) -> Mail:
        # The delay counts from the commit, because the worker does not know log time.
        due = monotonic() + sent.delay if kind == "timer" else 0.0
        call = sent.method, sent.arguments, sent.call_id
        return Mail(
            self._next_id(), sent.actor, kind, *call, ready_wall=now() + sent.delay, due=due
        )

    def _pass_on(self, turn: _Turn, call_id: str) -> bool:
        """Keep a mail for a worker with other code, and return whether there is such a worker."""
        mail = self._mail(turn, call_id)
        name = class_of(mail.actor)
        unfit = tuple(sorted({*mail.unfit, self._workers[turn.worker].classes[name].fingerprint}))
        if not self._able(name, self._row(mail.actor).version, unfit):
            return False
        self._update(turn, replace(mail, unfit=unfit))
        return True

    def _fail(self, turn: _Turn, report: MailReport) -> None:
        mail = self._take(turn, report.call_id)
        self._classes[class_of(mail.actor)].failures += 1
        if mail.crashes and mail.kind == "call" and report.outcome == "unfit":
            # The report says that nothing was executed, but knows only of its own attempt.
            text = "its worker was lost, and no other has a class that fits it"
            self._answer(mail, "unknown", f"{text}. {_MAY_HAVE_RUN}".encode())
            return
        if mail.client:
            self._answer(mail, report.answer, report.body)
            return
        mail = replace(mail, failures=mail.failures + 1, unfit=(), error=report.error)
        if mail.failures >= ATTEMPTS_MAX:
            self._give_up(mail, report.traceback)
            return
        pause = 2.0 ** (mail.failures - 1) * (1 + _JITTER * random())
        mail = replace(mail, id=self._next_id(), due=monotonic() + pause, ready_wall=now() + pause)
        if turn.is_timer:
            self._update(turn, mail)  # It stays a timer, so that a command can still cancel it.
        else:
            self._add_failed(mail)

    def _count_crash(self, turn: _Turn, call_ids: list[str]) -> None:
        """Count a crash for each of these mails: the store cannot know which of them has run."""
        self._classes[class_of(self._mailboxes[turn.mailbox].actor)].crashes += 1
        for call_id in call_ids:
            mail = self._mail(turn, call_id)
            mail = replace(mail, crashes=mail.crashes + 1)
            if mail.crashes < CRASHES_MAX:
                self._update(turn, mail)
                continue
            self._take(turn, call_id)
            error = f"{CRASHES_MAX} workers died or lost their lease while they had this mail"
            # A watch would repeat its query after an unknown outcome, and kill further workers.
            kind: AnswerKind = "limit" if turn.is_query else "unknown"
            self._answer(mail, kind, f"{error}. The actor is unchanged".encode())
            if not turn.is_query:
                self._give_up(replace(mail, error=error))

    # The mails of a turn are in its mailbox, or for a timer in the actor's row.

    def _mail(self, turn: _Turn, call_id: str) -> Mail:
        if turn.is_timer:
            return next(each for each in self._row(turn.mailbox).timers if each.call_id == call_id)
        return self._mailboxes[turn.mailbox].mails[call_id]

    def _update(self, turn: _Turn, mail: Mail) -> None:
        if turn.is_timer:
            self._replace_timer(mail, mail)
        else:
            self._mailboxes[turn.mailbox].mails[mail.call_id] = mail

    def _take(self, turn: _Turn, call_id: str) -> Mail:
        if not turn.is_timer:
            return self._remove_mail(self._mailboxes[turn.mailbox], call_id)
        timer = self._mail(turn, call_id)
        self._replace_timer(timer)
        return timer

    def _replace_timer(self, timer: Mail, *new: Mail) -> None:
        row = self._row(timer.actor)
        others = [each for each in row.timers if each.call_id != timer.call_id]
        self._write(row, replace(row, timers=_by_due([*others, *new])))

    # Rows.

    def _row(self, actor: str) -> _Row:
        return table.find(self._rows, actor) or _NO_ROW

    def _write(self, old: _Row, new: _Row) -> None:
        """Replace a row, move its alarm, and wake its clients. One of the two may be `_NO_ROW`."""
        actor = old.key or new.key
        if new.key:
            table.store(self._rows, new)
        else:
            table.remove(self._rows, actor)
        if mailbox := self._mailboxes.get(actor):
            mailbox.version, mailbox.has_timers = new.version, bool(new.timers)
        if old.key == new.key and old.timers is new.timers:
            self._quota.used_bytes += len(new.state) - len(old.state)
        else:
            self._classes[class_of(actor)].actors += bool(new.key) - bool(old.key)
            self._quota.used_bytes += _row_bytes(new) - _row_bytes(old)
        if old.timers is not new.timers:
            if change := len(_failed_timers(new)) - len(_failed_timers(old)):
                self._count_retrying(actor, change)
            if old.timers:
                table.remove(self._alarms, _Alarm(old.timers[0].due, actor).key)
            if new.timers:
                self._add_alarm(_Alarm(new.timers[0].due, actor))
        if old.revision != new.revision and actor in self._waiting_clients:
            self._wake(actor, _SLICE // 16)  # One commit can change hundreds of actors.

    def _wake(self, actor: str, count: int) -> None:
        """Answer `count` waits for an actor now, and the others soon."""
        for client_id in list(islice(self._waiting_clients.get(actor, ()), count)):
            number = self._remove_wait(client_id, actor)
            self._append_answer(client_id, MailAnswer(number, "done"))
        if actor in self._waiting_clients:
            # This may also answer a newer wait, whose client then only repeats its query.
            after(0, self._wake, actor, 16 * _SLICE)

    def delete(self, actor: str) -> bool:
        """Delete an actor with its timers, mail and dead letters; return whether it had any."""
        has_existed = self._delete(actor)
        self._assign()
        return has_existed

    def _delete(self, actor: str) -> bool:
        row, mailbox = self._row(actor), self._mailbox_of(actor)
        if row.key:
            self._write(row, _NO_ROW)
        if mailbox is not None:
            self._empty(mailbox)
        self._deleted[actor] = self._last_id
        return bool(self._purge(actor) or row.key or mailbox)

    def _empty(self, mailbox: _Mailbox) -> None:
        turn = self._turns.get(mailbox.turn)
        given = set(turn.call_ids if turn else ())
        for mail in filter(attrgetter("client"), mailbox.mails.values()):
            if mail.crashes or mail.call_id in given:
                self._answer(mail, "unknown", b"the actor was deleted while a worker had the call")
            else:
                self._answer(mail, "deleted", b"the actor was deleted. Nothing was executed")
        self._classes[class_of(mailbox.actor)].mails -= len(mailbox.mails)
        self._quota.used_bytes -= mailbox.size_bytes
        mailbox.mails, mailbox.size_bytes, mailbox.last_timer = {}, 0, 0
        if turn is None:
            self._line_up(mailbox)
        else:
            turn.is_void = True

    def _purge(self, actor: str) -> int:
        """Remove a slice of the failed mails of a deleted actor, and return their number."""
        end = actor, self._deleted[actor] + 1
        mails = list(islice(table.rows(self._failed, (actor,), end), _SLICE))
        for mail in mails:
            self._remove_failed(mail)
        if len(mails) < _SLICE:
            del self._deleted[actor]
        else:
            self._sweep_by(monotonic())
        return len(mails)

    # Mailboxes and lines.

    def _mailbox_of(self, actor: str) -> _Mailbox | None:
        # A name without a slash could be that of a query's mailbox.
        return self._mailboxes.get(actor) if "/" in actor else None

    def _new_mailbox(self, name: str, actor: str) -> _Mailbox:
        row = self._row(actor)
        mailbox = _Mailbox(name, actor, class_of(actor), row.version, bool(row.timers))
        self._mailboxes[name] = mailbox
        return mailbox

    def _deliver(self, mail: Mail) -> None:
        name = mail.call_id if mail.kind == "query" else mail.actor
        mailbox = self._mailboxes.get(name) or self._new_mailbox(name, mail.actor)
        if mail.call_id in mailbox.mails:
            return  # A faulty client has used a number twice.
        mailbox.mails[mail.call_id] = mail
        self._count(mailbox, mail, 1)
        if not (mailbox.turn or mailbox.line):
            self._line_up(mailbox)

    def _remove_mail(self, mailbox: _Mailbox, call_id: str) -> Mail:
        mail = mailbox.mails.pop(call_id)
        mailbox.last_timer = 0
        self._count(mailbox, mail, -1)
        return mail

    def _count(self, mailbox: _Mailbox, mail: Mail, sign: int) -> None:
        found = self._classes.get(mailbox.class_name) or self._class(mailbox.class_name)
        added_bytes = sign * mail_bytes(mail)
        found.mails += sign
        mailbox.size_bytes += added_bytes
        self._quota.used_bytes += added_bytes
        if mail.kind == "query":
            found.query_bytes += added_bytes

    def _next_mail(self, mailbox: _Mailbox) -> Mail | None:
        """Return an overdue timer, or else the first mail."""
        if mailbox.has_timers and mailbox.name == mailbox.actor:
            for timer in self._row(mailbox.actor).timers:
                if timer.due > monotonic():
                    break
                if not mailbox.last_timer or timer.id <= mailbox.last_timer:
                    return timer
        return next(iter(mailbox.mails.values()), None)

    def _line_up(self, mailbox: _Mailbox) -> None:
        """Put a mailbox without a turn into the line for its next mail, or remove it."""
        mail = self._next_mail(mailbox)
        if mail is None:
            if mailbox.line:
                self._leave_line(mailbox)
            del self._mailboxes[mailbox.name]
            return
        name, version = mailbox.class_name, mailbox.version
        is_suspect = mail.crashes >= SUSPECT_CRASHES
        line = f"{name}/{mail.kind}/{version}/{' '.join(mail.unfit)}/{is_suspect}"
        if line != mailbox.line:
            if mailbox.line:
                self._leave_line(mailbox)
            if line not in self._lines:
                self._lines[line] = _Line(name, mail.kind, version, mail.unfit, is_suspect)
            self._lines[line].mailboxes[mailbox.name] = mail.ready_wall
            mailbox.line = line

    def _leave_line(self, mailbox: _Mailbox) -> None:
        line = self._lines.pop(mailbox.line)
        del line.mailboxes[mailbox.name]
        if line.mailboxes:
            self._lines[mailbox.line] = line  # It is now the last of the rotation.
        mailbox.line = ""
        if line.kind == "timer":
            self._release_alarms(line.class_name)

    # Turns.

    def _assign(self) -> None:
        """Give waiting mailboxes to the least busy workers."""
        if not self._lines:
            return
        rotation, work = deque(map(self._serve, self._lines.values())), 0
        while rotation and work < _SLICE:
            steps = rotation.popleft()
            if step := next(steps, 0):
                work += step
                rotation.append(steps)
        if rotation and self._lines:
            self._sweep_by(monotonic())

    def _serve(self, line: _Line) -> Iterator[int]:
        """Give out a slice of a line's mailboxes, and yield the work of each step."""
        name, is_query = line.class_name, line.kind == "query"
        for each in map(self._workers.__getitem__, self._classes[name].workers):
            if each.busy[is_query] < each.slots[is_query]:
                break
        else:
            return
        # If the workers with other code have left, an unfit one lets the mail fail.
        able = self._able(name, line.version, line.unfit) or self._able(name, line.version, ())
        # Iterate only once: each iteration of a dict first skips all entries that were deleted.
        for mailbox in list(islice(line.mailboxes, _SLICE)):
            worker = self._least_busy(line, able)
            if worker is None:
                return
            yield 1 + self._give(self._mailboxes[mailbox], line, worker) // 16 + len(able) // 64

    def _able(self, name: str, version: int, unfit: tuple[str, ...]) -> list[_Worker]:
        """Return the workers that may be able to decode a mail and its actor."""
        current = generation()
        return [
            worker
            for worker in map(self._workers.__getitem__, self._classes[name].workers)
            if (code := worker.classes[name]).version >= version and code.fingerprint not in unfit
            if worker.generation == current
        ]

    def _least_busy(self, line: _Line, able: list[_Worker]) -> _Worker | None:
        is_query, least = line.kind == "query", None
        for each in able:
            is_free = each.busy[is_query] < each.slots[is_query]
            may_take = is_free and not (line.is_suspect and each.suspect_turn)
            if may_take and (least is None or len(each.turns) < len(least.turns)):
                least = each
        return least

    def _give(self, mailbox: _Mailbox, line: _Line, worker: _Worker) -> int:
        """Begin a turn, and return the number of its mails."""
        revision = 0
        if line.kind == "query":
            row = self._row(mailbox.actor)
            revision, mailbox.version = row.revision, row.version
        if mailbox.has_timers or mailbox.version != line.version:
            # While the mailbox waited, a timer may have become due, or the actor was migrated.
            self._line_up(mailbox)
            if mailbox.name not in line.mailboxes:
                self._sweep_by(monotonic())
                return 0
        first = self._next_mail(mailbox)
        assert first is not None
        is_query, is_timer = first.kind == "query", first.call_id not in mailbox.mails
        if is_timer and mailbox.mails and not mailbox.last_timer:
            # Otherwise a timer that sets itself again would keep the mail from ever running.
            mailbox.last_timer = self._last_id
        self._leave_line(mailbox)
        call_ids = [first.call_id] if is_timer else _next_call_ids(mailbox)
        number = mailbox.turn = self._next_id()
        times = monotonic(), now()
        self._turns[number] = _Turn(
            number, worker.id, mailbox.name, call_ids, is_query, is_timer, revision, *times
        )
        worker.turns[number] = None
        worker.busy[is_query] += 1
        if line.is_suspect:
            worker.suspect_turn = number
        changed(worker.id)
        return len(call_ids)

    def _end_turn(self, turn: _Turn) -> None:
        worker, mailbox = self._workers[turn.worker], self._mailboxes[turn.mailbox]
        del self._turns[turn.number], worker.turns[turn.number]
        worker.busy[turn.is_query] -= 1
        if worker.suspect_turn == turn.number:
            worker.suspect_turn = 0
        mailbox.turn = 0
        self._line_up(mailbox)

    # Failed mails.

    def _give_up(self, mail: Mail, traceback: str = "") -> None:
        # A failure cannot be refused, and the tracebacks of small mails would multiply the state.
        traceback = traceback if self._quota.has_room(len(traceback)) else ""
        mail = replace(mail, id=self._next_id(), due=0.0, ready_wall=now(), client=0, unfit=())
        self._add_failed(replace(mail, traceback=traceback))

    def _add_failed(self, mail: Mail) -> None:
        table.store(self._failed, mail)
        self._quota.used_bytes += mail_bytes(mail)
        if mail.due:
            self._count_retrying(mail.actor, 1)
            self._add_alarm(_Alarm(mail.due, *mail.key))
        else:
            self._classes[class_of(mail.actor)].dead_letters += 1
            table.store(self._letters, _Letter(*mail.key))

    def _remove_failed(self, mail: Mail) -> None:
        table.remove(self._failed, mail.key)
        self._quota.used_bytes -= mail_bytes(mail)
        if mail.due:
            self._count_retrying(mail.actor, -1)
            table.remove(self._alarms, _Alarm(mail.due, *mail.key).key)
        else:
            self._classes[class_of(mail.actor)].dead_letters -= 1
            table.remove(self._letters, _Letter(*mail.key).key)

    def _count_retrying(self, actor: str, change: int) -> None:
        found = self._classes[class_of(actor)]
        found.retrying += change
        if count := found.retrying_by_actor.pop(actor, 0) + change:
            found.retrying_by_actor[actor] = count

    def _failing(self, actor: str) -> list[FailingMail]:
        """Return the first failed timers, failed messages and dead letters of an actor."""
        others = islice(table.rows(self._failed, (actor,), (actor, math.inf)), FAILING_MAX)
        return [
            FailingMail(
                class_of(actor),
                key_of(actor),
                each.method,
                attempts=each.failures + each.crashes,
                next_wall=each.ready_wall if each.due else None,
                error=each.error,
            )
            for each in [*_failed_timers(self._row(actor)), *others][:FAILING_MAX]
        ]

    def _repeat(self, mail: Mail) -> None:
        """Put a mail that has failed at the end of its mailbox, unless its actor was deleted."""
        if mail.id > self._deleted.get(mail.actor, 0):
            kind = "message" if mail.kind == "call" else mail.kind
            self._deliver(replace(mail, kind=kind, due=0.0, ready_wall=now(), traceback=""))

    def _failed_mail(self, actor: str, mail_id: int) -> Mail:
        mail = table.find(self._failed, (actor, mail_id))
        assert mail is not None
        return mail

    @query
    def dead_letters(self, class_name: str, after_id: int = 0) -> list[Mail]:
        """Return a page of the dead letters of a class, oldest first. The last page is empty."""
        letters = table.rows(self._letters, (class_name, after_id + 1), (class_name, math.inf))
        return _page((self._failed_mail(each.actor, each.id) for each in letters), mail_bytes)

    def remove_dead(
        self, class_name: str, first_id: int, last_id: int | None, is_retried: bool
    ) -> tuple[int, int]:
        """Retry or drop a slice of the dead letters with these ids; None means the newest.

        Return their number, and the `last_id` with which to repeat the call until the number is 0.
        A mail that dies again has a greater id, so the calls end.
        """
        last_id = self._last_id if last_id is None else last_id
        found = table.rows(self._letters, (class_name, first_id), (class_name, last_id + 1))
        mails = [self._failed_mail(each.actor, each.id) for each in islice(found, _SLICE)]
        for mail in mails:
            self._remove_failed(mail)
            if is_retried:
                self._repeat(replace(mail, failures=0, crashes=0))
        self._assign()
        return len(mails), last_id

    # Work that is due later.

    def _add_alarm(self, alarm: _Alarm) -> None:
        table.store(self._alarms, alarm)
        self._sweep_by(alarm.due)

    def _sweep_by(self, due: float) -> None:
        if self._sweep_at is None or due < self._sweep_at:
            self._sweep_at = due
            # Timers round to microseconds, and must not run before `due`.
            after(max(0.0, math.ceil((due - monotonic()) * 1e6) / 1e6), self._sweep)

    def _sweep(self) -> None:
        self._sweep_at = None
        for name in self._classes:
            self._ring(name, 1 + _SLICE // len(self._classes))
        for end in list(islice(table.rows(self._key_ends, ()), _SLICE)):
            if end.key[0] <= monotonic():
                table.remove(self._key_ends, end.key)
                table.remove(self._keys, end.key[1:])
                self._quota.used_bytes -= _key_bytes(end.key[1:])
        if self._key_ends:
            self._sweep_by(self._key_ends[0][0].key[0])
        if self._deleted:
            self._purge(next(iter(self._deleted)))
            self._sweep_by(monotonic())
        self._assign()

    def _ring(self, name: str, count: int) -> None:
        """Handle up to `count` due alarms of a class, and plan the sweep for the next one."""
        # A mailbox needs more memory than an alarm, so alarms wait until workers have caught up.
        self._classes[name].are_alarms_held = False
        for _ in range(ALARMS_WAITING_MAX - self._waiting_alarms(name)):
            alarm = next(table.rows(self._alarms, (name,), (name, math.inf)), None)
            if alarm is None:
                return
            if alarm.due > monotonic() or not count:
                self._sweep_by(alarm.due)
                return
            count -= 1
            if alarm.id:
                mail = self._failed_mail(alarm.actor, alarm.id)
                self._remove_failed(mail)
                self._repeat(mail)
                continue
            table.remove(self._alarms, alarm.key)
            actor = alarm.actor
            mailbox = self._mailboxes.get(actor) or self._new_mailbox(actor, actor)
            if not mailbox.turn:
                self._line_up(mailbox)
        if self._waiting_alarms(name) < ALARMS_WAITING_MAX:
            self._sweep_by(monotonic())
        else:
            self._classes[name].are_alarms_held = True

    def _waiting_alarms(self, name: str) -> int:
        """Count the due timers in lines. After a rollback, those of newer actors hold back none."""
        lines = [e for e in self._lines.values() if e.kind == "timer" and e.class_name == name]
        if self._classes[name].workers:
            lines = [each for each in lines if self._able(name, each.version, ())]
        return sum(len(each.mailboxes) for each in lines)

    def _release_alarms(self, name: str) -> None:
        if self._classes[name].are_alarms_held:
            self._sweep_by(monotonic())

    def _next_id(self) -> int:
        """Return a new id or revision. A restored state must not reuse those after its backup."""
        self._last_id = max(self._last_id + 1, generation())
        return self._last_id

    def _class(self, name: str) -> _Class:
        return self._classes.get(name) or self._classes.setdefault(name, _Class())

    def _has_room_for(self, names: Iterable[str]) -> bool:
        """Return whether these classes fit, if necessary in the place of unused ones."""
        if len({*self._classes, *names}) > CLASSES_MAX:
            # A worker that is being removed may still have turns of deleted actors.
            busy = {name for each in self._workers.values() for name in each.classes}
            self._classes = {n: c for n, c in self._classes.items() if c.is_used or n in busy}
        new = set(names) - self._classes.keys()
        return not new or len(self._classes) + len(new) <= CLASSES_MAX

    # Operators.

    @query
    def keys(self, class_name: str, prefix: str = "", after_key: str = "") -> list[str]:
        """Return a page of the keys of a class that begin with `prefix`. The last page is empty."""
        first = f"{class_name}/{prefix}"
        rows = table.rows(self._rows, max(first, f"{class_name}/{after_key}\0"))
        return [key_of(row.key) for row in islice(rows, KEYS_PER_PAGE) if row.key.startswith(first)]

    @query
    def actor(self, actor: str) -> StoredActor | None:
        """Return the actor "Class/key", or None if it has neither a state nor mail."""
        row, mailbox = self._row(actor), self._mailbox_of(actor)
        mails = len(mailbox.mails) if mailbox else 0
        found = StoredActor(row.state, row.version, row.timers, mails, self._failing(actor))
        return found if row.key or mails or found.failing else None

    @query
    def description(self, class_name: str) -> bytes:
        """Return the encoded `Description` from the newest worker of a class; empty without one."""
        return self._classes[class_name].description if class_name in self._classes else b""

    @query
    def status(self, class_name: str = "") -> ActorsStatus:
        """Return the figures, workers and running methods of all classes, or of one."""
        used = sorted(name for name, each in self._classes.items() if each.is_used)
        workers = [
            WorkerStatus(each.name, each.classes, len(each.turns), each.slots[0])
            for each in self._workers.values()
            if not each.has_left and class_name in ("", *each.classes)
        ]
        running = [each for each in self._running() if class_name in ("", each.class_name)]
        classes = [self._class_status(name) for name in ([class_name] if class_name else used)]
        shown = [self._classes[name] for name in used if class_name in ("", name)]
        actors = islice((actor for each in shown for actor in each.retrying_by_actor), FAILING_MAX)
        failing = [max(self._failing(each), key=lambda m: bool(m.next_wall)) for each in actors]
        return ActorsStatus(classes, workers, running[:RUNNING_MAX], failing)

    def _class_status(self, name: str) -> ActorClassStatus:
        found = self._classes.get(name) or _Class()
        lines = [line.mailboxes for line in self._lines.values() if line.class_name == name]
        waits = [now() - next(iter(mailboxes.values())) for mailboxes in lines]
        return ActorClassStatus(
            name=name,
            actors=found.actors,
            workers=len(found.workers),
            mails=found.mails,
            retrying=found.retrying,
            dead_letters=found.dead_letters,
            waiting_seconds=max([0.0, *waits]),
            completed=found.completed,
            failures=found.failures,
            crashes=found.crashes,
            raised=found.raised,
        )

    def _running(self) -> list[RunningMethod]:
        """Return the methods of the oldest turns, the longest first."""
        running = []
        for turn in islice(self._turns.values(), 10 * RUNNING_MAX):
            actor, worker = self._mailboxes[turn.mailbox].actor, self._workers[turn.worker].name
            method = "(cancelled)" if turn.is_void else self._mail(turn, turn.call_ids[0]).method
            seconds = max(0.0, now() - turn.began_wall)
            running.append(RunningMethod(class_of(actor), key_of(actor), method, worker, seconds))
        return sorted(running, key=attrgetter("seconds"), reverse=True)

    @query
    def quota(self) -> Quota:
        """Return the memory that actors and their mail may use, and the memory that they use."""
        return replace(self._quota)

    @raises(BadInput)
    def set_quota(self, limit_bytes: int) -> None:
        """Change the quota. A limit below the present use deletes nothing."""
        self._quota.set_limit(limit_bytes)

    def liferaft_metrics(self) -> Iterator[Gauge]:
        """Report the quota, and the figures of each class."""
        yield from self._quota.gauges()
        longest = {each.class_name: each.seconds for each in reversed(self._running())}
        for name in self._classes:
            each = self._class_status(name)
            for metric, description, value in (
                ("instances", "Actors that have a state.", each.actors),
                ("workers", "Workers that run a class.", each.workers),
                ("mails", "Mails that wait or run.", each.mails),
                ("retrying_mails", "Failed messages and timers.", each.retrying),
                ("dead_letters", "Mails that were given up.", each.dead_letters),
                ("waiting_seconds", "Wait of a mail for a worker.", each.waiting_seconds),
                ("running_seconds", "Duration of a running method.", longest.get(name, 0.0)),
                ("completed_mails", "Mails that were committed.", each.completed),
                ("failed_attempts", "Attempts that were undone.", each.failures),
                ("crashed_turns", "Turns that lost their worker.", each.crashes),
                ("raised_mails", "Declared exceptions of messages and timers.", each.raised),
            ):
                yield Gauge(f"liferaft_actor_{metric}", description, value, {"class": name})

    def _item_sizes(self) -> Iterator[int]:
        """Yield the sizes whose sum the quota must have. The simulator checks that."""
        yield from map(_row_bytes, table.rows(self._rows, ""))
        yield from map(mail_bytes, table.rows(self._failed, ()))
        yield from (_key_bytes(each.key) for each in table.rows(self._keys, ()))
        for mailbox in self._mailboxes.values():
            yield from map(mail_bytes, mailbox.mails.values())
        for client in self._clients.values():
            yield from map(_answer_bytes, client.answers)
            yield from map(_wait_bytes, client.waits)


HolderT = TypeVar("HolderT", _Client, _Worker)


def _present(holder: HolderT | None) -> HolderT:
    if holder is None or holder.has_left:
        raise Lost("the lease has ended")
    return holder


def _current(holder: HolderT | None) -> HolderT:
    # A backup has the clients and turns of its time, but not what they have done since.
    present = _present(holder)
    if present.generation != generation():
        raise Lost("the cluster was restored")
    return present


def _random_id() -> int:
    """Return an id that no other cluster gives out, so that call ids are unique among clusters."""
    return int(random() * 2**31) << 32 | int(random() * 2**32) | 1


def check_request(request: MailRequest) -> None:
    """Raise `BadInput` for a request that no state of the store can accept."""
    name, _, key = request.actor.partition("/")
    check_name("the name of the class", name)
    check_name("the key of the actor", key)
    check_name("the name of the method", request.method or request.kind)
    check_range("the size of the arguments in bytes", len(request.arguments), 0, VALUE_BYTES_MAX)
    if request.seconds is not None:
        check_seconds("the deadline", request.seconds)
    if request.idempotency_key:
        check_name("the idempotency key", request.idempotency_key)
        if request.kind != "message":
            raise BadInput("only a message can have an idempotency key. Nothing was changed")


def _next_call_ids(mailbox: _Mailbox) -> list[str]:
    """Return the mails for a turn. One that has crashed runs alone, to find out which is guilty."""
    call_ids: list[str] = []
    size_bytes = 0
    for mail in islice(mailbox.mails.values(), BATCH_ITEMS_MAX):
        if mail.crashes or size_bytes >= BATCH_BYTES_MAX:
            return call_ids or [mail.call_id]
        call_ids.append(mail.call_id)
        size_bytes += len(mail.arguments)
    return call_ids


def _sent(mails: Iterable[Mail], turn: _Turn) -> tuple[TurnMail, ...]:
    """Return mails as the worker of a turn gets them."""
    sent = []
    for mail in mails:
        seconds = mail.due - turn.given if mail.due else None
        sent.append(TurnMail(mail.call_id, mail.kind, mail.method, mail.arguments, seconds))
    return tuple(sent)


def _page(items: Iterable[ItemT], size_of: Callable[[ItemT], int]) -> list[ItemT]:
    page, size_bytes = [], 0
    for item in islice(items, BATCH_ITEMS_MAX):
        page.append(item)
        size_bytes += size_of(item)
        if size_bytes >= BATCH_BYTES_MAX:
            break
    return page


def _failed_timers(row: _Row) -> list[Mail]:
    return list(filter(attrgetter("failures"), row.timers))


def _by_due(timers: list[Mail]) -> tuple[Mail, ...]:
    return tuple(sorted(timers, key=attrgetter("due", "id")))


def _turn_bytes(turn: Turn) -> int:
    # Small mails cost time and not space, so each counts as a thousandth of a page at least.
    size_bytes = len(turn.state)
    for mail in turn.mails + turn.timers:
        size_bytes += BATCH_BYTES_MAX // 1000 + len(mail.arguments)
    return size_bytes


def _row_bytes(row: _Row) -> int:
    if not row.key:
        return 0
    return _ROW_BYTES + text_bytes(row.key) + len(row.state) + sum(map(mail_bytes, row.timers))


def _answer_bytes(answer: MailAnswer) -> int:
    return _ANSWER_BYTES + len(answer.body)


def _key_bytes(key: tuple[str, str]) -> int:
    return _KEY_BYTES + 2 * text_bytes(*key)


def _wait_bytes(actor: str) -> int:
    return _WAIT_BYTES + 2 * text_bytes(actor)
