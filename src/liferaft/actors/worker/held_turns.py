"""`HeldTurns`: the turns that a worker holds under its present lease, and its free slots.

A turn ends in the worker when it has no next mail. `_end` then gives the mails that have not begun
back to the store. These events end a turn before its last mail:

    event                                              running method     see
    the turn has lasted for 0.25 s                     has ended          `RunningTurn.next_mail`
    its waiting reports fill a commit                  is committed       `Outbox.put`
    a mail has deleted the actor                       has ended          `RunningTurn._keep`
    a mail does not fit the class                      has not begun      `RunningTurn._report_of`
    a page does not fit the class                      is undone          `RunningTurn._report_of`
    the page that a query needs was dropped            runs again         `TurnPages._accept`
    the application's event loop hangs                 has not begun      `HangWatch`
    the worker stops                                   is committed       `finish`
    the method reaches the time limit                  fails              `TurnRunner._run_turn`
    the caller of a query has left                     fails              `_abandon_query`
    the worker is interrupted by a second signal       is undone          `interrupt`
    the actor was deleted from outside                 is ignored         `cancel_void`
    the lease has ended                                counts as a crash  `forget_all`

The module `actors.store.reports` says when the store ends its record of the turn.
"""

import asyncio
import enum
import math
from collections import Counter
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from liferaft.actors.mail import GivenBack, Receipt, Report, Slots, Turn, class_of
from liferaft.actors.worker.headroom import Headroom
from liferaft.actors.worker.outbox import Outbox
from liferaft.actors.worker.pages import PageCache
from liferaft.actors.worker.runner import TurnRunner, WorkerSetup
from liferaft.actors.worker.turn import Host, RunningTurn, log
from liferaft.errors import DeadlineExceeded
from liferaft.recipes.helpers.base import RELEASE_WAIT

CONCURRENCY_MAX: Final = 1000
"""The highest allowed `concurrency`.

It also limits the extra slots that a worker offers while its methods wait for queries.
"""
OVERTIME: Final = 1.0
"""The worker cancels a query that still runs this many seconds after its deadline."""


class Phase(enum.Enum):
    """The phases of a worker, in their order."""

    WORKING = enum.auto()
    """The worker accepts new turns."""
    FINISHING = enum.auto()
    """The worker finishes its running methods. It accepts only queries, which they may wait for."""
    LEAVING = enum.auto()
    """No method runs. The worker commits its last reports, and removes itself from the store."""


class HeldTurns:
    """Tracks each turn from its arrival to its end, and counts the slots that are in use.

    Invariant: a method's report reaches the outbox only while the worker holds its turn. The
    reports of a held turn are complete, so that they also end the turn in the store.
    """

    def __init__(self, setup: WorkerSetup, outbox: Outbox) -> None:
        self._setup = setup
        self._outbox = outbox
        self.relays: Final = Outbox()
        """The reports of direct queries, which need no commit."""
        self._headroom = Headroom()
        self._host = Host(
            setup.client,
            setup.threads,
            setup.background,
            self._headroom,
            PageCache(),
            self._report_from_method,
            partial(setup.background.post, self._note_waiting),
        )
        self.runner: Final = TurnRunner(
            setup, outbox, self._note_report, self._end, self.wait_relayed
        )
        self._phase = Phase.WORKING
        # The held turns. For a query with a deadline, the value is the timer that cancels it.
        self._turns: dict[RunningTurn, asyncio.TimerHandle | None] = {}
        self._late_calls = _LateCalls(setup, self._send, self._turns)
        # Two kinds of turn use no slot. `_waiting` has the turns whose methods wait for queries,
        # with the number of those queries. `_abandoned` has the queries whose callers have left.
        self._waiting = Counter[RunningTurn]()
        self._abandoned: set[RunningTurn] = set()
        # The turns that were running at the start of the phase FINISHING.
        self._last_turns: list[RunningTurn] = []
        self._offered = Slots(0, 0)
        # `_queries` counts all held queries, and `_direct` has those that bypass the log. The store
        # does not know about direct queries, so the worker subtracts them from the slots that it
        # offers. `_withheld` is the number that it subtracted in the last commit.
        self._queries = 0
        self._direct: dict[RunningTurn, None] = {}
        self._withheld = 0

    @property
    def is_busy(self) -> bool:
        """Whether the worker holds a turn."""
        return bool(self._turns)

    @property
    def has_unbegun_mail(self) -> bool:
        """Whether a turn has mails that have not begun, so that further reports may come soon."""
        return any(each.needs_return for each in self._turns)

    @property
    def _takes_turns(self) -> bool:
        return self._phase is Phase.WORKING and not self.runner.hang_watch.is_hanging

    def offer_slots(self) -> Slots:
        """Return the numbers of slots that the next commit offers to the store."""
        slots = self._slots()
        self._withheld = min(len(self._direct), slots.queries)
        self._offered = Slots(slots.commands, slots.queries - self._withheld)
        return self._offered

    def direct_numbers(self) -> tuple[int, ...]:
        """Return the turn numbers of the direct queries that have not been cancelled."""
        return tuple(each.number for each in self._direct if each.interruption is None)

    async def wait_relayed(self) -> None:
        """Wait briefly until the leader has received the reports of all finished direct queries.

        If the worker leaves before a report has arrived, that query runs again.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(RELEASE_WAIT):
                await self.relays.is_committed.wait()

    def begin(self, given: Turn, received: float) -> None:
        """Start a turn, or give it back if the worker cannot run it now.

        `received` is the time at which the turn arrived.
        """
        self._headroom.free = given.room
        turn = RunningTurn(given, self._setup.classes[class_of(given.actor)], self._host, received)
        is_stopping = not self._takes_turns and not (turn.is_query and self._slots().queries)
        if is_stopping or self._lacks_query_slot(turn):
            self._send(turn, GivenBack(turn.number))
            return
        if turn.is_direct:
            self._direct[turn] = None
        if turn.is_query:
            self._queries += 1
            self._return_withheld()
        expiry = None
        if turn.is_query and turn.late_at < math.inf:
            seconds = max(turn.late_at - self._setup.client.process.monotonic(), 0) + OVERTIME
            expiry = asyncio.get_running_loop().call_later(seconds, self._abandon_query, turn)
        self._turns[turn] = expiry
        self._late_calls.watch(turn)
        self.runner.start(turn)

    def _lacks_query_slot(self, turn: RunningTurn) -> bool:
        """Return whether a query has arrived although all slots for queries are taken.

        The store assigns the queries in the log, and the leader's `Switchboard` assigns the direct
        queries. Both can choose the same free slot.
        """
        if not turn.is_query or not (turn.is_direct or self._direct):
            return False
        return self._queries >= self._setup.concurrency and self._queries >= self._slots().queries

    async def finish(self) -> None:
        """Enter the phase FINISHING: let the running methods end, and begin no further mail."""
        self._phase = Phase.FINISHING
        self._last_turns = list(self._turns)
        if actors := [turn.actor for turn in self._last_turns]:
            log.info("waiting for %d running methods, such as of %r", len(actors), actors[0])
        for turn in self._turns:
            turn.takes_no_more_mail = True
        self._outbox.needs_commit.set()
        await self.runner.join_threads()

    def leave(self) -> None:
        """Enter the phase LEAVING: give back each turn that still arrives."""
        self._phase = Phase.LEAVING

    def interrupt(self) -> bool:
        """Interrupt all held turns, and return whether there are any. Any thread may call this."""
        turns = self._turns.copy()
        for turn in turns:
            turn.interrupt(asyncio.CancelledError())
        return bool(turns)

    def note_commit(self, reports: list[Report], receipt: Receipt) -> None:
        """Act on the store's answer to a commit."""
        self._headroom.note_commit(reports, receipt.room)
        if receipt.void:
            self.cancel_void(receipt.void)
        if withdrawn := set(receipt.withdrawn):
            for turn in self._turns:
                for report in turn.drop_withdrawn(withdrawn):
                    self._outbox.add(turn, report)

    def cancel_void(self, numbers: Collection[int]) -> None:
        """Cancel the turns whose actors were deleted, or whose queries were withdrawn."""
        for turn in self._turns:
            if turn.number not in numbers or turn.interruption is not None:
                continue
            if turn.is_query:
                self._abandon_query(turn)
            else:
                self.runner.cancel(turn)

    def forget_all(self) -> None:
        """Cancel all turns and drop their reports, because the lease has ended."""
        for turn, expiry in self._turns.items():
            turn.takes_no_more_mail = True
            self.runner.cancel(turn)
            self.runner.note_lost(turn)
            if expiry is not None:
                expiry.cancel()
        self._turns.clear()
        self._late_calls.plan(math.inf)
        self._outbox.clear()
        self.relays.clear()
        self._direct.clear()
        self._queries = 0
        self._headroom.clear()
        # Replace the cache instead of clearing it, because a method that still runs could add a
        # page from the old lease.
        self._host = replace(self._host, cache=PageCache())

    def _abandon_query(self, turn: RunningTurn) -> None:
        """Cancel a query whose caller has left, and free its slot even if its thread continues."""
        turn.interrupt(DeadlineExceeded("the caller no longer waits for this query"))
        self.runner.cancel(turn)
        self._abandoned.add(turn)
        self._note_free_slot()

    def _end(self, turn: RunningTurn) -> None:
        if turn.needs_return:
            self._note_report(turn, GivenBack(turn.number))
        self._abandoned.discard(turn)
        if turn.is_query and turn in self._turns:
            self._queries -= 1
        if expiry := self._turns.pop(turn, None):
            expiry.cancel()
        if turn in self._direct:
            del self._direct[turn]
            self._return_withheld()

    def _return_withheld(self) -> None:
        """Request a commit to offer the slots that finished direct queries have freed.

        This is urgent only if the store has filled all the query slots that it was offered.
        Otherwise the next regular commit is early enough.
        """
        direct = len(self._direct)
        if self._withheld > direct and self._queries - direct >= self._offered.queries:
            self._outbox.needs_commit.set()

    def _slots(self) -> Slots:
        without_slot = self._waiting.keys() | self._abandoned
        queries = sum(turn.is_query for turn in without_slot)
        for_commands = self._setup.concurrency + min(len(without_slot) - queries, CONCURRENCY_MAX)
        for_queries = self._setup.concurrency + min(queries, CONCURRENCY_MAX)
        if self._takes_turns:
            return Slots(for_commands, for_queries)
        if self._phase is Phase.WORKING and self._waiting:
            return Slots(0, for_queries)  # The method that blocks the loop may wait for a query.
        if self._phase is Phase.FINISHING and not without_slot.isdisjoint(self._last_turns):
            # A method that has to finish may wait for a query that no other worker can run.
            return Slots(0, for_queries)
        return Slots(0, 0)

    def _note_waiting(self, turn: RunningTurn, change: int) -> None:
        self._waiting[turn] += change
        if self._waiting[turn]:
            self._note_free_slot()
        else:
            del self._waiting[turn]

    def _note_free_slot(self) -> None:
        """Request a commit to offer a freed slot, if the store may consider this worker full."""
        if len(self._turns) >= min(self._offered.commands, self._offered.queries):
            self._outbox.needs_commit.set()

    def _note_report(self, turn: RunningTurn, report: Report) -> None:
        if turn in self._turns:  # Otherwise it belongs to a lease that has ended.
            self._send(turn, report)

    def _send(self, turn: RunningTurn, report: Report) -> None:
        self._outbox_of(turn).add(turn, report)

    def _outbox_of(self, turn: RunningTurn) -> Outbox:
        return self.relays if turn.is_direct else self._outbox

    def _report_from_method(self, turn: RunningTurn, report: Report) -> None:
        # Busy methods can produce hundreds of states before the worker's loop gets the GIL. So the
        # method's own thread calls `put`, which frees the state that the new report replaces.
        outbox = self._outbox_of(turn)
        outbox.put(turn, report, held=self._turns)
        self._setup.background.post(outbox.announce)


class _LateCalls:
    """Reports the calls that still wait in this worker when their time to begin has passed.

    Their callers then learn before their own deadlines that the calls will not run.

    All turns share one timer, because few calls ever wait that long.
    """

    def __init__(
        self,
        setup: WorkerSetup,
        send: Callable[[RunningTurn, Report], None],
        turns: Collection[RunningTurn],
    ) -> None:
        self._clock = setup.client.process.monotonic
        self._send = send
        self._turns = turns
        self._timer: asyncio.TimerHandle | None = None
        self._due = math.inf

    def watch(self, turn: RunningTurn) -> None:
        if turn.late_at < self._due:
            self.plan(turn.late_at)

    def plan(self, due: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._due = due
        if due < math.inf:
            seconds = max(due - self._clock(), 0.001)
            self._timer = asyncio.get_running_loop().call_later(seconds, self._drop)

    def _drop(self) -> None:
        now = self._clock()
        for turn in self._turns:
            for report in turn.drop_late(now) if turn.late_at <= now else ():
                self._send(turn, report)
        self.plan(min((turn.late_at for turn in self._turns), default=math.inf))
