"""An envelope for each kind of message between nodes.

Add to these, but change no value: the files of earlier releases are compared with them by name.
"""

from typing import Final

import msgspec

from liferaft.cluster.members.envelope import Delivery, NodeInfo, encode_envelope
from liferaft.cluster.upgrades.active_code import ClassId, CodeReport
from liferaft.raft import messages
from liferaft.raft.types import COMMAND, NOOP, Configuration, Entry, EntryId, Snapshot

REPORT: Final = CodeReport(
    own={"Shop": ClassId(version=3, fingerprint="aa")},
    environment=4,
    revision=5,
    active={"Shop": ClassId(version=2, fingerprint="bb")},
)
_CONFIGURATION: Final = Configuration(
    voters=("n1", "n2"),
    voters_outgoing=("n1", "n3"),
    learners=("n4",),
    priorities=(("n1", 2),),
    addresses=(("n1", "10.0.0.1:7400"),),
)
_ENTRIES: Final = (
    Entry(term=8, index=21, kind=NOOP, data=b""),
    Entry(term=9, index=22, kind=COMMAND, data=b"command"),
)
_MESSAGES: Final[tuple[messages.Message, ...]] = (
    messages.RequestVote(9, "n1", "n2", last_log_index=20, last_log_term=7, is_prevote=True),
    messages.RequestVoteReply(9, "n1", "n2", is_granted=True, is_prevote=False),
    messages.AppendEntries(
        9,
        "n1",
        "n2",
        prev_log_index=20,
        prev_log_term=7,
        entries=_ENTRIES,
        leader_commit=19,
        round=3,
    ),
    messages.AppendEntriesReply(
        9,
        "n1",
        "n2",
        is_success=False,
        match_index=2,
        rejected_index=20,
        conflict_term=7,
        conflict_index=18,
        round=3,
    ),
    messages.TimeoutNow(term=9, source="n1", target="n2"),
    messages.InstallSnapshot(
        9,
        "n1",
        "n2",
        snapshot=Snapshot(
            index=20, term=7, configuration=_CONFIGURATION, size_bytes=100, checksum=77
        ),
        round=3,
    ),
    messages.InstallSnapshotReply(
        9, "n1", "n2", snapshot_index=20, match_index=19, is_failed=True, round=3
    ),
    messages.ReadIndex(9, "n1", "n2", read=5),
    messages.ReadIndexReply(9, "n1", "n2", read=5, index=20),
)

DELIVERIES: Final = {
    type(message).__name__: Delivery(
        source=NodeInfo(
            disk_id="disk 1", level=1, address="10.0.0.1:7400", code=b"code", boot_id=99
        ),
        target_disk="disk 2",
        messages=(message,),
        acknowledged=EntryId(term=4, index=14),
        moved={"n3": "10.0.0.3:7400"},
        stored=EntryId(term=6, index=16),
    )
    for message in _MESSAGES
}


def encode_all() -> dict[str, bytes]:
    """Return the envelopes as this version sends them, and a `CodeReport`."""
    return {"CodeReport": msgspec.msgpack.encode(REPORT)} | {
        name: encode_envelope(
            each.source,
            each.target_disk,
            tuple(each.messages),
            acknowledged=each.acknowledged,
            moved=dict(each.moved),
            stored=each.stored,
        )
        for name, each in DELIVERIES.items()
    }
