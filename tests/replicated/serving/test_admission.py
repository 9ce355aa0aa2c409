"""Overload: commands are refused early, and sessions get equal shares."""

from collections import deque

import pytest

from liferaft.replicated.serving.admission import (
    BYTES_SHARED_MIN,
    COMMANDS_MAX,
    COMMANDS_MIN,
    COMMANDS_SHARED,
    DEFERRED_MAX,
    Admission,
    DeferralOrder,
    Ticket,
)

WAIT_MAX = 0.4
PACE = 1_000
"""Commands per second: one is applied each millisecond."""
TICK = 1 / PACE
SETTLED = COMMANDS_SHARED / PACE + 1.0
"""Seconds until the first burst is applied; the speed is unknown before."""


class Host:
    """Applies one command per tick in their order, unless it is paused."""

    def __init__(self, *, queue_bytes_max: int = 64 * 1024 * 1024) -> None:
        self.admission = Admission(wait_max=WAIT_MAX, queue_bytes_max=queue_bytes_max)
        self.now = 100.0
        self.queue: deque[Ticket] = deque()
        self.waits: dict[bytes, list[float]] = {}

    def ask(
        self, session: bytes, *, size_bytes: int = 100, time_left: float | None = None
    ) -> float | None:
        """Return None if the command was accepted, and the seconds to wait otherwise."""
        deadline = None if time_left is None else self.now + time_left
        ticket = self.admission.admit(session, size_bytes, now=self.now, deadline=deadline)
        if isinstance(ticket, Ticket):
            self.queue.append(ticket)
            return None
        return ticket

    def pass_tick(self, *, is_stalled: bool = False) -> None:
        self.now += TICK
        if self.queue and not is_stalled:
            ticket = self.queue.popleft()
            self.waits.setdefault(ticket.session, []).append(self.now - ticket.admitted_at)
            self.admission.done([ticket], self.now, is_applied=True)

    def run(self, seconds: float, *sessions: bytes, each_tick: int = 2) -> list[float | None]:
        """Let each session send this number of commands per tick; return the answers, None if
        accepted.
        """
        said: list[float | None] = []
        for _ in range(round(seconds * PACE)):
            said += [self.ask(session) for session in sessions for _ in range(each_tick)]
            self.pass_tick()
        return said


def test_without_overload_nothing_is_refused() -> None:
    host = Host()

    assert {None} == set(host.run(5.0, b"a", each_tick=1))


def test_at_twice_the_load_the_wait_is_bounded_and_the_queue_never_empty() -> None:
    host = Host()
    host.run(5.0, b"a")

    assert max(host.waits[b"a"]) < 2 * WAIT_MAX
    assert len(host.waits[b"a"]) == 5 * PACE
    assert len(host.queue) == pytest.approx(WAIT_MAX * PACE, rel=0.1)


def test_a_refusal_contains_the_length_of_the_queue() -> None:
    host = Host()
    hints = [hint for hint in host.run(5.0, b"a") if hint is not None]

    assert hints[-1] == pytest.approx(WAIT_MAX, rel=0.1)


def test_a_short_burst_is_accepted() -> None:
    """The number alone does not show how long the commands will take."""
    host = Host()
    host.run(1.0, b"a", each_tick=1)

    assert {None} == {host.ask(b"a") for _ in range(COMMANDS_SHARED)}
    assert host.ask(b"a") is not None


@pytest.mark.slow
def test_a_session_with_one_call_is_accepted_despite_thousands_of_others() -> None:
    host = Host()
    host.run(SETTLED, b"greedy", each_tick=10)
    said = []
    for number in range(1, 11):
        said.append(host.ask(b"modest"))
        while len(host.waits.get(b"modest", ())) < number:
            host.run(TICK, b"greedy", each_tick=10)

    assert [None] * 10 == said
    assert max(host.waits[b"modest"]) < 1.5 * WAIT_MAX


@pytest.mark.slow
def test_sessions_that_all_ask_for_more_get_equal_shares() -> None:
    host = Host()
    host.run(SETTLED, b"first", each_tick=10)
    asked = ((b"first", 10), (b"second", 4), (b"third", 2))
    for _ in range(4 * PACE):
        for session, count in asked:
            for _ in range(count):
                host.ask(session)
        host.pass_tick()
    held = [sum(ticket.session == session for ticket in host.queue) for session, _ in asked]

    assert held == pytest.approx([len(host.queue) / 3] * 3, rel=0.1)


def test_a_session_that_fills_the_queue_with_bytes_leaves_room_for_others() -> None:
    host = Host(queue_bytes_max=2 * BYTES_SHARED_MIN)
    while host.ask(b"greedy", size_bytes=BYTES_SHARED_MIN // 8) is None:
        pass

    assert host.ask(b"modest", size_bytes=BYTES_SHARED_MIN // 8) is None
    assert host.ask(b"greedy", size_bytes=1) is not None
    assert host.ask(b"another", size_bytes=2 * BYTES_SHARED_MIN) is None
    assert host.ask(b"another", size_bytes=1) is not None


def test_a_command_that_would_wait_too_long_is_refused() -> None:
    host = Host()
    host.run(3.0, b"a")

    assert host.ask(b"hasty", time_left=WAIT_MAX / 2) is not None
    assert host.ask(b"patient", time_left=2 * WAIT_MAX) is None


def test_a_command_after_its_deadline_is_refused() -> None:
    assert Host().ask(b"late", time_left=0.0) is not None


def test_a_few_delayed_commands_are_no_overload() -> None:
    """Few commands wait for a disk or a leader, and not for each other."""
    host = Host()
    host.run(1.0, b"a", each_tick=1)
    for _ in range(COMMANDS_MIN - 1):
        host.ask(b"a")
    for _ in range(2 * PACE):
        host.pass_tick(is_stalled=True)

    assert host.ask(b"a") is None
    assert host.ask(b"a") is not None
    assert host.ask(b"b") is None


def test_after_a_pause_all_sessions_are_accepted_again() -> None:
    host = Host()
    host.run(2.0, b"a")
    for _ in range(2 * PACE):
        host.pass_tick(is_stalled=True)
    while host.queue:
        host.pass_tick()

    assert {None} == set(host.run(2.0, b"a", each_tick=1))


def test_idle_time_does_not_reduce_the_measured_speed() -> None:
    host = Host()
    host.run(2.0, b"a")
    while host.queue:
        host.pass_tick()
    host.now += 3600.0
    host.run(2.0, b"a")

    assert len(host.queue) == pytest.approx(WAIT_MAX * PACE, rel=0.1)


def test_the_total_is_limited_regardless_of_the_shares() -> None:
    host = Host()
    for number in range(COMMANDS_MAX):
        assert host.ask(b"%d" % number) is None

    assert host.ask(b"one more") is not None


@pytest.mark.parametrize("ticks_after", [0, 1, 5])
def test_a_pause_of_the_process_is_not_mistaken_for_low_throughput(ticks_after: int) -> None:
    """The renewal of a lease must be accepted, although other commands waited during the pause."""
    host = Host()
    host.run(2.1, b"busy")
    host.now += 60.0
    for _ in range(ticks_after):
        host.pass_tick()

    assert host.ask(b"holder", time_left=2.0) is None
    assert WAIT_MAX == host.ask(b"busy")


def test_a_stall_that_has_ended_is_not_mistaken_for_low_throughput() -> None:
    host = Host()
    host.run(2.0, b"busy")
    for _ in range(3 * PACE):
        host.ask(b"busy")
        host.pass_tick(is_stalled=True)
    host.pass_tick()

    assert host.ask(b"holder", time_left=2.0) is None


def test_a_queue_that_stays_slow_refuses_a_deadline_above_the_permitted_wait() -> None:
    host = Host()
    for _ in range(COMMANDS_MIN):
        host.ask(b"slow")
    for _ in range(COMMANDS_MIN // 2):
        host.now += 0.1
        host.pass_tick()

    assert host.ask(b"hasty", time_left=2.0) is not None


def deferred(*numbers: int) -> DeferralOrder:
    order = DeferralOrder()
    for number in numbers:
        order.note_deferred(b"s", number)
    return order


def test_deferred_commands_return_in_their_order() -> None:
    order = deferred(5, 6, 6, 7)

    assert [5, 6, 7, 8] == [n for n in (6, 8, 5, 7, 8, 6, 7, 8) if order.let_pass(b"s", n, 1)]
    assert 0 == order.count


def test_a_command_that_was_given_up_blocks_no_other() -> None:
    order = deferred(5, 6, 7)
    order.let_pass(b"s", 5, 1)

    assert [False, True] == [order.let_pass(b"s", number, 7) for number in (8, 7)]


def test_a_client_that_sends_no_command_again_is_not_blocked_for_ever() -> None:
    assert deferred(5, 6, 7).let_pass(b"s", 8, 6)


def test_the_memory_for_deferred_numbers_is_limited() -> None:
    assert deferred(*range(DEFERRED_MAX + 10)).count <= DEFERRED_MAX
