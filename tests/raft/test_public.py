"""The public names of `liferaft.raft`, for a driver with its own network and storage."""

import typing

import pytest

from liferaft import ProtocolError, raft
from liferaft.errors import InvariantViolated
from liferaft.raft import Configuration, Entry, EntryKind, LogSummary, Snapshot, TermRun
from liferaft.raft.log import RaftLog
from liferaft.raft.messages import NUMBER_MAX, AppendEntries, InstallSnapshot

MEMBERS = Configuration(voters=("n1",))
LOG = (
    Entry(1, 1, EntryKind.NOOP, b""),
    Entry(1, 2, EntryKind.CONFIGURATION, b""),
    Entry(2, 3, EntryKind.NOOP, b""),
)


def test_every_event_and_every_effect_is_exported() -> None:
    for kind in (*typing.get_args(raft.Event), *typing.get_args(raft.Effect)):
        assert kind.__name__ in raft.__all__


@pytest.mark.parametrize(
    "message",
    [
        AppendEntries(2, "a", "b", 0, 0, LOG, 0, 1),
        InstallSnapshot(2, "a", "b", Snapshot(2, 1, MEMBERS), 1),
    ],
)
def test_a_decoded_message_equals_the_encoded_one(message: raft.Message) -> None:
    assert message == raft.decode_message(raft.encode_message(message))


@pytest.mark.parametrize(
    "data",
    [b"", b"hello", b"\x94\x05\x01\xa1\xff\xa1b", b"\x95\x05\x01\xa1a\xa1b" + b"\x91" * 60_000],
    ids=["empty", "text", "invalid name", "deeply nested"],
)
def test_other_bytes_are_refused(data: bytes) -> None:
    with pytest.raises(ProtocolError, match="not a Raft message"):
        raft.decode_message(data)


def test_the_encoding_adds_no_more_than_the_guide_says() -> None:
    large = NUMBER_MAX
    entry = Entry(large, large, EntryKind.COMMAND, bytes(70_000))
    message = AppendEntries(large, "a", "b", large, large, (entry,), large, large)

    assert len(raft.encode_message(message)) <= 70_000 + 32 + 64 + len("ab")


def test_a_summary_has_the_terms_and_configurations_of_the_entries() -> None:
    assert LogSummary(1, 3, (TermRun(1, 1), TermRun(2, 3)), LOG, 0, (LOG[1],)) == LogSummary.of(LOG)


@pytest.mark.parametrize("compacted", [0, 1, 2])
def test_a_summary_begins_after_the_snapshot(compacted: int) -> None:
    summary = LogSummary.of(LOG[compacted:], Snapshot(2, 1, MEMBERS))

    assert LogSummary(3, 3, (TermRun(2, 3),), (LOG[2],), prior_term=1) == summary


@pytest.mark.parametrize("index", [2, 9])
def test_a_log_without_the_last_entry_of_the_snapshot_is_discarded(index: int) -> None:
    summary = LogSummary.of(LOG, Snapshot(index, 3, MEMBERS))

    assert LogSummary(first=index + 1, last=index, prior_term=3) == summary


def test_a_compacted_log_without_its_snapshot_is_refused() -> None:
    with pytest.raises(InvariantViolated):
        RaftLog(LogSummary.of(LOG[1:]))
