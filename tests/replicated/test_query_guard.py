"""A second thread interrupts queries, and nothing else."""

import contextlib
import itertools
import threading
import time
from collections.abc import Iterator

import pytest

from liferaft.replicated.query_guard import QueryGuard, QueryInterrupted


@pytest.fixture
def guard() -> Iterator[QueryGuard]:
    """A guard that interrupts every query that it sees twice."""
    checked, is_over = QueryGuard(), threading.Event()

    def check() -> None:
        while not is_over.wait(0.0001):
            checked.check(3600.0)

    thread = threading.Thread(target=check)
    thread.start()
    yield checked
    is_over.set()
    thread.join()


def spin() -> None:
    while True:
        pass


def test_a_query_that_catches_exceptions_is_interrupted(guard: QueryGuard) -> None:
    def stubborn() -> None:
        while True:
            with contextlib.suppress(Exception):
                spin()

    with pytest.raises(QueryInterrupted):
        guard.call(stubborn, ())


def test_a_query_that_catches_the_interruption_is_interrupted_again(guard: QueryGuard) -> None:
    def stubborn() -> None:
        try:
            spin()
        finally:
            spin()

    with pytest.raises(QueryInterrupted):
        guard.call(stubborn, ())


def test_a_query_that_hides_the_interruption_has_no_result(guard: QueryGuard) -> None:
    def partial_result() -> str:
        with contextlib.suppress(QueryInterrupted):
            spin()
        return "incomplete"

    with pytest.raises(QueryInterrupted):
        guard.call(partial_result, ())


@pytest.mark.slow
def test_an_interruption_never_arrives_after_the_query(guard: QueryGuard) -> None:
    """The queries end at about the moment of their interruption, in code without Python frames."""
    interrupted = 0
    for number in itertools.count():
        try:
            guard.call(time.sleep, (number % 50 * 1e-5,))
        except QueryInterrupted:
            interrupted += 1
        time.sleep(1e-4)  # This stands for a command: an exception here fails the test.
        if interrupted == 500:
            break


def test_the_time_of_one_query_does_not_count_for_the_next() -> None:
    guard = QueryGuard()

    def take_five_seconds() -> str:
        guard.check(0.0)
        guard.check(5.0)
        return "done"

    assert ["done"] * 3 == [guard.call(take_five_seconds, ()) for _ in range(3)]
