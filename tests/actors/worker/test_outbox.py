"""The reports that wait in a worker: their memory, and their division into commits."""

import tracemalloc
from unittest import mock

import pytest

from liferaft import asend
from liferaft.actors.mail import BATCH_ITEMS_MAX, Done, Late, Report, Result
from liferaft.actors.worker.outbox import Outbox
from liferaft.testing import SimulatedCluster
from tests.actors.harness import Probe, notes, probes, scripted, simulated

STATE_BYTES = 300_000
MESSAGES = 20


@pytest.mark.slow
@simulated
async def test_a_backlog_retains_only_the_last_state_of_an_actor(cluster: SimulatedCluster) -> None:
    live_bytes: list[int] = []

    def change(probe: Probe) -> None:
        if not live_bytes:
            tracemalloc.start()
        live_bytes.append(tracemalloc.get_traced_memory()[0])
        if len(live_bytes) == MESSAGES:
            tracemalloc.stop()  # It slows the simulated cluster.
        probe.notes.append("y")

    await asend(probes["a"].note, "x" * STATE_BYTES)
    for _ in range(MESSAGES):
        await asend(probes["a"].do, scripted(change))
    cluster.worker([Probe])
    try:
        stored = await notes(least=1 + MESSAGES)
    finally:
        tracemalloc.stop()

    assert max(live_bytes) < 3 * STATE_BYTES
    assert ["y"] * MESSAGES == stored[1:]


def done(number: int, state: bytes | None, reply_bytes: int = 0) -> Done:
    return Done(1, str(number), Result(bytes(reply_bytes)), state, None)


def new_turn() -> mock.Mock:
    return mock.Mock(timers={}, takes_no_more_mail=False)


def states_of(reports: list[Report]) -> list[bytes | None]:
    return [each.state for each in reports if isinstance(each, Done)]


def test_a_turn_begins_no_further_mail_once_its_reports_fill_a_commit() -> None:
    outbox, turn = Outbox(), new_turn()
    for number in range(2):
        outbox.add(turn, done(number, None, reply_bytes=10**6))
    assert not turn.takes_no_more_mail

    outbox.add(turn, done(2, None, reply_bytes=10**6))
    assert turn.takes_no_more_mail


def test_each_commit_has_the_last_state_of_its_own_reports() -> None:
    outbox, turn = Outbox(), new_turn()
    for number in range(BATCH_ITEMS_MAX + 2):
        outbox.add(turn, done(number, b"%d" % number))

    assert [None] * 255 + [b"255"] == states_of(outbox.take_batch())
    assert [None, b"257"] == states_of(outbox.take_batch())


def test_a_report_without_a_state_replaces_none() -> None:
    outbox, turn = Outbox(), new_turn()
    for report in (done(0, b"old"), done(1, b"new"), done(2, None), Late(1, "3")):
        outbox.add(turn, report)

    assert [None, b"new", None] == states_of(outbox.take_batch())


def test_a_report_from_an_ended_lease_is_dropped() -> None:
    outbox = Outbox()
    outbox.put(new_turn(), done(0, b"state"), held=())

    assert [] == outbox.take_batch()


def test_a_report_that_is_taken_before_its_announcement_counts_as_uncommitted() -> None:
    outbox, turn = Outbox(), new_turn()
    outbox.put(turn, done(0, b"state"), held=[turn])
    outbox.take_batch()
    outbox.announce()

    assert not outbox.is_committed.is_set()
    assert not outbox.needs_commit.is_set()
