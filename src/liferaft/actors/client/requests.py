"""`OpenRequests`: the requests of one session that have no answer yet, and their callers."""

import asyncio
from collections.abc import Callable
from itertools import islice

from msgspec import Struct
from msgspec.structs import replace

from liferaft.actors.mail import (
    BATCH_BYTES_MAX,
    BATCH_ITEMS_MAX,
    MailError,
    MailRequest,
    Request,
    Response,
    Wait,
    Withdrawal,
)


class OpenRequest(Struct, eq=False):
    """A request that must begin by the loop time `begin_by`.

    Callers with equal queries or equal `Wait` requests can share one `OpenRequest`. For these two
    kinds, `shared` is the request before it got its number, and is the key for finding an equal
    request. For a command, `shared` is None.
    """

    request: MailRequest | Wait
    begin_by: float
    shared: MailRequest | Wait | None
    waiters: dict[asyncio.Future[Response], None] = {}
    # Whether the store may have the request.
    is_sent: bool = False
    # The number of the last batch that contained it.
    batch: int | None = None
    # For a direct query, the task that sends it to the leader. Such a query is not in the outbox.
    direct: asyncio.Task[None] | None = None


class OpenRequests:
    """Numbers requests, keeps them in order until they are sent, and passes on their answers.

    Invariant: once the store may have received a command, the command is never put back into
    `outbox`. So it cannot run twice.
    """

    def __init__(self) -> None:
        self.by_number: dict[int, OpenRequest] = {}
        self.outbox: dict[int, Request] = {}
        self.needs_submit = asyncio.Event()
        self.needs_poll = asyncio.Event()
        self.may_be_held = False
        """Whether the leader may hold the reply to the current `submit`; see `held_submits`."""
        self._shared: dict[MailRequest | Wait, OpenRequest] = {}
        self._last_number = 0
        self.direct_count = 0

    def add(
        self,
        request: MailRequest | Wait,
        begin_by: float,
        start_direct: Callable[[OpenRequest], asyncio.Task[None]] | None = None,
    ) -> OpenRequest:
        """Add a request, or return an equal open request whose answer the caller can share.

        A new request gets a number. With `start_direct`, it is started as a direct query, and
        otherwise it is queued for the next batch.
        """
        shared = request if isinstance(request, Wait) or request.kind == "query" else None
        equal = None if shared is None else self._shared.get(shared)
        # A query that was already sent cannot be shared. It may have read the state before the new
        # query began, and so miss a change that the new caller has seen.
        if equal is not None and (isinstance(shared, Wait) or not equal.is_sent):
            equal.begin_by = max(equal.begin_by, begin_by)
            if not equal.is_sent and equal.direct is None:
                self._queue(equal.request)  # Its first caller may have withdrawn it.
            return equal
        self._last_number += 1
        pending = OpenRequest(replace(request, number=self._last_number), begin_by, shared)
        self.by_number[self._last_number] = pending
        if shared is not None:
            self._shared[shared] = pending
        if start_direct is None:
            self.use_log(pending)
        else:
            pending.direct = start_direct(pending)
            self.direct_count += 1
        return pending

    def use_log(self, pending: OpenRequest) -> None:
        """Queue a request for the log. It is new, or a direct query that got no answer."""
        self._end_direct(pending)
        pending.is_sent = False
        self._queue(pending.request)

    def withdraw(self, pending: OpenRequest) -> None:
        """Keep a request from beginning, if that is still possible.

        A message that has been sent is never withdrawn.
        """
        request = pending.request
        if request.number not in self.by_number or pending.direct is not None:
            return
        if not pending.is_sent:
            self.outbox.pop(request.number, None)
        elif isinstance(request, Wait) or request.kind != "message":
            assert pending.batch is not None
            self._queue(Withdrawal(request.number, request.actor, pending.batch))

    def remove(self, pending: OpenRequest) -> None:
        """Forget a request, and so ignore its answer."""
        self.by_number.pop(pending.request.number, None)
        self._end_direct(pending)
        if pending.shared is not None and self._shared.get(pending.shared) is pending:
            del self._shared[pending.shared]

    def resolve(self, response: Response) -> None:
        """Pass a response to the callers that still wait for it."""
        if pending := self.by_number.get(response.number):
            self.remove(pending)
            for waiter in pending.waiters:
                if not waiter.done():
                    waiter.set_result(response)

    def fail_all(self, error: Exception) -> None:
        """Fail all open requests, so that each waiting caller raises `error`."""
        self.outbox.clear()
        for pending in list(self.by_number.values()):
            self.remove(pending)
            for waiter in pending.waiters:
                if not waiter.done():
                    waiter.set_exception(error)

    def lose_answers(self, error: Exception) -> None:
        """Handle the loss of all outstanding answers, for example when the lease has expired.

        Commands that the store may have received fail with an unknown outcome. Direct queries are
        not affected. The other requests are safe to repeat, and are queued again.
        """
        self.outbox.clear()
        for number, pending in list(self.by_number.items()):
            if pending.is_sent and pending.shared is None:
                text = f"the answer was lost ({error}). The method may have run, or may still run"
                self.resolve(Response(number, MailError("unknown", text)))
            elif pending.direct is None:
                pending.is_sent = False
                self._queue(pending.request)

    def take_batch(self) -> tuple[list[Withdrawal], list[OpenRequest]]:
        """Remove the next batch from the outbox, and return its withdrawals and new requests."""
        self.needs_submit.clear()
        withdrawals = []
        new = []
        size_bytes = 0
        for number in list(islice(self.outbox, BATCH_ITEMS_MAX)):
            request = self.outbox.pop(number)
            if isinstance(request, Withdrawal):
                withdrawals.append(request)
                continue
            new.append(self.by_number[number])
            if isinstance(request, MailRequest):
                size_bytes += len(request.arguments)
            if size_bytes >= BATCH_BYTES_MAX:
                break
        return withdrawals, new

    def put_back(self, unsent: list[OpenRequest], now: float) -> None:
        """Return requests to the front of the outbox, where their callers can withdraw them."""
        for pending in unsent:
            # Drop a queued `Withdrawal`, which has the same number as its request.
            self.outbox.pop(pending.request.number, None)
        wanted: list[Request] = [
            each.request for each in unsent if each.waiters and each.begin_by > now
        ]
        self.outbox = {each.number: each for each in wanted} | self.outbox

    def _end_direct(self, pending: OpenRequest) -> None:
        if task := pending.direct:
            pending.direct = None
            self.direct_count -= 1
            if task is not asyncio.current_task():
                task.cancel()

    def _queue(self, request: Request) -> None:
        self.outbox[request.number] = request
        self.needs_submit.set()
        if self.may_be_held:
            self.needs_poll.set()  # The poll makes the leader reply, so the next batch can follow.
