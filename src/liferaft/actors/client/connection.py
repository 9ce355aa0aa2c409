"""The connection of an actor's stub: turns each call into a mail, and its answer into a result.

An actor's stub is an ordinary stub of the RPC library. Its `ActorConnection` passes each call to
the session that the module `loops` chooses. The stub itself therefore holds no resources, and works
on any thread and event loop.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import nullcontext
from functools import cached_property
from typing import Any, Final, NoReturn, TypeVar

import msgspec
from typing_extensions import override

from liferaft.actors.arguments import encode_arguments
from liferaft.actors.client import loops
from liferaft.actors.client.session import SharedCluster, shared_cluster_of
from liferaft.actors.context import current_attempt
from liferaft.actors.mail import (
    Answer,
    ErrorKind,
    MailError,
    MailRequest,
    NoResultYet,
    Raised,
    Response,
    Result,
    Wait,
    check_request,
    subject_of,
)
from liferaft.actors.store import ActorStore
from liferaft.actors.threads import threads_for
from liferaft.actors.tracing import current_trace
from liferaft.client.client import Client, client_to_use, stand_in_for
from liferaft.errors import (
    BadInput,
    CommandTimedOut,
    DeadlineExceeded,
    InvalidState,
    LiferaftError,
    LimitReached,
    NotStarted,
    OutcomeUnknown,
    Overloaded,
    ProtocolError,
    QuotaExceeded,
    Refused,
    UsageError,
)
from liferaft.recipes.errors import check_name
from liferaft.rpc.context import deadline, replica
from liferaft.rpc.context.reads import SEEN_KEY, WATCH_MARK, result_digest
from liferaft.rpc.runtime.bridge import LoopRunner
from liferaft.rpc.runtime.connection import CallRequest, Connection
from liferaft.rpc.runtime.stub import StubCore
from liferaft.rpc.schema.interface import Interface, MethodSignature
from liferaft.rpc.wire.codec import decode_failure, mark_as_call_error
from liferaft.rpc.wire.frames import Failure

ResultT = TypeVar("ResultT")

_ERRORS: Final[dict[ErrorKind, Callable[[str], LiferaftError]]] = {
    "not_started": NotStarted,
    "timed_out": CommandTimedOut,
    "unknown": OutcomeUnknown,
    "deleted": Refused,
    "overloaded": lambda text: Overloaded(text, retry_after=1.0),
    "quota": QuotaExceeded,
    "limit": LimitReached,
    "state": InvalidState,
}


def checked_text(subject: str, text: object) -> str:
    """Check a key, and return it as a plain `str`.

    Requests are sent in batches, so a key that cannot be encoded would make other calls fail too.
    """
    if not isinstance(text, str):
        raise BadInput(f"{subject} must be a str, not {type(text).__name__}. Nothing was sent")
    check_name(subject, text)
    try:
        return text.encode().decode()
    except UnicodeEncodeError:
        raise BadInput(f"{subject} is not valid Unicode: {text!r}. Nothing was sent") from None


def refuse_in_actor(action: str, advice: str) -> None:
    """Raise `UsageError` inside an actor's method, whose failure would not undo `action`."""
    if current_attempt() is not None:
        raise UsageError(
            f"an actor cannot {action}: if its method failed or ran again, that would not be"
            f" undone. Nothing was sent. {advice}"
        )


class ActorRunner(LoopRunner):
    """Runs awaited calls on their caller's loop, and blocking ones on the background loop."""

    def __init__(self, cluster: str | Client) -> None:
        # Do not call `super().__init__`, which would tie the runner to one loop and one process.
        self._cluster = cluster
        self._shared: SharedCluster | None = None

    @property
    def client(self) -> Client:
        """The client for a call from here. Inside an actor, the default is that of its worker."""
        if self._cluster == "" and (attempt := current_attempt()) and attempt.owner:
            return attempt.owner.client
        if stand_in := stand_in_for(self._cluster):
            return stand_in
        self._shared = self._shared or shared_cluster_of(self._configured)
        return self._configured

    @cached_property
    def _configured(self) -> Client:
        return client_to_use(self._cluster)

    async def close(self) -> None:
        """Close the session of the running event loop, unless a call is in progress."""
        await loops.close(self.client)
        self._shared = None

    @override
    def run(self, work: Coroutine[Any, Any, ResultT], pool: object = None) -> ResultT:
        try:
            threads = threads_for(self.client.process)
        except BaseException:
            work.close()
            raise
        return threads.wait(work)

    @override
    async def arun(self, work: Coroutine[Any, Any, ResultT]) -> ResultT:
        return await work

    async def use(self, call: Callable[[ActorStore], Awaitable[ResultT]]) -> ResultT:
        """Run `call` with a stub of the cluster's `ActorStore`."""
        return await loops.use(self.client, call)


class ActorStubCore(StubCore):
    """The state of a stub that belongs to no event loop, and has nothing to close."""

    @override
    def on_running_loop(self, method: MethodSignature) -> Connection:
        replica.check_outside()
        return self.connection

    @override
    def runner_for(self, method: MethodSignature) -> LoopRunner:
        replica.check_outside()
        return self.runner

    @override
    def close(self) -> None:
        pass

    @override
    async def aclose(self) -> None:
        pass


class _Watched(msgspec.Struct, frozen=True):
    """The last result of a watch: the query, the result's digest, and the actor's revision."""

    query: MailRequest
    digest: str
    revision: int | None


class ActorConnection(Connection):
    """The calls of one actor."""

    takes_values = True
    timeout = None
    is_closed = is_in_use = False

    def __init__(self, interface: Interface, actor: str, runner: ActorRunner) -> None:
        self.interface = interface
        self.actor = actor
        self.runner = runner
        self._watched: _Watched | None = None

    @property
    @override
    def address_text(self) -> str:
        return self.actor

    @override
    async def call(self, request: CallRequest) -> Any:
        method = request.method
        name = method.name.removesuffix(WATCH_MARK)
        is_watch = name != method.name
        if is_watch and not method.is_query:
            raise UsageError(f"cannot watch {self._subject(name)}: it is not a @liferaft.query")
        attempt = current_attempt()
        if attempt and not method.is_query:
            advice = "Use liferaft.send(stub.method, ...), which is committed with the method"
            refuse_in_actor(f"call the command {self._subject(name)}", advice)
        assert isinstance(request.arguments, tuple)
        arguments = encode_arguments(method, request.arguments)
        # Equal watches share one run of their query. Different traces would make them unequal.
        trace = None if is_watch else current_trace()
        mail = MailRequest(
            0, "query" if method.is_query else "call", self.actor, name, arguments, trace=trace
        )
        check_request(mail)
        # A watch of a replicated object times out after a while, and asks again. A watch of an
        # actor needs no such timeout, because each change of the actor wakes it.
        end = self.end(math.inf if is_watch else request.time_left)
        if not method.is_query:
            answer = (await self.ask(mail, end)).answer
        else:
            with attempt.owner.waiting() if attempt and attempt.owner else nullcontext():
                if is_watch:
                    seen = (request.metadata or {}).get(SEEN_KEY)
                    answer = await self._next_result(mail, seen, end)
                else:
                    answer = await self._first_result(mail, end)
        if isinstance(answer, Raised):
            failure = msgspec.msgpack.decode(answer.body, type=Failure)
            raise decode_failure(failure, method.declared, method.undeclared)
        if not isinstance(answer, Result):
            # The method has raised `NotYet`. It is a query in the worker's version of the class,
            # but a command in this client's version.
            raise ProtocolError(f"{self._subject(name)} has no result yet: mark it as a query")
        if request.on_reply is not None:
            request.on_reply(msgspec.Raw(answer.body))
        try:
            return method.result.decode(answer.body)
        except Exception as error:  # the constructor of a user's class may raise anything
            raise ProtocolError(
                f"{self._subject(name)} was executed, but its result does not fit this client's"
                f" version of the class: {error}"
            ) from error

    def end(self, seconds: float | None = None) -> float:
        """Return the deadline of a call, on the clock of the running event loop.

        The shorter of `seconds` and an enclosing `liferaft.deadline` applies. If there is neither,
        the client's timeout applies.
        """
        if (left := deadline.time_left()) is not None:
            seconds = left if seconds is None else min(seconds, left)
        elif seconds is None:
            seconds = self.runner.client.timeout
        return asyncio.get_running_loop().time() + seconds

    async def ask(self, mail: MailRequest, end: float, wait: Wait | None = None) -> Response:
        """Send a mail, and return the response. A `MailError` is raised as an exception.

        If `wait` is given, it is sent instead, and `mail` is used only to describe errors.
        """
        try:
            response = await loops.ask(self.runner.client, wait or mail, end)
        except TimeoutError as error:
            if isinstance(error, LiferaftError):
                raise
            timeout = self._timeout_of(mail)
            raise mark_as_call_error(type(timeout)(f"{timeout}{error}")) from None
        if isinstance(answer := response.answer, MailError):
            text = f"{self._subject(mail.method)}: {answer.text}"
            raise mark_as_call_error(_ERRORS[answer.kind](text))
        return response

    def _timeout_of(self, mail: MailRequest) -> LiferaftError:
        subject = self._subject(mail.method)
        limit = f"The limit is liferaft.deadline, or else timeout={self.runner.client.timeout:g} s"
        if mail.kind == "message":
            return CommandTimedOut(
                f"{subject}: the cluster did not answer in time, and may have stored the message."
                f" liferaft.send_once can be repeated safely. {limit}"
            )
        if mail.kind == "call":
            return CommandTimedOut(
                f"{subject} has not answered by its deadline. If it has begun, it runs to its end"
                f" and is committed. {limit}. Allow more time, or use liferaft.send"
            )
        return DeadlineExceeded(
            f"{subject} had no new result by its deadline. Nothing was changed. `liferaft actors"
            f" show` prints the actor's state, timers and failures. {limit}"
        )

    async def _first_result(self, query: MailRequest, end: float) -> Answer:
        """Repeat a query after each change of the actor, while it raises `NotYet`."""
        while True:
            response = await self.ask(query, end)
            if not isinstance(response.answer, NoResultYet):
                return response.answer
            await self._wait_for_change(query, response.revision, end)

    async def _next_result(self, query: MailRequest, seen: str | None, end: float) -> Answer:
        """Repeat a watched query until the digest of its result differs from `seen`."""
        last = self._watched
        if last is not None and last.query == query and last.digest == seen:
            await self._wait_for_change(query, last.revision, end)
        while True:
            response = await self.ask(query, end)
            answer = response.answer
            if isinstance(answer, Raised):
                return answer
            if isinstance(answer, Result) and (digest := result_digest(answer.body)) != seen:
                self._watched = _Watched(query, digest, response.revision)
                return answer
            await self._wait_for_change(query, response.revision, end)

    async def _wait_for_change(self, query: MailRequest, revision: int | None, end: float) -> None:
        await self.ask(query, end, Wait(0, self.actor, revision))

    def _subject(self, method: str) -> str:
        return subject_of(self.actor, method)

    @override
    def start_streaming(self, request: CallRequest) -> NoReturn:
        raise AssertionError("`interface_of` refuses streams")

    @override
    def notify(self, request: CallRequest) -> NoReturn:
        raise AssertionError("`interface_of` refuses one-way methods")

    @override
    def close(self) -> None:
        pass
