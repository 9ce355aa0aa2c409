"""How the clients of one server share its time and memory."""

import asyncio
from dataclasses import dataclass

import pytest

from liferaft.rpc.transport.fairness import (
    ALONE_AFTER,
    FRAMES_AT_ONCE_MAX,
    FRAMES_OF_ALL_MAX,
    FRAMES_PER_ROUND_MAX,
    FRAMES_TOGETHER,
    Budget,
    FairScheduler,
)


class Flood:
    """A connection with more frames than the scheduler lets it deliver."""

    def __init__(self, count: int = 1_000_000) -> None:
        self.left = count
        self.shares: list[int] = []

    def deliver_next(self, count: int) -> bool:
        self.shares.append(min(count, self.left))
        self.left -= self.shares[-1]
        return self.left > 0

    @property
    def delivered(self) -> int:
        return sum(self.shares)


class Clock:
    """The running loop with a time that the test sets."""

    def __init__(self) -> None:
        self.now = 1.0
        self.call_soon = asyncio.get_running_loop().call_soon

    def time(self) -> float:
        return self.now


def scheduler_with(clock: Clock) -> FairScheduler:
    scheduler = FairScheduler()
    scheduler._loop = clock  # type: ignore[assignment] # it has the methods that are used
    scheduler._clock = clock.time
    return scheduler


async def test_few_frames_are_served_at_once_and_many_are_not() -> None:
    scheduler = FairScheduler()

    assert scheduler.is_served_at_once(FRAMES_AT_ONCE_MAX)
    assert not scheduler.is_served_at_once(FRAMES_AT_ONCE_MAX + 1)


async def test_while_no_other_client_is_active_each_round_is_full() -> None:
    scheduler, flood = FairScheduler(), Flood(10 * FRAMES_PER_ROUND_MAX)
    scheduler.wait(flood)
    for _ in range(20):
        await asyncio.sleep(0)

    assert [FRAMES_PER_ROUND_MAX] * 10 == flood.shares


@pytest.mark.parametrize("floods", [1, 4])
@pytest.mark.parametrize("served_each_round", [16, 40])
async def test_waiting_connections_get_half_as_many_frames_as_were_served_at_once(
    floods: int, served_each_round: int
) -> None:
    scheduler, waiting = scheduler_with(Clock()), [Flood() for _ in range(floods)]
    for flood in waiting:
        scheduler.wait(flood)
    served = 0
    for _ in range(200):
        for _ in range(served_each_round // FRAMES_AT_ONCE_MAX):
            assert scheduler.is_served_at_once(FRAMES_AT_ONCE_MAX)
            served += FRAMES_AT_ONCE_MAX
        await asyncio.sleep(0)
    delivered = sum(flood.delivered for flood in waiting)
    first_rounds = floods * FRAMES_PER_ROUND_MAX * 2

    assert delivered <= served / 2 + first_rounds
    assert all(flood.delivered > 0 for flood in waiting)


async def test_while_another_client_sends_little_a_round_has_the_smallest_useful_size() -> None:
    scheduler, flood = scheduler_with(Clock()), Flood()
    scheduler.is_served_at_once(2)
    scheduler.wait(flood)
    for _ in range(100):
        scheduler.is_served_at_once(2)
        await asyncio.sleep(0)

    assert FRAMES_TOGETHER == flood.shares[-1]


async def test_waiting_connections_get_twice_the_time_of_other_work() -> None:
    """In each iteration, commands ran for ten milliseconds and one frame of a peer arrived."""
    clock = Clock()
    scheduler, flood = scheduler_with(clock), Flood()
    scheduler.is_served_at_once(1)
    scheduler.wait(flood)
    for _ in range(10):
        scheduler.is_served_at_once(1)
        clock.now += 0.01
        await asyncio.sleep(0)

    assert [FRAMES_PER_ROUND_MAX] * 9 == flood.shares[-9:]


async def test_a_round_is_limited_for_all_connections_together_and_the_rest_follow_next() -> None:
    scheduler, floods = FairScheduler(), [Flood() for _ in range(12)]
    for flood in floods:
        scheduler.wait(flood)
    per_round = FRAMES_OF_ALL_MAX // FRAMES_PER_ROUND_MAX
    await asyncio.sleep(0)
    first = [len(flood.shares) for flood in floods]
    await asyncio.sleep(0)

    assert [1] * per_round + [0] * (12 - per_round) == first
    assert [1] * 12 == [len(flood.shares) for flood in floods]


async def test_rounds_are_full_again_when_the_other_clients_have_stopped() -> None:
    clock = Clock()
    scheduler, flood = scheduler_with(clock), Flood()
    scheduler.wait(flood)
    for _ in range(50):
        scheduler.is_served_at_once(FRAMES_AT_ONCE_MAX)
        await asyncio.sleep(0)
    assert flood.shares[-1] < FRAMES_PER_ROUND_MAX
    clock.now += 2 * ALONE_AFTER
    for _ in range(2):
        await asyncio.sleep(0)

    assert FRAMES_PER_ROUND_MAX == flood.shares[-1]


async def test_an_exception_in_one_connection_does_not_stop_the_others() -> None:
    class Broken:
        def deliver_next(self, count: int) -> bool:
            raise ZeroDivisionError

    scheduler, broken, flood = FairScheduler(), Broken(), Flood(100)
    failures: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: failures.append(context))
    scheduler.wait(broken)
    scheduler.wait(flood)
    for _ in range(5):
        await asyncio.sleep(0)
    scheduler.forget(broken)
    for _ in range(5):
        await asyncio.sleep(0)

    assert failures
    assert 100 == flood.delivered


@dataclass(eq=False)
class Thing:
    """Holds memory until it is closed."""

    held_bytes: int
    priority: float = 0.0
    is_ended: bool = False

    def end_over_budget(self) -> None:
        self.is_ended = True


def budget_of(bytes_max: int, *things: Thing) -> Budget[Thing]:
    budget: Budget[Thing] = Budget(
        bytes_max, measure=lambda thing: thing.held_bytes, priority=lambda thing: thing.priority
    )
    for thing in things:
        budget.note(thing)
    return budget


def test_no_holder_is_closed_within_the_limit() -> None:
    things = [Thing(50), Thing(50)]
    budget = budget_of(100, *things)

    assert (100, [False, False]) == (budget.total_bytes, [thing.is_ended for thing in things])


def test_above_the_limit_holders_of_low_priority_are_closed_until_the_rest_fits() -> None:
    things = [Thing(40, 2), Thing(40, 1), Thing(40, 3), Thing(60, 4)]
    budget = budget_of(100, *things)

    assert [True, True, False, False] == [thing.is_ended for thing in things]
    assert 100 == budget.total_bytes


def test_the_holder_that_has_grown_may_be_the_one_that_is_closed() -> None:
    things = [Thing(60, 2), Thing(60, 1)]
    budget_of(100, *things)

    assert [False, True] == [thing.is_ended for thing in things]


def test_holders_are_measured_again_before_one_is_closed() -> None:
    things = [Thing(60), Thing(40)]
    budget = budget_of(100, *things)
    things[0].held_bytes = 10
    late = Thing(40)
    budget.note(late)

    assert not any(thing.is_ended for thing in (*things, late))
    assert 90 == budget.total_bytes


def test_a_holder_that_has_ended_does_not_count() -> None:

    thing = Thing(60)
    budget = budget_of(100, thing)
    budget.forget(thing)
    budget.forget(thing)

    assert 0 == budget.total_bytes


async def test_batches_do_not_wait_for_credit_but_share_the_limit_of_a_round() -> None:
    size = FRAMES_OF_ALL_MAX // 2
    scheduler, clients = scheduler_with(Clock()), [Flood(size) for _ in range(3)]
    for client in clients:
        scheduler.wait(client, batch=size)
    scheduler.is_served_at_once(1)
    await asyncio.sleep(0)

    assert [[size], [size], []] == [client.shares for client in clients]
    await asyncio.sleep(0)
    assert [size] == clients[2].shares


@pytest.mark.slow
@pytest.mark.parametrize("count", [100, 500])
async def test_many_waiting_connections_are_all_served_while_another_is_active(count: int) -> None:
    scheduler, floods = scheduler_with(Clock()), [Flood() for _ in range(count)]
    for flood in floods:
        scheduler.wait(flood)
    rounds = 10 * count
    for _ in range(rounds):
        scheduler.is_served_at_once(FRAMES_AT_ONCE_MAX)
        await asyncio.sleep(0)

    assert all(flood.delivered for flood in floods)
    assert sum(flood.delivered for flood in floods) <= rounds * FRAMES_AT_ONCE_MAX / 2
