"""`ActorStore`: the commands, queries and timers of the store. Its parts hold the state.

A command that raises keeps its earlier changes, so each command checks all of its input first.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import ClassVar, TypeVar

from msgspec.structs import replace

from liferaft.actors.mail import (
    BATCH_BYTES_MAX,
    BATCH_ITEMS_MAX,
    VALUE_BYTES_MAX,
    WORKER_ROLE,
    DeadMail,
    Done,
    Report,
    Request,
    Response,
    Slots,
    StoredActor,
    Turn,
    check_request,
)
from liferaft.actors.status import ActorCode, ActorsStatus
from liferaft.actors.store.admission import MailAdmission
from liferaft.actors.store.alarms import Alarms, RetryAlarm
from liferaft.actors.store.clients import CLIENTS_MAX, Clients, response_bytes
from liferaft.actors.store.failed import FailedMail, failed_bytes
from liferaft.actors.store.leases import new_holder_id
from liferaft.actors.store.ledger import CLASSES_MAX, Ledger
from liferaft.actors.store.mailboxes import Mailboxes
from liferaft.actors.store.overview import Overview
from liferaft.actors.store.placement import WORKERS_MAX, Placement
from liferaft.actors.store.reports import Reports
from liferaft.actors.store.rows import Rows
from liferaft.actors.store.sweep import SLICE, Sweep
from liferaft.errors import BadInput, LimitReached, NotYet
from liferaft.recipes.errors import Lost, check_name, check_range, check_room, check_seconds
from liferaft.recipes.quota import Quota
from liferaft.replicated.object_api import Gauge, after, cancel_timer, depends_on, query
from liferaft.rpc.schema.interface import raises, role

ItemT = TypeVar("ItemT")


class ActorStore:
    """Stores actors for `liferaft.Actors` and `liferaft.Worker`; programs use those classes."""

    liferaft_version = 2

    # The simulator and `LocalActors` derive classes with other leases.
    WORKER_LEASE: ClassVar[float] = 5.0
    CLIENT_LEASE: ClassVar[float] = 30.0

    def __init__(self) -> None:
        ledger = self._ledger = Ledger()
        sweep = self._sweep = Sweep()
        alarms = self._alarms = Alarms(sweep)
        clients = self._clients = Clients(ledger, sweep)
        rows = self._rows = Rows(ledger, alarms, clients)
        mailboxes = self._mailboxes = Mailboxes(ledger, alarms, rows)
        failed = self._failed = FailedMail(ledger, sweep, alarms, clients, mailboxes)
        placement = self._placement = Placement(ledger, sweep, alarms, rows, mailboxes)
        reports = self._reports = Reports(ledger, clients, rows, mailboxes, failed, placement)
        self._admission = MailAdmission(ledger, sweep, clients, rows, mailboxes, placement, reports)
        self._overview = Overview(ledger, rows, mailboxes, failed, placement)

    @raises(LimitReached)
    def add_client(self) -> int:
        """Return the id of a new client. Each `submit` renews its lease."""
        check_room("clients of actors", len(self._clients.by_id), CLIENTS_MAX)
        client_id = new_holder_id()
        # This comes first, because it raises if the cluster has too many timers.
        after(self.CLIENT_LEASE, self._remove_client, client_id)
        self._clients.add(client_id)
        return client_id

    @raises(BadInput, Lost)
    def submit(
        self, client_id: int, batch: int, received: int, requests: list[Request]
    ) -> list[Response]:
        """Accept requests, and return the responses to those that are refused or already done.

        A message without a response is stored. `batch` rises with each call that is not a
        repetition. The client has `received` that many `answers`, which the store now forgets.
        """
        client = self._clients.present(client_id)
        client.lease.check_generation()
        if batch <= client.batch:
            return client.batch_responses
        check_range("the number of requests", len(requests), 0, BATCH_ITEMS_MAX)
        check_range("received", received, client.received, client.received + len(client.unread))
        for request in requests:
            check_request(request)
        if client.lease.renew(self.CLIENT_LEASE):
            after(self.CLIENT_LEASE, self._remove_client, client_id)
        self._clients.confirm(client, received)
        responses = [
            Response(request.number, answer)
            for request in requests
            if (answer := self._admission.accept(client, request)) is not None
        ]
        self._clients.note_batch(client, batch, responses)
        self._end_command()
        return responses

    @query
    @raises(Lost)
    def answers(self, client_id: int, received: int) -> list[Response]:
        """Wait for answers after the first `received` ones, and return a page of them."""
        depends_on(client_id)
        client = self._clients.present(client_id)
        start = max(0, received - client.received)
        if start >= len(client.unread):
            raise NotYet
        return _page(client.unread[start : start + BATCH_ITEMS_MAX], response_bytes)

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
        check_room("workers", len(self._placement.workers), WORKERS_MAX)
        if not self._ledger.make_room_for(classes):
            raise LimitReached(f"at most {CLASSES_MAX} classes of actors are possible")
        worker_id = new_holder_id()
        after(self.WORKER_LEASE, self._expire_worker, worker_id)
        self._placement.register(worker_id, name, classes, descriptions)
        self._end_command()
        return worker_id

    @role(WORKER_ROLE)
    @query
    @raises(Lost)
    def turns(self, worker_id: int, last: int) -> list[Turn]:
        """Wait for turns whose number is greater than `last`, and return a page of them."""
        depends_on(worker_id)
        numbers = [each for each in self._placement.present(worker_id).turns if each > last]
        if not numbers:
            raise NotYet
        return _page(map(self._placement.contents, numbers), _turn_bytes)

    @role(WORKER_ROLE)
    @raises(BadInput, Lost)
    def commit(self, worker_id: int, slots: Slots, reports: list[Report]) -> list[int]:
        """Apply a worker's reports, and renew its lease. The call may be repeated.

        The result has the worker's turns whose actors were deleted, or whose queries were
        withdrawn.
        """
        worker = self._placement.present(worker_id)
        worker.lease.check_generation()
        for report in reports:
            if isinstance(report, Done) and report.effects is not None:
                for timer in report.effects.timers:
                    check_seconds("the delay of a timer", timer.delay)
        if worker.lease.renew(self.WORKER_LEASE):
            after(self.WORKER_LEASE, self._expire_worker, worker_id)
        worker.slots = slots
        for report in reports:
            self._reports.apply(worker, report)
        self._end_command()
        return [each for each in worker.turns if self._placement.assignments[each].is_void]

    @role(WORKER_ROLE)
    @raises(Lost)
    def remove_worker(self, worker_id: int) -> None:
        """Remove a worker that has reported all mails that it has begun."""
        self._placement.present(worker_id).lease.check_generation()
        cancel_timer(self._expire_worker, worker_id)
        self._remove_worker(worker_id, has_crashed=False)

    def delete(self, actor: str) -> bool:
        """Delete an actor with its timers, mail and dead letters; return whether it had any."""
        has_existed = self._reports.delete_actor(actor)
        self._end_command()
        return has_existed

    @query
    def dead_letters(self, class_name: str, after_id: int = 0) -> list[DeadMail]:
        """Return a page of the dead letters of a class, oldest first. The last page is empty."""
        letters = self._failed.letters(class_name, after_id + 1, self._ledger.last_id)
        return _page(letters, failed_bytes)

    def remove_dead(
        self, class_name: str, first_id: int, last_id: int | None, is_retried: bool
    ) -> tuple[int, int]:
        """Retry or drop a slice of the dead letters with these ids; None means the newest.

        Return their number, and the `last_id` with which to repeat the call until the number is 0.
        A mail that dies again has a greater id, so the calls end.
        """
        last_id = self._ledger.last_id if last_id is None else last_id
        letters = list(islice(self._failed.letters(class_name, first_id, last_id), SLICE))
        for letter in letters:
            self._failed.remove_letter(letter, is_retried=is_retried)
        self._end_command()
        return len(letters), last_id

    @query
    def keys(self, class_name: str, prefix: str = "", after_key: str = "") -> list[str]:
        """Return a page of the keys of a class that begin with `prefix`. The last page is empty."""
        return self._rows.page_of_keys(class_name, prefix, after_key)

    @query
    def actor(self, actor: str) -> StoredActor | None:
        """Return the actor "Class/key", or None if it has neither a state nor mail."""
        return self._overview.of_actor(actor)

    @query
    def description(self, class_name: str) -> bytes | None:
        """Return the encoded `Description` from the newest worker of a class; None without one."""
        figures = self._ledger.classes.get(class_name)
        return None if figures is None else figures.description

    @query
    def status(self, class_name: str = "") -> ActorsStatus:
        """Return the figures, workers and running methods of all classes, or of one."""
        return self._overview.of_classes(class_name or None)

    @query
    def quota(self) -> Quota:
        """Return the memory that actors and their mail may use, and the memory that they use."""
        return replace(self._ledger.quota)

    @raises(BadInput)
    def set_quota(self, limit_bytes: int) -> None:
        """Change the quota. A limit below the present use deletes nothing."""
        self._ledger.quota.set_limit(limit_bytes)

    def liferaft_metrics(self) -> Iterator[Gauge]:
        """Report the quota, and the figures of each class."""
        yield from self._ledger.quota.gauges()
        yield from self._overview.class_gauges()

    def _remove_client(self, client_id: int) -> None:
        if not self._clients.expire(client_id):
            after(0, self._remove_client, client_id)

    def _expire_worker(self, worker_id: int) -> None:
        self._remove_worker(worker_id, has_crashed=True)

    def _remove_worker(self, worker_id: int, has_crashed: bool) -> None:
        worker = self._placement.workers[worker_id]
        if not worker.lease.has_ended:
            self._placement.end_lease(worker)
        self._reports.end_turns_of(worker, has_crashed=has_crashed)
        if worker.turns:
            after(0, self._remove_worker, worker_id, has_crashed)
        else:
            self._placement.forget(worker)
        self._end_command()

    def _run_sweep(self) -> None:
        self._sweep.begin()
        for name in self._ledger.classes:
            count = 1 + SLICE // len(self._ledger.classes)
            for alarm in self._alarms.take_due(name, count, self._placement.waiting_timers):
                if isinstance(alarm, RetryAlarm):
                    self._failed.end_back_off(alarm)
                else:
                    self._mailboxes.note_due_timer(alarm.actor)
        self._admission.sweep()
        self._failed.sweep()
        self._clients.sweep()
        self._end_command()

    def _end_command(self) -> None:
        """Give out the mailboxes that can run now, and set the timer for the remaining work."""
        self._placement.assign()
        if (delay := self._sweep.new_delay()) is not None:
            after(delay, self._run_sweep)


def _page(items: Iterable[ItemT], size_of: Callable[[ItemT], int]) -> list[ItemT]:
    page = []
    size_bytes = 0
    for item in islice(items, BATCH_ITEMS_MAX):
        page.append(item)
        size_bytes += size_of(item)
        if size_bytes >= BATCH_BYTES_MAX:
            break
    return page


def _turn_bytes(turn: Turn) -> int:
    # Small mails cost time and not space, so each counts as a thousandth of a page at least.
    size_bytes = len(turn.state or b"")
    for mail in turn.mails + turn.timers:
        size_bytes += BATCH_BYTES_MAX // 1000 + len(mail.arguments)
    return size_bytes
