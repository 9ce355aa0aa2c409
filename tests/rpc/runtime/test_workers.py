"""A job whose deadline passes in the queue is not started and does not delay later jobs."""

import asyncio
import functools
import threading
from typing import Any

import msgspec
import pytest

from liferaft.errors import DeadlineExceeded
from liferaft.rpc.context import deadline as ambient
from liferaft.rpc.context.cancellation import cancelled
from liferaft.rpc.runtime.object_lock import ObjectLock, Ticket
from liferaft.rpc.runtime.workers import Job, Workers
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.wire.buffers import CallFrame
from liferaft.rpc.wire.codec import encode
from tests.support.clock import stopped_clock

LOOPTIME = pytest.mark.looptime(noop_cycles=0)


class Plain:
    def run(self) -> None: ...


METHOD = Interface.of(Plain).methods["run"]


class RecordingJob(Job, eq=False):
    """A job whose outcome the test can await."""

    deadline: float | None = None
    outcome: asyncio.Future[CallFrame | BaseException] = msgspec.field(
        default_factory=asyncio.Future
    )

    def encode(self, result: Any) -> CallFrame:
        return encode(result)

    def done(self, outcome: CallFrame | BaseException) -> None:
        self.outcome.set_result(outcome)


@LOOPTIME
@pytest.mark.parametrize("is_async", [True, False])
async def test_a_job_past_its_deadline_is_not_started(is_async: bool) -> None:
    begun: list[int] = []

    async def work() -> None:
        begun.append(1)

    workers = Workers(threads=0)
    now = asyncio.get_running_loop().time()
    late = RecordingJob(work if is_async else lambda: begun.append(2), now)
    workers.start(late, is_async=is_async)
    await workers.stop()

    assert [] == begun
    assert isinstance(late.outcome.result(), DeadlineExceeded)


@LOOPTIME
async def test_jobs_queued_behind_an_expired_job_still_run() -> None:
    begun: list[int] = []

    async def rest() -> None:
        await asyncio.sleep(2)

    async def note(number: int) -> None:
        begun.append(number)

    lock = ObjectLock(object())
    workers = Workers(threads=1, lock=lock)
    soon = asyncio.get_running_loop().time() + 1
    late = [RecordingJob(functools.partial(note, number), soon) for number in (1, 2)]
    last = RecordingJob(functools.partial(note, 3))
    for job in (RecordingJob(rest), *late, last):
        job.ticket = Ticket(lock, METHOD)
        workers.start(job, is_async=True)
    await last.outcome
    await workers.stop()

    assert [3] == begun
    assert all(isinstance(job.outcome.result(), DeadlineExceeded) for job in late)
    assert "behind another call; nothing was executed" in str(late[0].outcome.result())


@LOOPTIME
async def test_a_method_that_returns_an_awaitable_too_late_counts_as_executed() -> None:
    def begin() -> object:
        job.deadline = 0
        return asyncio.sleep(1)

    lock = ObjectLock(object())
    workers, job = Workers(threads=0, lock=lock), RecordingJob(begin, ticket=Ticket(lock, METHOD))
    workers.start(job, is_async=False)

    assert "during the call" in str(await job.outcome)
    await workers.stop()


async def test_a_line_gets_no_object_that_another_server_wants() -> None:
    lock = ObjectLock(object())
    workers, other = Workers(threads=1, lock=lock), Ticket(lock, METHOD)
    first, second = (RecordingJob(int, ticket=Ticket(lock, METHOD)) for _ in range(2))
    assert workers.reserve(first)
    other.hold("key")
    workers.release(first)

    assert not workers.reserve(second)
    assert other is lock.holder


@pytest.mark.parametrize("threads", [0, 1])
async def test_the_result_of_a_blocking_job_that_stopped_at_its_deadline_is_dropped(
    threads: int,
) -> None:
    """A busy client can read the reply before its own timer fires."""
    begun = threading.Event()

    def search() -> str:
        begun.set()
        while not cancelled():
            pass
        return "incomplete"

    workers = Workers(threads=threads)
    async with stopped_clock(until=begun):
        job = RecordingJob(search, asyncio.get_running_loop().time() + 0.001)
        workers.start(job, is_async=False)
        outcome = await job.outcome
    await workers.stop()

    assert isinstance(outcome, DeadlineExceeded)
    assert "during the call" in str(outcome)


async def test_the_deadline_of_a_blocking_job_is_checked_when_a_thread_becomes_free() -> None:
    loop = asyncio.get_running_loop()
    gate = threading.Event()
    left: list[float | None] = []

    def hold() -> None:
        gate.wait()

    def look() -> None:
        left.append(ambient.time_left())

    workers = Workers(threads=1)
    late, now = RecordingJob(look, loop.time() + 0.01), loop.time()
    jobs = [RecordingJob(hold), late, RecordingJob(look, now + 600)]
    for job in jobs:
        workers.start(job, is_async=False)
    await asyncio.sleep(0.02)
    passed = loop.time() - now
    gate.set()
    for job in jobs:
        await job.outcome
    await workers.stop()

    assert isinstance(late.outcome.result(), DeadlineExceeded)
    assert 1 == len(left)
    assert left[0] is not None
    assert left[0] <= 600 - passed
