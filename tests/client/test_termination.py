"""The handler of SIGTERM that the workers of a process share."""

import signal
from collections.abc import Iterator

import pytest

from liferaft.client.termination import catching_sigterm, observing_sigterm


@pytest.fixture(autouse=True)
def default_handler() -> Iterator[None]:
    previous = signal.signal(signal.SIGTERM, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGTERM, previous)


def test_a_later_listener_learns_of_the_first_signal_and_the_third_is_not_caught() -> None:
    first: list[int] = []
    later: list[int] = []
    with catching_sigterm(first.append):
        signal.raise_signal(signal.SIGTERM)
        with catching_sigterm(later.append):
            signal.raise_signal(signal.SIGTERM)

            assert signal.SIG_DFL == signal.getsignal(signal.SIGTERM)
    assert [1, 2] == first == later


def test_an_observer_sets_no_handler_and_learns_of_the_last_workers_end_after_a_signal() -> None:
    events: list[object] = []
    with observing_sigterm(events.append, lambda: events.append("end")):
        assert signal.SIG_DFL == signal.getsignal(signal.SIGTERM)
        with catching_sigterm(lambda _: None):
            pass
        with catching_sigterm(lambda _: None):
            with catching_sigterm(lambda _: None):
                signal.raise_signal(signal.SIGTERM)
            assert [1] == events
            with observing_sigterm(events.append, lambda: None):
                assert [1, 1] == events

    assert [1, 1, "end"] == events


def test_a_later_observer_learns_of_the_signal_until_another_worker_starts() -> None:
    events: list[object] = []
    with catching_sigterm(lambda _: None):
        signal.raise_signal(signal.SIGTERM)

    with observing_sigterm(events.append, lambda: events.append("end")):
        assert [1, "end"] == events
    with catching_sigterm(lambda _: None), observing_sigterm(events.append, lambda: None):
        assert [1, "end"] == events
