"""`Switchboard`: the leader passes *direct queries* from clients to workers, without the log.

    client ---peek--> switchboard ---offers--> worker
                                  <--relay----

The leader first checks with a round of heartbeats that it is still the leader. It then gives the
query and the current state of the actor to a worker. A query only reads, so it is safe to run
again. Whenever a query would have to wait for a worker or move to another worker, the leader
answers `UseLog`, and the client submits the query through the log. So nothing in this module has to
survive a change of the leader.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from msgspec import Struct, field

from liferaft.actors.held_submits import HeldSubmits
from liferaft.actors.mail import (
    BATCH_BYTES_MAX,
    DIRECT_PREFIX,
    Done,
    Late,
    MailError,
    MailRequest,
    Offers,
    Report,
    Response,
    Turn,
    TurnMail,
    Undone,
    Unfit,
    UseLog,
    answer_bytes,
    check_request,
    class_of,
    key_of,
)
from liferaft.actors.status import FailedCall, RunningMethod
from liferaft.actors.store import ActorStore
from liferaft.actors.store.details import without_traceback
from liferaft.actors.store.direct import DirectCounts, DirectReader, Source
from liferaft.actors.store.failed import ERROR_CHARACTERS_MAX
from liferaft.actors.store.leases import public_name
from liferaft.actors.store.placement import FAILURE_SECONDS, StoredWorker
from liferaft.errors import BadInput, InvalidArgument
from liferaft.raft.types import NodeId
from liferaft.recipes.errors import Lost
from liferaft.recipes.queue import TRACEBACK_CHARACTERS_MAX
from liferaft.recipes.quota import MIB
from liferaft.replicated.object_api import now
from liferaft.replicated.serving.leader_part import PartHost
from liferaft.replicated.serving.waiting import CALL_BYTES_MAX
from liferaft.rpc.protocol.dispatch import Request, sees_details
from liferaft.rpc.wire.codec import encode, encode_raised
from liferaft.rpc.wire.frames import Reply, Working

OPEN_MAX: Final = 4096
OPEN_BYTES_MAX: Final = 64 * MIB
"""The limits for the number of unanswered queries, and for the size of their calls and states.

Further queries go through the log.
"""
CONGESTED_BYTES_MAX: Final = 4096
"""The largest direct reply to a client that is not reading from its connection.

With a larger reply, the query runs again through the log, where the store limits the unread replies
of each client.
"""
LEASE_CHECK_INTERVAL: Final = 0.25

_INDEX_SHIFT: Final = 20
"""Turn numbers are derived from the applied log index, shifted left by this many bits.

This allows a million direct queries between two log entries. That is enough, because each worker
adds an entry every second to renew its lease.
"""


class _Query(Struct, eq=False):
    """An unanswered direct query.

    `desk` and `turn` are set when the query is assigned to a worker, and `given` is the loop time
    of that moment.
    """

    call: Request
    mail: MailRequest
    size_bytes: int
    desk: "_Desk | None" = None
    turn: Turn | None = None
    given: float = 0.0
    revision: int | None = None
    has_other_code: bool = False


class _Desk(Struct, eq=False):
    """The leader's record of a worker that polls it for direct queries.

    `open` has the worker's unanswered queries, by the numbers of their turns.
    """

    worker_id: int
    name: str
    call_id_prefix: str
    poll: Request
    is_polling: bool = False
    # The arguments of the poll: the last turn that the worker has received, and the turns it holds.
    last: int = 0
    held: tuple[int, ...] = ()
    open: dict[int, _Query] = {}
    newest_turn: int = 0
    # The loop times of its recent failures.
    failures: deque[float] = field(default_factory=lambda: deque(maxlen=OPEN_MAX))


class _Confirmation(Struct, eq=False):
    """A query that waits until a majority has confirmed this leader."""

    on_end: Callable[[bool], None]

    def ready(self) -> None:
        self.on_end(True)

    def rejected(self, leader: NodeId | None) -> None:
        del leader
        self.on_end(False)


class Switchboard:
    """The `LeaderPart` of an `ActorStore`.

    Invariant: a query arrives, then a new round of heartbeats confirms this leader, and only then
    is the actor's state read. Only the worker that has received this state can answer the query.
    """

    def __init__(self, host: PartHost) -> None:
        store = host.hosted.instance
        assert isinstance(store, ActorStore)
        self._reader: Callable[[], DirectReader] = store._direct_reader  # noqa: SLF001 - not remote
        self._host = host
        self._signatures = host.hosted.interface.methods
        self._loop = asyncio.get_running_loop()
        self.methods: Final = {
            "peek": partial(self._serve, self._peek),
            "offers": partial(self._serve, self._offers),
            "relay": partial(self._serve, self._relay),
        }
        self.holder: Final = HeldSubmits(host, store, self._reader)
        self.counts: dict[str, DirectCounts] = {}
        # The key of these two dicts is the client's session and the number of its call.
        self._queries: dict[tuple[bytes, int], _Query] = {}
        self._answered = OrderedDict[tuple[bytes, int], None]()
        self._size_bytes = 0
        self._confirmed: list[_Query] = []
        self._desks: dict[int, _Desk] = {}
        self._last_number = 0
        self._lease_check: asyncio.TimerHandle | None = None
        host.driver.role_listeners.append(lambda _: self._give_up())

    def running(self) -> Iterator[RunningMethod]:
        """See `DirectStats`."""
        for query in self._queries.values():
            if query.desk is not None:
                mail = query.mail
                seconds = self._loop.time() - query.given
                name = class_of(mail.actor)
                yield RunningMethod(name, key_of(mail.actor), mail.method, query.desk.name, seconds)

    def held_by(self, worker_id: int) -> int:
        """See `DirectStats`."""
        return len(desk.open) if (desk := self._desks.get(worker_id)) else 0

    def _serve(self, handler: Callable[..., None], request: Request) -> None:
        call = request.call
        signature = self._signatures[call.method]
        try:
            self._host.hosted.new_calls[call.method].check(call.arguments)
            handler(request, *signature.arguments.decode(call.arguments))
        except (BadInput, InvalidArgument, Lost) as error:
            declared = signature.declared
            request.answer(encode_raised(call.number, error, declared, has_traceback=False))

    def _answer(self, request: Request, result: object) -> None:
        codec = self._signatures[request.call.method].result
        request.answer(encode(Reply(request.call.number, codec.pack(result))))

    def _peek(self, call: Request, mail: MailRequest) -> None:
        check_request(mail)
        if mail.kind != "query" or mail.time_left is None:
            raise BadInput("only a query with a deadline can bypass the log. Nothing was executed")
        key = _key_of(call)
        if query := self._queries.get(key):
            # The client has sent it again, perhaps on another connection.
            query.call.stop_waiting()
            added_bytes = len(call.frame) - len(query.call.frame)
            query.call = call
            query.size_bytes += added_bytes
            self._size_bytes += added_bytes
            if not call.wait(partial(self._abandon, query)):
                self._forget(query)
            elif self._has_headroom(0):
                call.push(encode(Working(call.call.number, is_waiting=True)))
            else:
                self._end(query, UseLog())
            return
        query = _Query(call, mail, len(call.frame))
        is_full = len(self._queries) >= OPEN_MAX or not self._has_headroom(query.size_bytes)
        # The client may have resent the call while the answer was on its way. That duplicate must
        # not run the method again.
        if is_full or key in self._answered:
            self._answer(call, UseLog())
        elif call.wait(partial(self._abandon, query)):
            self._queries[key] = query
            self._size_bytes += query.size_bytes
            self._host.driver.read(_Confirmation(partial(self._confirm, query)))

    def _has_headroom(self, size_bytes: int) -> bool:
        return self._size_bytes + size_bytes <= OPEN_BYTES_MAX

    def _confirm(self, query: _Query, is_confirmed: bool) -> None:
        if not is_confirmed:
            self._end(query, UseLog())
            return
        # Collect the queries that one round of heartbeats confirms, so that each worker gets its
        # share of them in one reply.
        if not self._confirmed:
            self._loop.call_soon(self._place_confirmed)
        self._confirmed.append(query)

    def _place_confirmed(self) -> None:
        queries, self._confirmed = self._confirmed, []
        if not self._host.is_serving:
            self._give_up()
        reader = self._reader()
        chosen: dict[_Desk, None] = {}
        with self._host.reading():
            for query in filter(self._is_open, queries):
                source = reader.source_of(query.mail.actor)
                if source and (desk := self._place(query, source)):
                    chosen[desk] = None
                else:
                    self._end(query, UseLog())
        for desk in chosen:
            self._deliver(desk)
        self._plan_lease_check()

    def _place(self, query: _Query, source: Source) -> _Desk | None:
        """Give a query to the least busy worker that has capacity, if there is one."""
        loads = {desk: load for each in source.workers for desk, load in self._load_of(each)}
        state_bytes = len(source.state or b"")
        if not loads or not self._has_headroom(state_bytes):
            return None
        desk = min(loads, key=loads.__getitem__)
        # Direct turns have negative numbers, to tell them from the turns in the log. A new leader
        # uses lower numbers than its predecessors: once it is confirmed, it has applied an entry of
        # its own term, so its applied index is higher.
        first = -(self._host.driver.applied_index << _INDEX_SHIFT)
        number = self._last_number = min(self._last_number - 1, first)
        mail, row = query.mail, source.row
        call_id = f"{desk.call_id_prefix}{number}"
        sent = TurnMail(
            call_id, "query", mail.method, mail.arguments, mail.time_left, 1, mail.trace
        )
        name = class_of(mail.actor)
        query.desk = desk
        query.turn = Turn(
            number, mail.actor, source.state, row.version, (), (sent,), source.headroom
        )
        query.given = self._loop.time()
        query.revision = row.revision
        query.has_other_code = len({each.classes[name] for each in source.workers}) > 1
        query.size_bytes += state_bytes
        self._size_bytes += state_bytes
        desk.open[number] = query
        desk.newest_turn = number
        self.counts.setdefault(name, DirectCounts()).mails += 1
        return desk

    def _load_of(self, worker: StoredWorker) -> Iterator[tuple[_Desk, tuple[int, int]]]:
        """Yield the desk and the load of a worker, unless it cannot take a query."""
        desk = self._desks.get(worker.id)
        if desk is None or not desk.poll.is_connected:
            return
        while desk.failures and desk.failures[0] < self._loop.time() - FAILURE_SECONDS:
            desk.failures.popleft()
        # Compare with `slots.commands`, which is at least the worker's concurrency, or 0 while it
        # hangs or stops. `slots.queries` would count direct queries twice, because the worker has
        # already subtracted those that it held at its last commit.
        if worker.queries + len(desk.open) < worker.slots.commands:
            failures = len(worker.failures) + len(desk.failures)
            yield desk, (len(worker.turns) + len(desk.open) + failures, -desk.newest_turn)

    def _offers(self, call: Request, worker_id: int, last: int, held: tuple[int, ...]) -> None:
        # The desk keeps the call in memory, so its size needs a limit.
        if len(call.frame) > CALL_BYTES_MAX:
            raise InvalidArgument(f"a request for offers may have only {CALL_BYTES_MAX} bytes")
        worker = self._reader().placement.require_live(worker_id)
        desk = self._desks.get(worker_id)
        if desk is None:
            prefix = DIRECT_PREFIX + public_name(worker_id)
            desk = self._desks[worker_id] = _Desk(worker_id, worker.name, prefix, call)
            self._check_leases()
        elif call.session == desk.poll.session and call.call.number < desk.poll.call.number:
            # This is a delayed duplicate of an older poll, and must not replace the current poll.
            self._answer(call, Offers([], ()))
            return
        is_repeated = desk.is_polling
        self._end_poll(desk)
        desk.poll = call
        desk.last = last
        desk.held = held
        desk.is_polling = call.wait(partial(self._end_poll, desk))
        self._deliver(desk)
        if is_repeated:
            call.push(encode(Working(call.call.number, is_waiting=True)))

    def _deliver(self, desk: _Desk) -> None:
        """Answer a worker's poll, if there are new queries for it or queries it must cancel."""
        if not desk.is_polling:
            return
        turns = []
        size_bytes = 0
        for number, query in desk.open.items():
            if number < desk.last and query.turn and size_bytes < BATCH_BYTES_MAX:
                turns.append(query.turn)
                size_bytes += query.size_bytes
        void = tuple(each for each in desk.held if each not in desk.open)
        if turns or void:
            self._end_poll(desk)
            self._answer(desk.poll, Offers(turns, void))
            desk.poll.flush()

    def _end_poll(self, desk: _Desk) -> None:
        if desk.is_polling:
            desk.is_polling = False
            desk.poll.stop_waiting()

    def _relay(self, call: Request, worker_id: int, reports: list[Report]) -> None:
        if desk := self._desks.get(worker_id):
            for report in reports:
                if query := desk.open.get(report.turn):
                    self._end(query, self._outcome_of(query, report))
            desk.held = tuple(each for each in desk.held if each in desk.open)
        self._answer(call, None)

    def _outcome_of(self, query: _Query, report: Report) -> Response | UseLog:
        """Turn a worker's report into the client's answer, and update the statistics.

        The answer is the same as for a query in the log, or `UseLog` if the query must run again.
        """
        if isinstance(report, Late):
            text = self._reader().placement.why_not_started(query.mail.actor)
            return Response(0, MailError("not_started", text))
        if not isinstance(report, (Done, Undone)):
            return UseLog()
        if isinstance(report, Unfit) and query.has_other_code:
            return UseLog()
        if query.call.is_congested and answer_bytes(report.answer) > CONGESTED_BYTES_MAX:
            return UseLog()
        if isinstance(report, Done):
            self._counts_of(query).completed += 1
            self._counts_of(query).recent.note(self._now_wall())
        else:
            self._count_failure(query, report.error, report.traceback)
        response = Response(0, report.answer, query.revision)
        return response if sees_details(query.call.roles) else without_traceback(response)

    def _counts_of(self, query: _Query) -> DirectCounts:
        return self.counts[class_of(query.mail.actor)]

    def _now_wall(self) -> float:
        with self._host.reading():
            return now()

    def _count_failure(self, query: _Query, error: str, traceback: str = "") -> None:
        assert query.desk is not None
        self._counts_of(query).failures += 1
        failure = FailedCall(
            key_of(query.mail.actor),
            query.mail.method,
            self._now_wall(),
            error[:ERROR_CHARACTERS_MAX],
            traceback[-TRACEBACK_CHARACTERS_MAX:],
        )
        self._counts_of(query).recent.note(failure.failed_wall, failure)
        query.desk.failures.append(self._loop.time())

    def _is_open(self, query: _Query) -> bool:
        return self._queries.get(_key_of(query.call)) is query

    def _end(self, query: _Query, outcome: Response | UseLog) -> None:
        if self._is_open(query):
            query.call.stop_waiting()
            self._forget(query)
            self._answer(query.call, outcome)
            self._answered[_key_of(query.call)] = None
            if len(self._answered) > OPEN_MAX:
                self._answered.popitem(last=False)

    def _abandon(self, query: _Query) -> None:
        """Forget a query whose caller has left, and let its worker cancel it."""
        query.call.stop_waiting()
        self._forget(query)
        if query.desk is not None:
            if self._loop.time() - query.given >= (query.mail.time_left or 0):
                self._count_failure(query, "the query has not ended before its deadline")
            self._deliver(query.desk)

    def _forget(self, query: _Query) -> None:
        del self._queries[_key_of(query.call)]
        self._size_bytes -= query.size_bytes
        if query.desk is not None and query.turn is not None:
            del query.desk.open[query.turn.number]
            self._counts_of(query).mails -= 1

    def _plan_lease_check(self) -> None:
        if self._lease_check is None and self._queries:
            self._lease_check = self._loop.call_later(LEASE_CHECK_INTERVAL, self._tick)

    def _tick(self) -> None:
        self._lease_check = None
        if self._host.is_serving:
            self._check_leases()
        else:
            self._give_up()
        self._plan_lease_check()

    def _check_leases(self) -> None:
        """Send the queries of the workers whose leases have ended to the log."""
        workers = self._reader().placement.workers
        for desk in [each for key, each in self._desks.items() if key not in workers]:
            for query in list(desk.open.values()):
                self._counts_of(query).crashes += 1
                self._end(query, UseLog(has_crashed=True))
            self._close(desk)

    def _give_up(self) -> None:
        """Send all queries to the log, because this node no longer serves them."""
        for query in list(self._queries.values()):
            self._end(query, UseLog())
        for desk in list(self._desks.values()):
            self._close(desk)

    def _close(self, desk: _Desk) -> None:
        del self._desks[desk.worker_id]
        if desk.is_polling:
            self._end_poll(desk)
            # After this empty answer, the worker polls again, and gets a redirect or `Lost`.
            self._answer(desk.poll, Offers([], ()))


def _key_of(call: Request) -> tuple[bytes, int]:
    return call.session, call.call.number
