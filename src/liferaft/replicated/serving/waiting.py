"""The queries that wait on one node until they have an answer.

A query has no answer while it raises `NotYet`. A watched query (`rpc.client.watch`) also has no
answer while its result equals the one that the client has seen. The dispatchers pass each query
to `WaitingQueries` after the usual confirmation of the read. Later evaluations need no further
confirmation: every later state of this node is committed, and newer than the start of the call.

Equal calls form a group, which is evaluated once for all of its clients. A group is woken when one
of its keys changes (`wakeups`). Woken groups are evaluated and answered in short time slices, so
that waking 100,000 queries does not delay the heartbeats.

A query that blocks the node for longer than an election timeout must not wait. The election would
send it to the next leader, where it would be evaluated again, and so on without end.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from functools import partial
from operator import attrgetter
from typing import Final

import msgspec

from liferaft.cluster.admin.interface import QueryCounts
from liferaft.cluster.engine.apply_queue import SLICE
from liferaft.cluster.engine.driver import Driver
from liferaft.errors import InvalidArgument, InvariantViolated, NotYet, Overloaded, UsageError
from liferaft.raft.state import Follower, Leader
from liferaft.raft.types import NodeId
from liferaft.replicated.blob import LOADED
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.query_guard import QueryGuard
from liferaft.replicated.serving.query_queue import QueryQueue
from liferaft.replicated.wakeups import Keys, RangeKey, named_keys
from liferaft.rpc.context.reads import READ_MODE_MARK, SEEN_KEY, WATCH_MARK, result_digest
from liferaft.rpc.protocol.dispatch import Request
from liferaft.rpc.transport.frames import joined
from liferaft.rpc.wire.buffers import CallFrame, renumbered
from liferaft.rpc.wire.codec import encode, encode_failure
from liferaft.rpc.wire.frames import Call, Failure, Reply, Working, is_poll

QUERIES_MAX: Final = 100_000
"""The maximum number of waiting queries on one node."""

CALL_BYTES_MAX: Final = 64 * 1024
"""The maximum size of a call that waits, with its arguments and metadata."""

STORED_BYTES_MAX: Final = 128 * 1024 * 1024
"""The maximum size of the calls and keys of all waiting queries on one node."""

KEY_BYTES: Final = 400
"""The estimated memory for one key of a query, which counts towards `STORED_BYTES_MAX`."""

CHECK_VARIABLE: Final = "LIFERAFT_CHECK_CHANGED"
"""If this environment variable is 1, a node process checks for commands that forgot to call
`liferaft.changed`."""

_answer_decoder: Final = msgspec.msgpack.Decoder(Reply | Failure)


class _Query(msgspec.Struct, frozen=True):
    """The parts of a call that determine its result."""

    object: str
    method: str
    arguments: bytes


class _Evaluation(msgspec.Struct, frozen=True):
    """The outcome of a query. `reply` is None after `NotYet`; only watches have a `digest`.

    `seconds` is the time that the query took.
    """

    reply: CallFrame | None
    digest: str | None
    keys: tuple[Hashable, ...]
    seconds: float

    def answer(self, seen: str) -> CallFrame | None:
        """Return the reply, or None if the client must keep waiting.

        `seen` is the digest of the last result that the client received.
        """
        return None if self.digest == seen else self.reply


class _Group(msgspec.Struct, eq=False):
    """The clients that wait for the same query, and have seen the same result."""

    query: _Query
    seen: str
    is_poll: bool
    keys: tuple[Hashable, ...] = ()
    waiters: dict["_Waiter", None] = {}

    def __iter__(self) -> Iterator[Request]:
        return (waiter.request for waiter in self.waiters)


_is_of_polls: Final = attrgetter("is_poll")


class _Waiter(msgspec.Struct, eq=False):
    """One waiting call of a client. `key` is its session and its number.

    `group` is None once its reply is queued for sending.
    """

    request: Request
    key: tuple[bytes, int]
    group: _Group | None = None
    expiry: asyncio.TimerHandle | None = None


class WaitingQueries:
    """Keeps the waiting queries of all objects of a node, and answers or redirects them.

    `work_clock` measures the time slices; see `Driver`. With `checks_changed`, all waiting queries
    are evaluated after each command and timer, to find a forgotten `liferaft.changed`.
    """

    def __init__(
        self,
        machine: ReplicatedMachine,
        driver: Driver,
        addresses: Mapping[NodeId, str],
        *,
        queue: QueryQueue,
        guard: QueryGuard,
        counts: QueryCounts,
        work_clock: Callable[[], float],
        checks_changed: bool,
    ) -> None:
        self._machine = machine
        self._driver = driver
        self._addresses = addresses
        self._queue = queue
        self._guard = guard
        self._counts = counts
        self._work_clock = work_clock
        self._checks_changed = checks_changed
        self._loop = asyncio.get_running_loop()
        self._election_timeout = driver.core.state.config.election_timeout
        self._waiters: dict[tuple[bytes, int], _Waiter] = {}
        self._needing_leader: dict[_Waiter, None] = {}
        self._groups: dict[tuple[_Query, str], _Group] = {}
        self._by_key: dict[Hashable, dict[_Group, None]] = {}
        self._keyless: dict[_Group, None] = {}
        self._stored_bytes = 0
        self._woken: OrderedDict[_Group, None] = OrderedDict()
        # The replies that `_run_slice` has yet to send. A reply of None means that the client is
        # redirected.
        self._answers: deque[tuple[_Waiter, CallFrame | None]] = deque()
        # A cache of query results, so that equal calls are evaluated only once. It is cleared
        # whenever the state may have changed.
        self._evaluations: dict[_Query, _Evaluation] = {}
        self._applied_index = 0
        machine.wakeups.awaited = self._by_key
        machine.blobs.on_loaded = self._wake_for_blobs

    # Adding and removing calls.

    def answer(self, request: Request, *, needs_leader: bool) -> CallFrame | None:
        """Answer a confirmed query and return the reply, or let the query wait and return None.

        A waiting query that `needs_leader` is redirected when this node no longer leads.
        """
        call = request.call
        if call.method.endswith(WATCH_MARK):
            reply = self._add(request, None, needs_leader=needs_leader)
        else:
            keys: Keys = {}
            began = self._work_clock()
            reply = self._execute(call, keys, (request,))
            if reply is None:
                evaluation = _Evaluation(None, None, tuple(keys), self._work_clock() - began)
                reply = self._add(request, evaluation, needs_leader=needs_leader)
        if reply is not None:
            request.answer_or_drop(reply)
        return reply

    def _add(
        self, request: Request, evaluation: _Evaluation | None, *, needs_leader: bool
    ) -> CallFrame | None:
        """Let a query wait or refuse it, unless it has a reply; return that reply."""
        if self._driver.after_applying is None:
            self._activate()
        call = request.call
        waiter = _Waiter(request, (request.session, call.number))
        earlier = self._waiters.get(waiter.key)
        if earlier is not None:
            # The client has resent the call. Answer on the connection that it used last.
            self._remove(earlier)
        if len(request.frame) > CALL_BYTES_MAX:
            text = (
                f"{call.method}: the call has {len(request.frame)} bytes, but a query that waits or"
                f" is watched may have only {CALL_BYTES_MAX}: pass smaller arguments"
            )
            return encode_failure(call.number, InvalidArgument(text))
        query = _Query(call.object.partition(READ_MODE_MARK)[0], call.method, bytes(call.arguments))
        seen = (call.metadata or {}).get(SEEN_KEY, "")
        if evaluation is not None:
            self._evaluations[query] = evaluation
        reply, keys = self._reply_to(query, seen, (request,))
        if reply is not None:
            return renumbered(reply, call.number)
        size_bytes = self._stored_bytes + len(request.frame) + KEY_BYTES * len(keys)
        if len(self._waiters) >= QUERIES_MAX or size_bytes > STORED_BYTES_MAX:
            request.refuse(_too_many())
        elif request.wait(partial(self._abandon, waiter)):
            # Most polls are answered before their clients resend them, and need no such notice.
            if earlier is not None or not is_poll(call):
                request.push(encode(Working(call.number, is_waiting=True)))
            group = self._groups.setdefault((query, seen), _Group(query, seen, is_poll(call)))
            self._set_keys(group, keys)
            self._keep(waiter, group, needs_leader=needs_leader)
        return None

    def _keep(self, waiter: _Waiter, group: _Group, *, needs_leader: bool) -> None:
        request = waiter.request
        waiter.group = group
        group.waiters[waiter] = None
        self._waiters[waiter.key] = waiter
        self._stored_bytes += len(request.frame)
        self._counts.waiting = len(self._waiters)
        if needs_leader:
            self._needing_leader[waiter] = None
        if request.deadline is not None:
            # The client raises `DeadlineExceeded` itself, so at the deadline the node drops the
            # call without a reply.
            waiter.expiry = self._loop.call_at(request.deadline, self._remove, waiter)

    def _abandon(self, waiter: _Waiter) -> None:
        """Forget a call that was cancelled, or whose connection has ended."""
        if waiter.request.is_connected:
            self._remove(waiter)
        else:
            # A connection may have had thousands of queries, so remove them in slices.
            self._answers.append((waiter, None))
            self._queue.run_later(self._run_slice)

    def _remove(self, waiter: _Waiter) -> None:
        """Forget a call without answering it."""
        del self._waiters[waiter.key]
        self._needing_leader.pop(waiter, None)
        self._stored_bytes -= len(waiter.request.frame)
        self._counts.waiting = len(self._waiters)
        waiter.request.stop_waiting()
        if waiter.expiry is not None:
            waiter.expiry.cancel()
        group = waiter.group
        if group is not None:
            del group.waiters[waiter]
            if not group.waiters:
                self._remove_group(group)

    def _remove_group(self, group: _Group) -> None:
        del self._groups[group.query, group.seen]
        self._set_keys(group, ())
        del self._keyless[group]
        self._woken.pop(group, None)

    def _set_keys(self, group: _Group, keys: tuple[Hashable, ...]) -> None:
        """Replace the keys of a group, which may differ at each evaluation."""
        self._keyless.pop(group, None)
        for key in group.keys:
            del self._by_key[key][group]
            if not self._by_key[key]:
                del self._by_key[key]
                if type(key) is RangeKey:
                    key.feed.remove(key)
        self._stored_bytes += KEY_BYTES * (len(keys) - len(group.keys))
        group.keys = keys
        for key in keys:
            if type(key) is RangeKey and key not in self._by_key:
                key.feed.add(key)
            self._by_key.setdefault(key, {})[group] = None
        if not keys:
            self._keyless[group] = None

    # Waking the queries whose result may have changed.

    def _activate(self) -> None:
        """Start to look for changes in each cycle of the driver, as long as queries wait."""
        self._driver.after_applying = self._wake
        self._applied_index = self._driver.applied_index
        self._machine.wakeups.wakes_all = False
        self._machine.wakeups.check = self._check_changed if self._checks_changed else None
        self._loop.call_later(self._election_timeout / 2, self._tick)

    def _tick(self) -> None:
        """Call `_wake` periodically, until no query waits any more.

        This detects a leader that has gone silent, even while the driver is idle.
        """
        self._wake()
        if self._waiters:
            self._loop.call_later(self._election_timeout / 2, self._tick)
        else:
            self._driver.after_applying = self._machine.wakeups.check = None

    def _wake_for_blobs(self) -> None:
        self._evaluations.clear()
        if LOADED in self._by_key:
            self._machine.wakeups.changed[LOADED] = None
            self._wake()

    def _wake(self) -> None:
        """Queue the groups whose result may have changed, and the calls to redirect."""
        self._evaluations.clear()
        driver, wakeups = self._driver, self._machine.wakeups
        if wakeups.wakes_all:
            wakeups.wakes_all = False
            self._woken.update(dict.fromkeys(self._groups.values()))
        for feed in wakeups.feeds.values():
            feed.wake()
        if wakeups.changed:
            for key in wakeups.changed:
                self._woken.update(self._by_key.get(key, {}))
            wakeups.changed.clear()
        if self._keyless and self._applied_index != driver.applied_index:
            self._applied_index = driver.applied_index
            self._woken.update(self._keyless)
        if not self._answers:
            if self._is_cut_off():
                self._answers.extend((waiter, None) for waiter in self._waiters.values())
            elif self._needing_leader and driver.core.role != "leader":
                self._answers.extend((waiter, None) for waiter in self._needing_leader)
        # A user's query may be slow, so the replies and the write of this cycle go first.
        if self._answers or not all(map(_is_of_polls, self._woken)):
            self._queue.run_later(self._run_slice)
        elif self._woken:
            self._queue.run_work(self._run_slice)

    def _is_cut_off(self) -> bool:
        """Return whether the cluster may apply commands that this node does not apply."""
        driver = self._driver
        if driver.is_stopped or driver.halt is not None or self._machine.versions.is_inactive:
            return True
        # A leader without a quorum steps down by itself. A learner never starts an election, so it
        # may still name a leader that has been silent for a long time.
        role = driver.core.state.role
        if not isinstance(role, Follower) or role.leader is None:
            return not isinstance(role, Leader)
        is_leader_silent = self._loop.time() > role.contact + self._election_timeout
        # A follower that cannot write still receives heartbeats, but no further entries.
        return is_leader_silent or driver.core.is_disk_stalled()

    def _run_slice(self) -> None:
        if self._driver.is_stopped:
            self._woken.clear()  # The driver may have stopped in the middle of a command.
        until = self._work_clock() + SLICE
        while self._answers or self._woken:
            if self._answers:
                self._send(*self._answers.popleft())
            else:
                self._evaluate_group(self._woken.popitem(last=False)[0])
            if self._work_clock() >= until:
                break
        self._evaluations.clear()
        if self._woken or self._answers:
            self._queue.run_later(self._run_slice)

    def _evaluate_group(self, group: _Group) -> None:
        reply, keys = self._reply_to(group.query, group.seen, group)
        if reply is None:
            self._set_keys(group, keys)
            if self._stored_bytes <= STORED_BYTES_MAX:
                return
            reply = encode_failure(0, _too_many())
        self._remove_group(group)
        for waiter in group.waiters:
            waiter.group = None
            self._answers.append((waiter, reply))

    def _send(self, waiter: _Waiter, reply: CallFrame | None) -> None:
        if self._waiters.get(waiter.key) is not waiter:
            return  # The call was cancelled or resent while its answer was queued.
        self._remove(waiter)
        request = waiter.request
        if reply is not None:
            request.answer_or_drop(renumbered(reply, request.call.number))
            if is_poll(request.call):
                request.flush()  # A client has one poll, so no further reply would join this one.
        elif (leader := self._driver.core.leader) is None or self._is_cut_off():
            request.redirect(None)
        else:
            request.redirect(self._addresses.get(leader))

    # Evaluation.

    def _reply_to(
        self, query: _Query, seen: str, requests: Iterable[Request]
    ) -> tuple[CallFrame | None, tuple[Hashable, ...]]:
        """Return the reply for `requests`, None if they must wait; and the keys of the query."""
        evaluation = self._evaluations.get(query)
        if evaluation is None:
            evaluation = self._evaluations[query] = self._evaluate(query, requests)
        if evaluation.seconds > self._election_timeout and evaluation.answer(seen) is None:
            # Measure again, because a pause of the process makes any query look slow.
            evaluation = self._evaluations[query] = self._evaluate(query, requests)
            if evaluation.seconds > self._election_timeout and evaluation.answer(seen) is None:
                return encode_failure(0, self._too_slow(query, evaluation.seconds)), ()
        return evaluation.answer(seen), evaluation.keys

    def _too_slow(self, query: _Query, seconds: float) -> UsageError:
        return UsageError(
            f"{query.object}.{query.method.removesuffix(WATCH_MARK)} cannot wait or be watched: it"
            f" takes {seconds:.2f} s, which is longer than the election timeout of"
            f" {self._election_timeout:g} s. Nothing was changed. Wait with a quick query, such as"
            " one that returns a revision, and then call this one"
        )

    def _evaluate(self, query: _Query, requests: Iterable[Request] = ()) -> _Evaluation:
        method = query.method.removesuffix(WATCH_MARK)
        call = Call(0, 0, query.object, method, None, msgspec.Raw(query.arguments))
        keys: Keys = {}
        began = self._work_clock()
        reply = self._execute(call, keys, requests)
        digest = None if reply is None or method == query.method else _digest(reply)
        return _Evaluation(reply, digest, tuple(keys), self._work_clock() - began)

    def _execute(self, call: Call, keys: Keys, requests: Iterable[Request]) -> CallFrame | None:
        """Return the reply of a query, None after `NotYet`. Its keys are added to `keys`."""
        token = named_keys.set(keys)
        self._guard.begin(requests)
        try:
            return self._machine.execute_query(call)
        except NotYet:
            return None
        finally:
            self._guard.end()
            named_keys.reset(token)

    def _check_changed(self, command: str) -> None:
        """Raise `InvariantViolated` if a query that was not woken has an answer."""
        wakeups = self._machine.wakeups
        if wakeups.wakes_all:
            return
        for group in self._groups.values():
            if not group.keys or group in self._woken or wakeups.changed.keys() & group.keys:
                continue
            if LOADED in group.keys:
                continue  # The end of the read wakes it.
            if any(type(key) is RangeKey for key in group.keys):
                continue  # Its feed wakes it, but not for each empty page that it could return.
            query = group.query
            if self._evaluate(query).answer(group.seen) is not None:
                raise InvariantViolated(
                    f"forgotten liferaft.changed: after {command}, the waiting query"
                    f" {query.object}."
                    f"{query.method.removesuffix(WATCH_MARK)} has an answer, but was not woken. The"
                    f" query depends on {', '.join(map(repr, group.keys))}. Pass one of these keys"
                    f" to liferaft.changed() in {command}, or add the missing key to"
                    " liferaft.depends_on() in the query"
                )


def _digest(reply: CallFrame) -> str | None:
    """Return the digest of a result. Return None for a failure, so that it is always sent."""
    try:
        answer = _answer_decoder.decode(joined(reply))
    except RecursionError:
        return None  # `Request.answer` tells the client that the result is nested too deeply.
    return result_digest(answer.result) if isinstance(answer, Reply) else None


def _too_many() -> Overloaded:
    return Overloaded(
        f"the query cannot wait: a node keeps at most {QUERIES_MAX} waiting queries, with"
        f" {STORED_BYTES_MAX} bytes of arguments and keys. Try again later, or spread the queries"
        ' over the nodes with reads="follower"'
    )
