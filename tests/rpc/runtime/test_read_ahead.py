"""How far, and in which steps, a thread reads the blocking iterator of an upload."""

import asyncio
import contextvars
import itertools
import queue
import threading
from collections.abc import AsyncIterator, Iterator

import pytest

import liferaft
from liferaft.rpc.protocol.stream_delivery import CHUNK_BYTES, WINDOW, Sender
from liferaft.rpc.runtime import bridge, streams
from liferaft.rpc.runtime.bridge import LoopRunner
from liferaft.rpc.runtime.stub import core_of
from liferaft.rpc.runtime.threads import CallThread

DEADLINE = 60
MANY = 2000
"""After this many items, the thread reads several at a time."""


@liferaft.concurrent
class Sink:
    def __init__(self) -> None:
        self.received = queue.SimpleQueue[int]()
        self.has_ended = threading.Event()
        self.is_complete = False
        self.may_return = threading.Event()

    def collect(self, items: Iterator[bytes]) -> list[bytes]:
        return list(items)

    def report(self, numbers: Iterator[int]) -> None:
        try:
            for number in numbers:
                self.received.put(number)
            self.is_complete = True
        finally:
            self.has_ended.set()

    def ignore(self, numbers: Iterator[int]) -> None:
        self.may_return.wait(DEADLINE)

    async def first(self, numbers: AsyncIterator[int], count: int) -> None:
        for _ in range(count):
            await anext(numbers)

    def count(self, to: int) -> Iterator[int]:
        try:
            yield from range(to)
        finally:
            self.has_ended.set()

    def count_later(self, to: int) -> Iterator[int]:
        self.may_return.wait(DEADLINE)
        yield from range(to)

    def wait_for(self, number: int) -> None:
        while self.received.get(timeout=DEADLINE) != number:
            pass


@pytest.fixture
def sink():
    return Sink()


@pytest.fixture
def stub(sink):
    with (
        liferaft.serve(sink, "127.0.0.1:0") as server,
        liferaft.connect(Sink, server.address, timeout=DEADLINE) as stub,
    ):
        yield stub


@pytest.fixture
def reads(monkeypatch):
    """For each switch to the thread of an upload, the sizes of the items that it has read."""
    found = []
    submit = CallThread.submit
    encode = streams.ItemCodec.encode

    def counting_submit(self, function):
        def run():
            if threading.current_thread().name == "liferaft-argument":
                found.append([])
            return function()

        return submit(self, run)

    def counting_encode(self, item):
        raw = encode(self, item)
        if threading.current_thread().name == "liferaft-argument":
            found[-1].append(len(raw))
        return raw

    monkeypatch.setattr(CallThread, "submit", counting_submit)
    monkeypatch.setattr(streams.ItemCodec, "encode", counting_encode)
    monkeypatch.setattr(streams, "READ_AHEAD_TIME", DEADLINE)
    return found


def in_step(sink, count):
    """Yield numbers, and let the server catch up now and then, however busy the machine is."""
    for number in range(count):
        yield number
        if number % 100 == 99:
            sink.wait_for(number)


def test_small_items_share_a_switch_of_threads(stub, sink, reads):
    stub.report(in_step(sink, MANY))

    assert MANY == sum(map(len, reads))
    assert len(reads) < MANY / 4


def test_items_are_read_one_by_one_while_the_method_takes_none(stub, sink, reads):
    def numbers():
        yield from range(200)
        sink.may_return.set()

    stub.ignore(numbers())

    assert 1 == max(map(len, reads))


def test_a_method_that_stops_early_leaves_the_rest_of_the_source(stub, reads):
    stub.first(itertools.count(1000), 20)

    # A late reply lets the thread continue, but only item by item.
    assert sum(len(each) for each in reads if len(each) > 1) <= 40


def test_one_read_is_bounded_in_bytes(stub, reads):
    stub.collect(itertools.repeat(bytes(20_000), 4 * WINDOW // 20_000))

    assert max(sum(each[:-1]) for each in reads) < CHUNK_BYTES


def test_an_item_is_sent_while_the_iterator_waits_for_its_answer(stub, sink, reads):
    def numbers():
        for number in range(200):
            yield number
            sink.wait_for(number)

    stub.report(numbers())

    assert sink.is_complete
    assert max(map(len, reads)) > 1


def test_a_generator_may_reuse_its_buffer(stub):
    def items():
        buffer = bytearray(2)
        for number in range(MANY):
            buffer[:] = number.to_bytes(2)
            yield buffer

    assert list(range(MANY)) == list(map(int.from_bytes, stub.collect(items())))


@pytest.mark.parametrize("error", [OSError("no disk"), KeyboardInterrupt()])
def test_an_exception_of_the_iterator_ends_the_call(stub, sink, error):
    def numbers():
        yield from in_step(sink, MANY + 5)
        raise error

    with pytest.raises(type(error)) as raised:
        stub.report(numbers())

    assert error is raised.value
    assert sink.has_ended.wait(DEADLINE)
    assert not sink.is_complete


def test_the_items_before_an_exception_are_sent(stub, sink, monkeypatch):
    sent = []
    chunks = Sender.chunks

    def recording(self, *arguments):
        for chunk in chunks(self, *arguments):
            sent.append(chunk.sequence + len(chunk.items))
            yield chunk

    def numbers():
        yield from in_step(sink, MANY + 5)
        raise OSError

    monkeypatch.setattr(Sender, "chunks", recording)
    with pytest.raises(OSError, match=r"^$"):
        stub.report(numbers())

    assert MANY + 5 == max(sent)


def test_an_invalid_item_ends_the_call(stub, sink):
    with pytest.raises(liferaft.InvalidArgument, match="an item"):
        stub.report(itertools.chain(in_step(sink, MANY), [object()]))


def test_the_iterator_has_one_thread_and_one_copy_of_the_context(stub, sink):
    variable = contextvars.ContextVar("variable")
    variable.set(-1)
    seen = set()

    def numbers():
        for number in in_step(sink, MANY):
            seen.add((number - variable.get(), threading.get_ident()))
            variable.set(number)
            yield number

    stub.report(numbers())

    assert [1] == [step for step, _ in seen]
    assert -1 == variable.get()


class Stuck:
    """An upload that waits in the middle of a read, and would then go on for ever."""

    def __init__(self, sink):
        self.is_waiting = threading.Event()
        self.may_continue = threading.Event()
        self.is_closed = threading.Event()
        self.later_count = 0
        self._sink = sink

    def numbers(self):
        try:
            yield from in_step(self._sink, 300)
            self.is_waiting.set()
            self.may_continue.wait(DEADLINE)
            while True:
                self.later_count += 1
                yield 0
        finally:
            self.is_closed.set()

    def check_end(self, stub):
        assert self._sink.has_ended.wait(DEADLINE)
        assert not self._sink.is_complete
        stub.collect(iter([]))  # After a further call, the client's loop has ended the first.
        self.may_continue.set()
        assert self.is_closed.wait(DEADLINE)
        assert 1 == self.later_count


@pytest.fixture
def stuck(sink, monkeypatch):
    # No limit may end the read in which the iterator waits.
    monkeypatch.setattr(Sender, "read_ahead_bytes", CHUNK_BYTES)
    monkeypatch.setattr(streams, "READ_AHEAD_TIME", DEADLINE)
    return Stuck(sink)


async def test_a_cancellation_ends_the_reading(stub, stuck):
    address = core_of(stub).connection.address_text
    async with liferaft.aconnect(Sink, address) as awaited:
        call = asyncio.ensure_future(awaited.report(stuck.numbers()))
        assert await asyncio.to_thread(stuck.is_waiting.wait, DEADLINE)
        call.cancel()
        await asyncio.wait([call])
        await asyncio.to_thread(stuck.check_end, stub)


def test_ctrl_c_ends_the_reading(stub, stuck, monkeypatch):
    def interrupted(items):
        if threading.current_thread() is not main:
            return take(items)
        assert stuck.is_waiting.wait(DEADLINE)
        raise KeyboardInterrupt

    take = bridge._take
    main = threading.current_thread()
    with monkeypatch.context() as patch:
        patch.setattr(bridge, "_take", interrupted)
        with pytest.raises(KeyboardInterrupt):
            stub.report(stuck.numbers())

    stuck.check_end(stub)


def test_a_deadline_ends_a_call_whose_iterator_waits(stub):
    may_continue = threading.Event()

    with pytest.raises(liferaft.DeadlineExceeded), liferaft.deadline(0.05):
        stub.report(iter(lambda: may_continue.wait(DEADLINE), True))
    may_continue.set()


async def test_acall_takes_the_items_of_a_blocking_stub_in_batches(stub, monkeypatch):
    switches = []
    arun = LoopRunner.arun
    monkeypatch.setattr(LoopRunner, "arun", lambda *given: switches.append(1) or arun(*given))

    numbers = [number async for number in await liferaft.acall(stub.count, MANY)]

    assert list(range(MANY)) == numbers
    assert 0 < len(switches) < MANY / 4


async def test_closing_the_stream_of_acall_closes_the_generator(stub, sink):
    numbers = await liferaft.acall(stub.count, 10**9)
    await anext(numbers)
    await numbers.aclose()

    assert await asyncio.to_thread(sink.has_ended.wait, DEADLINE)


async def test_a_cancelled_wait_loses_no_item_of_the_stream_of_acall(stub, sink):
    numbers = await liferaft.acall(stub.count_later, 3)
    waiting = asyncio.ensure_future(anext(numbers))
    await asyncio.sleep(0)
    waiting.cancel()
    await asyncio.wait([waiting])
    sink.may_return.set()

    assert [number async for number in numbers] == [0, 1, 2]


async def test_a_wait_that_is_cancelled_before_its_first_step_leaves_no_coroutine(stub):
    runner = (await liferaft.acall(stub.count, 1))._runner
    may_continue = threading.Event()
    runner.call_soon(may_continue.wait)
    work = asyncio.sleep(0)
    waiting = asyncio.ensure_future(runner.arun(work))
    await asyncio.sleep(0)
    waiting.cancel()
    await asyncio.wait([waiting])
    may_continue.set()
    await runner.arun(asyncio.sleep(0))

    assert work.cr_frame is None


def test_the_stream_of_acall_outlives_an_event_loop(stub):
    numbers = asyncio.run(liferaft.acall(stub.count, 3))

    async def take():
        return await anext(numbers, None)

    assert [asyncio.run(take()) for _ in range(4)] == [0, 1, 2, None]


async def test_two_tasks_can_share_the_stream_of_acall(stub, sink):
    numbers = await liferaft.acall(stub.count_later, MANY)

    async def read():
        return [number async for number in numbers]

    both = asyncio.gather(read(), read())
    await asyncio.sleep(0)
    sink.may_return.set()

    assert list(range(MANY)) == sorted(itertools.chain(*await both))
