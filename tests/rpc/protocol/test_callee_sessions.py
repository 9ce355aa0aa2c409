"""A server keeps a limited amount of state for its clients' sessions, and counts it correctly."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from liferaft.errors import Overloaded, SessionExpired
from liferaft.rpc.protocol.incoming import (
    SESSION_KEPT_MIN,
    Action,
    IncomingSession,
    IncomingSessions,
    MemoryLimits,
)

Sessions = IncomingSessions[int]


def admitted(sessions: Sessions, name: str, now: float = 0.0) -> IncomingSession[int]:
    session_id = name.encode().ljust(16)
    sessions.admit(session_id, is_resumed=False, now=now)
    session = sessions.get(session_id)
    assert session is not None
    return session


def answer(session: IncomingSession[int], number: int, reply: bytes) -> None:
    assert Action.EXECUTE is session.receive(number, 1)
    session.finish(number, reply)


def test_acknowledged_replies_use_no_memory() -> None:
    sessions = Sessions(MemoryLimits())
    session = admitted(sessions, "a")
    for number in range(1, 10):
        answer(session, number, b"reply")
    assert 45 == sessions.replies.count
    session.acknowledge(10)

    assert 0 == sessions.replies.count


def test_the_session_with_most_reply_bytes_loses_its_older_half_first() -> None:
    sessions = Sessions(MemoryLimits(reply_bytes_max=100))
    modest, greedy = admitted(sessions, "modest"), admitted(sessions, "greedy")
    answer(modest, 1, b"x" * 10)
    for number in range(1, 11):
        answer(greedy, number, b"x" * 10)
    sessions.drop_replies()

    assert (10, 50, 60) == (modest.reply_bytes, greedy.reply_bytes, sessions.replies.count)
    assert Action.DROPPED is greedy.receive(5, 1)
    assert Action.REPEAT is greedy.receive(6, 1)


def test_an_idle_session_is_evicted_together_with_its_replies() -> None:
    sessions = Sessions(MemoryLimits(sessions_max=1, session_idle_max=60.0))
    answer(admitted(sessions, "idle"), 1, b"reply")
    with pytest.raises(Overloaded):
        admitted(sessions, "early", now=60.0)
    admitted(sessions, "late", now=61.0)

    assert (1, 0) == (len(sessions), sessions.replies.count)


def test_no_limit_makes_a_server_forget_a_session_within_a_minute_of_its_last_call() -> None:
    """Clients rely on this minimum: see `OutgoingConnection._session_expired`."""
    sessions = Sessions(MemoryLimits(sessions_max=1, session_idle_max=5.0))
    answer(admitted(sessions, "idle"), 1, b"reply")
    with pytest.raises(Overloaded):
        admitted(sessions, "early", now=SESSION_KEPT_MIN)
    admitted(sessions, "late", now=SESSION_KEPT_MIN + 1)

    assert 1 == len(sessions)


def test_a_session_with_a_running_call_is_never_evicted() -> None:
    sessions = Sessions(MemoryLimits(sessions_max=1, session_idle_max=60.0))
    admitted(sessions, "busy").receive(1, 1)

    with pytest.raises(Overloaded):
        admitted(sessions, "late", now=600.0)


def test_an_evicted_session_cannot_be_resumed() -> None:
    with pytest.raises(SessionExpired):
        Sessions(MemoryLimits()).admit(b"x" * 16, is_resumed=True, now=0.0)


@pytest.mark.slow
@given(st.randoms(use_true_random=False))
def test_the_memory_of_all_sessions_is_counted(chance: random.Random) -> None:
    memory = MemoryLimits(
        sessions_max=3,
        session_idle_max=5.0,
        replies_max=4,
        session_reply_bytes_max=60,
        reply_bytes_max=100,
    )
    sessions = Sessions(memory)
    names = "abcde"
    for now in range(60):
        try:
            session = admitted(sessions, chance.choice(names), now=float(now))
        except Overloaded:
            continue
        number, acked_below = chance.randint(1, 12), chance.randint(1, 8)
        if session.receive(number, acked_below) is Action.EXECUTE and chance.random() < 0.8:
            session.finish(number, b"x" * chance.randint(1, 30))
        if chance.random() < 0.2:
            session.acknowledge(chance.randint(1, 12))
        if sessions.replies.count > memory.reply_bytes_max:
            sessions.drop_replies()
        known = (sessions.get(name.encode().ljust(16)) for name in names)

        assert sum(each.reply_bytes for each in known if each) == sessions.replies.count
