"""The session table: stored replies, acknowledgements, and the removal of idle sessions."""

import pytest

from liferaft.replicated import sessions as sessions_module
from liferaft.replicated.sessions import REPLIES_MAX, SESSION_IDLE_MAX, ClientSession, SessionTable
from liferaft.rpc.protocol.incoming import SESSION_KEPT_MIN


def test_an_acknowledged_reply_is_forgotten_and_others_are_kept() -> None:
    session = ClientSession(last_active=0.0, replies={1: b"a", 2: b"b", 3: b"c"})

    SessionTable().acknowledge(session, 3)

    assert {3: b"c"} == session.replies


def test_an_outdated_acknowledgement_is_ignored() -> None:
    session = ClientSession(last_active=0.0, acked_below=5)

    SessionTable().acknowledge(session, 3)

    assert 5 == session.acked_below


def test_the_cost_of_an_acknowledgement_depends_on_the_stored_replies_only() -> None:
    """A client chooses the number: it must not be possible to make all replicas count up to it."""
    session = ClientSession(last_active=0.0, replies={7: b"a"})

    SessionTable().acknowledge(session, 2**62)

    assert ({}, 2**62) == (session.replies, session.acked_below)


def test_replies_just_below_a_far_acknowledgement_are_forgotten_too() -> None:
    session = ClientSession(last_active=0.0, replies={REPLIES_MAX + 5: b"a", 10**6: b"b"})

    SessionTable().acknowledge(session, 10**6)

    assert {10**6: b"b"} == session.replies


def test_a_large_reply_does_not_drop_all_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions_module, "REPLY_BYTES_MAX", 1000)
    table = SessionTable()
    sessions = []
    for name in (b"a", b"b", b"c"):
        table.open(name, 0.0)
        session = table.get(name)
        assert session is not None
        sessions.append(session)
    for session, size in zip(sessions, (60, 40, 910), strict=True):
        table.keep_reply(session, 1, bytes(size))

    assert [0, 40, 910] == [session.reply_bytes for session in sessions]


def test_opening_a_session_twice_keeps_its_replies() -> None:
    table = SessionTable()
    table.open(b"s", 0.0)
    known = table.get(b"s")
    assert known is not None
    known.replies[1] = b"a"

    table.open(b"s", 1.0)

    again = table.get(b"s")
    assert again is not None
    assert {1: b"a"} == again.replies


def test_a_session_that_was_idle_for_too_long_is_removed_when_another_opens() -> None:
    """Trap 42: log time decides, so it happens at the same entry on every replica."""
    table = SessionTable()
    table.open(b"idle", 0.0)
    table.open(b"busy", 0.0)
    table.touch(b"busy", SESSION_IDLE_MAX)

    table.open(b"new", SESSION_IDLE_MAX + 1.0)

    assert [False, True, True] == [table.get(s) is not None for s in (b"idle", b"busy", b"new")]


def test_a_full_table_removes_the_session_that_was_idle_for_the_longest_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """But not within a minute after its last call: see `OutgoingConnection._session_expired`."""
    monkeypatch.setattr(sessions_module, "SESSIONS_MAX", 2)
    table = SessionTable()
    table.open(b"a", 0.0)
    table.open(b"b", 1.0)
    table.touch(b"a", 2.0)

    opened = [table.open(b"c", at) for at in (3.0, 1.0 + SESSION_KEPT_MIN, 1.1 + SESSION_KEPT_MIN)]

    assert [False, False, True] == opened
    assert [True, False, True] == [table.get(s) is not None for s in (b"a", b"b", b"c")]
