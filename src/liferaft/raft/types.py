"""The basic types: log entries, the persistent state, configurations and snapshots.

Terms and indexes are `int`. The first entry has index 1; index 0 and term 0 stand for the empty
log.
"""

import zlib
from enum import IntEnum
from typing import Final

import msgspec

NodeId = str
"""The name of a node, unique in its cluster. The name of a removed node is never used again."""


class EntryKind(IntEnum):
    """The purpose of a log entry."""

    COMMAND = 0
    """A command for the state machine."""
    NOOP = 1
    """The entry that each leader appends first. Section 8 and dissertation, section 6.4."""
    CONFIGURATION = 2
    """An encoded `Configuration`. Section 6."""


COMMAND: Final = int(EntryKind.COMMAND)
NOOP: Final = int(EntryKind.NOOP)
CONFIGURATION: Final = int(EntryKind.CONFIGURATION)
# Plain integers for code that runs once per entry: in Python 3.11 reading a member of an
# enumeration costs as much as a function call.


class EntryId(msgspec.Struct, frozen=True, array_like=True, order=True):
    """The term and index of an entry.

    Entry ids are ordered by term first and then by index, as in section 5.4.1.
    """

    term: int
    index: int


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """A log entry. `kind` is an `EntryKind`; `data` is encoded once, before it is proposed."""

    term: int
    index: int
    kind: int
    data: bytes


class HardState(msgspec.Struct, frozen=True, array_like=True):
    """Figure 2, persistent state on all servers, except the log.

    - `current_term`: "latest term server has seen (initialized to 0 on first boot, increases
      monotonically)".
    - `voted_for`: "candidateId that received vote in current term (or null if none)".
    """

    current_term: int = 0
    voted_for: NodeId | None = None


class Promotion(msgspec.Struct, frozen=True, array_like=True):
    """A learner that the leader makes a voter once it has caught up with the log.

    `replaces` names a voter that is removed in the same change; empty if there is none.
    """

    node: NodeId
    replaces: NodeId = ""


class Configuration(msgspec.Struct, frozen=True, omit_defaults=True):
    """The members of the cluster. Each tuple of names is sorted and has no duplicates.

    - `voters`: the members whose votes and copies of the log count towards a majority.
    - `voters_outgoing`: the previous voters during joint consensus (section 6), otherwise empty.
      Every decision then needs a majority of `voters` and a majority of `voters_outgoing`.
    - `learners`: members that receive the log and do not count for any majority.
    - `learners_next`: outgoing voters that become learners when joint consensus ends.
    - `promotions`: learners that the leader will make voters.
    - `priorities`: the leader hands over to a voter of higher priority; 0 for nodes not listed.
    - `retired`: the names of removed members. They cannot be used again, because a node that
      returns with an empty disk could vote a second time in the same term.
    - `addresses`, `disks`, `level` and `revoked`: data of the driver, which the core replicates but
      does not interpret. `addresses` and `disks` need not list every member. `revoked` has names of
      certificates and tokens; a change never removes one.
    """

    voters: tuple[NodeId, ...]
    voters_outgoing: tuple[NodeId, ...] = ()
    learners: tuple[NodeId, ...] = ()
    learners_next: tuple[NodeId, ...] = ()
    promotions: tuple[Promotion, ...] = ()
    priorities: tuple[tuple[NodeId, int], ...] = ()
    addresses: tuple[tuple[NodeId, str], ...] = ()
    retired: tuple[NodeId, ...] = ()
    disks: tuple[tuple[NodeId, str], ...] = ()
    level: int = 0
    revoked: tuple[str, ...] = ()


class TermRun(msgspec.Struct, frozen=True, array_like=True):
    """Consecutive entries of the same `term`, from index `first` to the start of the next run.

    `mark` tells two leaders of one term apart; see `completeness`. It is 0 if it is unknown.
    """

    term: int
    first: int
    mark: int = 0


def run_from(entry: Entry) -> TermRun:
    """Return the run that begins with this entry."""
    return TermRun(entry.term, entry.index, zlib.crc32(entry.data) if entry.kind == NOOP else 0)


class Snapshot(msgspec.Struct, frozen=True, omit_defaults=True):
    """The description of a snapshot, without its data. Section 7.

    The snapshot replaces all log entries up to and including `index`. `term` is the term of that
    entry and `configuration` the latest configuration at that index. `size_bytes` and `checksum`
    describe the file, so that a follower can verify what it fetched. `terms` has the last terms
    of the replaced entries, as far as they are known.
    """

    index: int
    term: int
    configuration: Configuration
    size_bytes: int = 0
    checksum: int = 0
    terms: tuple[TermRun, ...] = ()
