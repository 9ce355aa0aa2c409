"""The dispatcher of a plain object: its answers to calls, repeated calls and cancellations."""

import asyncio
import threading
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest

import liferaft
from liferaft.errors import (
    ConfigurationError,
    DeadlineExceeded,
    InvalidArgument,
    LiferaftError,
    OutcomeUnknown,
    Overloaded,
    Refused,
    RemoteError,
    SessionExpired,
)
from liferaft.rpc.context import deadline as ambient
from liferaft.rpc.protocol.dispatch import EVERYTHING
from liferaft.rpc.protocol.incoming import MemoryLimits
from liferaft.rpc.runtime.object_dispatcher import ObjectDispatcher
from liferaft.rpc.runtime.object_lock import ObjectLock
from liferaft.rpc.schema.decorators import raises
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.transport.base import FRAME_BYTES_MAX
from liferaft.rpc.transport.frames import joined
from liferaft.rpc.wire.buffers import CallFrame
from liferaft.rpc.wire.codec import ArgumentsCodec, decode_failure, decode_frame, encode
from liferaft.rpc.wire.frames import Call, Failure, Reply
from tests.rpc.objects import Counter, CounterObject

pytestmark = pytest.mark.looptime(noop_cycles=0)
SESSION = b"s" * 16


class FakeRequest:
    """A request that keeps its answer."""

    def __init__(
        self,
        number: int,
        method: str,
        *arguments: Any,
        acked_below: int = 1,
        session: bytes = SESSION,
        deadline: float | None = None,
        is_beyond_limit: bool = False,
    ) -> None:
        self.is_beyond_limit = is_beyond_limit
        raw = msgspec.Raw(encode(arguments))
        self.call = Call(number, acked_below, "Counter", method, None, raw)
        self.session = session
        self.peer = "somebody"
        self.protocol: Any = Mock(budget=None)
        self.roles = EVERYTHING
        self.frame = encode(self.call)
        self.frame_bytes_max = FRAME_BYTES_MAX
        self.deadline = deadline
        self.answered: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self.workings = 0

    def answer(self, frame: CallFrame) -> None:
        reply = decode_frame(joined(frame))
        if isinstance(reply, Failure):
            self.answered.set_result(decode_failure(reply))
        else:
            assert isinstance(reply, Reply)
            self.answered.set_result(msgspec.msgpack.decode(reply.result))

    answer_or_drop = answer

    def refuse(self, error: Refused) -> None:
        self.answered.set_result(error)

    def redirect(self, address: str | None) -> None:
        raise AssertionError("a plain object never redirects")

    def push(self, frame: bytes) -> None:
        raise NotImplementedError

    def working(self) -> None:
        self.workings += 1

    def wait(self, on_abandoned: object) -> bool:
        raise AssertionError("a plain object has no waiting queries")

    @property
    def is_connected(self) -> bool:
        return True

    @property
    def is_congested(self) -> bool:
        return False

    def flush(self) -> None:
        self.working()

    def stop_waiting(self) -> None:
        raise AssertionError("a plain object has no waiting queries")


async def dispatcher_of(
    implementation: object, interface: type = Counter, **how: Any
) -> ObjectDispatcher:
    dispatcher = ObjectDispatcher(implementation, Interface.of(interface), **how)
    await dispatcher.admit(SESSION, is_resumed=False, send=lambda _: None)
    return dispatcher


async def ask(dispatcher: ObjectDispatcher, *request: Any, **how: Any) -> Any:
    asked = FakeRequest(*request, **how)
    dispatcher.dispatch(asked)
    return await asked.answered


async def test_a_repeated_call_gets_the_first_answer() -> None:
    object_ = CounterObject()
    dispatcher = await dispatcher_of(object_)
    answers = [await ask(dispatcher, 1, "increment", 1) for _ in range(3)]

    assert [1, 1, 1] == answers
    assert (1, 1) == (object_.count, dispatcher.calls_served)


class Notes:
    def put(self, note: Any) -> None: ...


@pytest.mark.parametrize("position", ["9", "9" * 5000], ids=["large", "too long for an int"])
async def test_a_key_that_looks_like_the_position_of_an_error_is_refused(position: str) -> None:
    dispatcher = await dispatcher_of(Notes(), Notes)
    note = {f"` - at `$[{position}]": msgspec.msgpack.Ext(9, b"")}

    assert isinstance(await ask(dispatcher, 1, "put", note), InvalidArgument)


async def test_an_unexpected_exception_in_the_decoder_ends_the_call(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    dispatcher = await dispatcher_of(CounterObject())
    monkeypatch.setattr(ArgumentsCodec, "decode", Mock(side_effect=IndexError))

    assert dispatcher.reserve(FakeRequest(1, "increment", 1)) is None
    assert isinstance(await ask(dispatcher, 1, "increment", 1), RemoteError)
    assert [] == list(dispatcher._sessions.get(SESSION).running)  # type: ignore[union-attr] # it exists
    assert "the arguments of increment could not be decoded" in caplog.text


async def test_the_call_limit_refuses_new_calls_but_not_duplicates() -> None:
    """Refusing the repeat would report "not executed" for a call that was executed."""
    object_ = CounterObject()
    dispatcher = await dispatcher_of(object_)
    assert 1 == await ask(dispatcher, 1, "increment", 1)

    assert 1 == await ask(dispatcher, 1, "increment", 1, is_beyond_limit=True)
    refusal = await ask(dispatcher, 2, "increment", 1, is_beyond_limit=True)
    assert Overloaded is type(refusal)
    assert 2 == await ask(dispatcher, 2, "increment", 1)
    assert 2 == object_.count


async def test_a_duplicate_of_a_running_call_gets_working_and_then_the_reply() -> None:
    """The first request's connection may be closed, so the answer goes to the latest request."""
    dispatcher = await dispatcher_of(CounterObject())
    first, second = FakeRequest(1, "increment", 1), FakeRequest(1, "increment", 1)
    dispatcher.dispatch(first)
    dispatcher.dispatch(second)
    answer = await second.answered

    assert (1, 1, False) == (answer, second.workings, first.answered.done())


async def test_a_call_of_an_unknown_session_is_not_executed() -> None:
    object_ = CounterObject()
    dispatcher = await dispatcher_of(object_)
    answer = await ask(dispatcher, 1, "increment", 1, session=b"x" * 16)

    assert SessionExpired is type(answer)
    assert 0 == object_.count


async def test_a_session_that_is_not_known_cannot_be_resumed() -> None:
    dispatcher = ObjectDispatcher(CounterObject(), Interface.of(Counter))
    with pytest.raises(SessionExpired):
        await dispatcher.admit(SESSION, is_resumed=True, send=lambda _: None)


async def test_replies_of_all_sessions_together_are_bounded() -> None:
    dispatcher = await dispatcher_of(CounterObject(), memory=MemoryLimits(reply_bytes_max=100))
    for number in range(1, 60):
        await ask(dispatcher, number, "increment", 1)
    answer = await ask(dispatcher, 1, "increment", 1)

    assert OutcomeUnknown is type(answer)


async def test_a_closed_session_is_not_waited_for_and_can_be_admitted_again() -> None:
    dispatcher = ObjectDispatcher(CounterObject(), Interface.of(Counter))
    now = asyncio.get_running_loop().time()
    assert not dispatcher.may_come_back(SESSION)

    await dispatcher.admit(SESSION, is_resumed=False, send=lambda _: None)
    assert dispatcher.may_come_back(SESSION)
    assert [True, False] == [dispatcher.is_missed(moment) for moment in (now, now + 60)]

    dispatcher.end_session(SESSION, is_final=True)
    assert not dispatcher.may_come_back(SESSION)
    assert not dispatcher.is_missed(now)

    await dispatcher.admit(SESSION, is_resumed=True, send=lambda _: None)
    assert dispatcher.may_come_back(SESSION)
    await dispatcher.stop()


async def test_replies_are_kept_for_a_lost_client_but_not_for_one_that_has_closed() -> None:
    dispatcher = await dispatcher_of(CounterObject())
    await ask(dispatcher, 1, "increment", 1)

    dispatcher.end_session(SESSION, is_final=False)
    assert 1 == await ask(dispatcher, 1, "increment", 1)

    dispatcher.end_session(SESSION, is_final=True)
    assert OutcomeUnknown is type(await ask(dispatcher, 1, "increment", 1))
    assert 1 == await ask(dispatcher, 2, "value")
    await dispatcher.stop()


async def test_sessions_are_bounded_and_idle_ones_are_evicted() -> None:
    memory = MemoryLimits(sessions_max=1, session_idle_max=60.0)
    dispatcher = await dispatcher_of(CounterObject(), memory=memory)
    await ask(dispatcher, 1, "increment", 1)
    with pytest.raises(Overloaded):
        await dispatcher.admit(b"x" * 16, is_resumed=False, send=lambda _: None)
    await asyncio.sleep(61)
    await dispatcher.admit(b"x" * 16, is_resumed=False, send=lambda _: None)

    assert 1 == dispatcher.session_count


async def test_idle_sessions_do_not_block_new_ones() -> None:
    """Many idle sessions must not block new ones. Recently used sessions are kept longest."""
    dispatcher = await dispatcher_of(CounterObject(), memory=MemoryLimits(sessions_max=10))
    await ask(dispatcher, 1, "increment", 1)
    await dispatcher.admit(b"heard of" * 2, is_resumed=False, send=lambda _: None)
    for number in range(100):
        await asyncio.sleep(1)
        dispatcher.acknowledge(b"heard of" * 2, 1)
        await dispatcher.admit(number.to_bytes(16, "big"), is_resumed=False, send=lambda _: None)

    assert dispatcher.session_count <= 10
    assert 2 == await ask(dispatcher, 2, "increment", 1)
    assert 3 == await ask(dispatcher, 1, "increment", 1, session=b"heard of" * 2)


async def test_the_limit_on_running_calls_applies_across_sessions() -> None:
    """A client can reconnect with a new session while methods of its old one still run."""
    dispatcher = await dispatcher_of(CounterObject(), memory=MemoryLimits(executions_max=3))
    requests = [FakeRequest(number, "hang") for number in range(1, 5)]
    for request in requests:
        dispatcher.dispatch(request)
    refused = await requests[3].answered
    dispatcher.cancel(SESSION, 1)
    await requests[0].answered
    dispatcher.dispatch(FakeRequest(4, "hang"))

    assert Overloaded is type(refused)
    assert 3 == dispatcher._execution_count


async def test_the_bytes_of_running_calls_are_limited_but_one_call_is_always_admitted() -> None:
    memory = MemoryLimits(execution_bytes_max=1_000)
    dispatcher = await dispatcher_of(CounterObject(), memory=memory)
    alone = await ask(dispatcher, 1, "fail", "x" * 2_000)
    dispatcher.dispatch(FakeRequest(2, "hang"))
    beside = await ask(dispatcher, 3, "fail", "x" * 2_000)
    small = await ask(dispatcher, 4, "increment", 1)

    assert isinstance(alone, RemoteError)
    assert [Overloaded, int] == [type(answer) for answer in (beside, small)]
    assert dispatcher._execution_bytes < 100


async def test_the_deadline_is_not_sent_as_a_declared_timeout_of_the_method() -> None:
    class Fetcher:
        @raises(TimeoutError)
        async def hang(self) -> None:
            await asyncio.Event().wait()

    dispatcher = await dispatcher_of(Fetcher(), Fetcher)
    answer = await ask(dispatcher, 1, "hang", deadline=asyncio.get_running_loop().time() + 1)

    assert DeadlineExceeded is type(answer)


async def test_cancelling_ends_an_async_method_even_before_its_first_step() -> None:
    object_ = CounterObject()
    dispatcher = await dispatcher_of(object_)
    request = FakeRequest(1, "hang")
    dispatcher.dispatch(request)
    dispatcher.cancel(SESSION, 1)
    answer = await request.answered

    assert DeadlineExceeded is type(answer)
    assert 0 == object_.hanging
    assert 0 == dispatcher._execution_count


async def test_the_deadline_ends_an_async_method() -> None:
    object_ = CounterObject()
    dispatcher = await dispatcher_of(object_)
    loop = asyncio.get_running_loop()
    soon = asyncio.ensure_future(ask(dispatcher, 1, "hang", deadline=loop.time() + 5))
    sooner = asyncio.ensure_future(ask(dispatcher, 2, "hang", deadline=loop.time() + 1))
    await asyncio.wait([sooner])
    first_at = loop.time()
    await asyncio.wait([soon])

    assert (1.0, 5.0) == pytest.approx((first_at, loop.time()))
    assert 2 == object_.cancelled


class Blocking:
    def increment(self, by: int = 1) -> int:
        return by

    def thread(self) -> str:
        return threading.current_thread().name

    def left(self) -> float | None:
        return ambient.time_left()

    def broken(self) -> Any:
        return object()

    def exits(self) -> None:
        raise SystemExit(3)


async def test_blocking_methods_run_on_threads_or_on_the_loop() -> None:
    on_threads = await dispatcher_of(Blocking(), Blocking, threads=2)
    on_loop = await dispatcher_of(Blocking(), Blocking, threads=0)
    names = [await ask(each, 1, "thread") for each in (on_threads, on_loop)]
    await on_threads.stop()

    assert ["liferaft-worker", threading.current_thread().name] == names


async def test_the_deadline_of_a_call_is_the_ambient_deadline_of_its_method() -> None:
    with ambient.deadline(1.0):  # a deadline around the setup must not limit calls
        dispatcher = await dispatcher_of(Blocking(), Blocking, threads=0)
    left = await ask(dispatcher, 1, "left", deadline=asyncio.get_running_loop().time() + 7)
    none_left = await ask(dispatcher, 2, "left")

    assert (pytest.approx(7.0), None) == (left, none_left)


async def test_a_result_that_cannot_be_encoded_arrives_as_remote_error() -> None:
    dispatcher = await dispatcher_of(Blocking(), Blocking, threads=0)
    answer = await ask(dispatcher, 1, "broken")

    assert isinstance(answer, RemoteError)
    assert "TypeError" == answer.remote_type


async def test_system_exit_in_a_method_stops_neither_thread_nor_loop() -> None:
    dispatcher = await dispatcher_of(Blocking(), Blocking, threads=1)
    answers = [await ask(dispatcher, 1, "exits"), await ask(dispatcher, 2, "increment", 4)]
    await dispatcher.stop()

    assert ["SystemExit", 4] == [answers[0].remote_type, answers[1]]


async def test_an_unknown_method_is_refused() -> None:
    dispatcher = await dispatcher_of(CounterObject())
    answer = await ask(dispatcher, 1, "nonsense")

    assert isinstance(answer, LiferaftError)
    assert "Counter has no method 'nonsense'" == str(answer)


class Slow:
    def __init__(self) -> None:
        self.running = 0
        self.most = 0

    async def step(self) -> int:
        self.running += 1
        self.most = max(self.most, self.running)
        await asyncio.sleep(1)
        self.running -= 1
        return self.most


@pytest.mark.parametrize(("has_queue", "most"), [(True, 1), (False, 5)])
async def test_a_serial_object_takes_one_call_at_a_time(has_queue: bool, most: int) -> None:
    object_ = Slow()
    dispatcher = await dispatcher_of(object_, Slow, lock=ObjectLock(object_) if has_queue else None)
    await asyncio.gather(*[ask(dispatcher, number, "step") for number in range(1, 6)])

    assert most == object_.most


async def test_stopping_ends_running_and_queued_calls() -> None:
    dispatcher = await dispatcher_of(slow := Slow(), Slow, lock=ObjectLock(slow))
    requests = [FakeRequest(number, "step") for number in (1, 2)]
    for request in requests:
        dispatcher.dispatch(request)
    await dispatcher.stop()
    answers = [await request.answered for request in requests]

    assert [OutcomeUnknown, OutcomeUnknown] == [type(answer) for answer in answers]


async def test_a_negative_number_of_threads_is_refused() -> None:
    with pytest.raises(ConfigurationError, match="0 or more"):
        ObjectDispatcher(CounterObject(), Interface.of(Counter), threads=-1)


@pytest.mark.slow
async def test_an_adapter_gets_no_arguments_with_too_many_items() -> None:
    class Rows:
        def fill(self, rows: list[dict[str, int]]) -> None: ...

    adapter = Mock()
    dispatcher = await dispatcher_of(Rows(), Rows)
    method = dispatcher.interface.methods["fill"]
    dispatcher.adapters = {method.key: adapter}

    with pytest.raises(liferaft.InvalidArgument, match="empty dicts"):
        dispatcher._decode(method, msgspec.Raw(encode([[{}] * 290_000])))
    adapter.convert_arguments.assert_not_called()
