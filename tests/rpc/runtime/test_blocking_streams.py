"""Streams of blocking methods over TCP: threads, early ends and bounded memory."""

import itertools
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Protocol

import pytest

import liferaft

ROOT = Path(__file__).parents[3]
GROWTH_MAX_BYTES = 64 * 1024 * 1024


class Feed(Protocol):
    """Blocking methods; the object implements the last two with `async def`."""

    def count(self, to: int) -> Iterator[int]: ...
    def total(self, numbers: Iterator[int], most: int = 1_000_000) -> int: ...
    def double(self, numbers: Iterator[int]) -> Iterator[int]: ...
    def sum_up(self, numbers: Iterator[int]) -> int: ...
    def upwards(self) -> Iterator[int]: ...


class FeedObject:
    """The implementation; sets an event when a generator was closed."""

    def __init__(self) -> None:
        self.closed = threading.Event()

    def count(self, to: int) -> Iterator[int]:
        try:
            yield from range(to)
        finally:
            self.closed.set()

    def total(self, numbers: Iterator[int], most: int = 1_000_000) -> int:
        return sum(number for number, _ in zip(numbers, range(most), strict=False))

    def double(self, numbers: Iterator[int]) -> Iterator[int]:
        for number in numbers:
            yield 2 * number

    async def sum_up(self, numbers: AsyncIterator[int]) -> int:
        return sum([number async for number in numbers])

    async def upwards(self) -> AsyncIterator[int]:
        number = 0
        while True:
            yield number
            number += 1


@pytest.fixture
def feed_object() -> FeedObject:
    return FeedObject()


@pytest.fixture(params=[0, 1], ids=["on the loop", "on a thread"])
def feed(feed_object: FeedObject, request: pytest.FixtureRequest) -> Iterator[Feed]:
    threads: int = request.param
    with liferaft.serve(feed_object, Feed, "127.0.0.1:0", threads=threads) as server:
        stub = liferaft.connect(Feed, server.address)
        try:
            yield stub
        finally:
            liferaft.close(stub)


def test_a_result_stream_is_iterable(feed: Feed) -> None:
    assert list(range(1000)) == list(feed.count(1000))


def test_a_reader_that_stops_early_closes_the_generator(
    feed: Feed, feed_object: FeedObject
) -> None:
    for number in feed.count(10**9):
        if number == 10:
            break

    assert feed_object.closed.wait(30)


@pytest.mark.parametrize("feed", [1], indirect=True, ids=["on a thread"])
def test_argument_streams_work_between_blocking_client_and_server(feed: Feed) -> None:
    assert 499_500 == feed.total(iter(range(1000)))
    assert 45 == feed.total(iter(range(10**9)), most=10)
    assert [0, 2, 4] == list(feed.double(iter(range(3))))


@pytest.mark.slow
def test_a_blocking_stub_streams_to_and_from_async_methods(feed: Feed) -> None:
    assert [0, 1, 2] == list(itertools.islice(feed.upwards(), 3))
    assert 4950 == feed.sum_up(iter(range(100)))


@pytest.mark.parametrize("feed", [0], indirect=True, ids=["on the loop"])
def test_a_method_that_blocks_the_loop_cannot_wait_for_an_argument_stream(feed: Feed) -> None:
    with pytest.raises(liferaft.RemoteError, match="would wait for itself"):
        feed.total(iter(range(3)))


def test_the_thread_of_an_argument_stream_ends_with_the_stream(feed_object: FeedObject) -> None:
    before = set(threading.enumerate())
    with liferaft.serve(feed_object, Feed, "127.0.0.1:0") as server:
        feed = liferaft.connect(Feed, server.address)
        feed.total(iter(range(10)))
        liferaft.close(feed)
    for thread in set(threading.enumerate()) - before:
        thread.join(30)

    assert before >= set(threading.enumerate())


@pytest.mark.slow
@pytest.mark.processes
def test_two_gigabytes_pass_a_slow_reader_in_little_memory() -> None:
    """The server and the client print how much their memory grew."""
    script = Path(__file__).parent / "two_gigabytes.py"
    done = subprocess.run(
        [sys.executable, str(script)], capture_output=True, text=True, check=True, timeout=250
    )
    streamed, *growths = map(int, done.stdout.split())

    assert 2 * 1024**3 == streamed
    assert 2 == len(growths)
    assert max(growths) < GROWTH_MAX_BYTES
