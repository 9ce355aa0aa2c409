"""Rare branches that a simulation of the cores should reach, counted by name.

A simulation that never takes a branch proves nothing about it, so the summary lists the marks that
no run has hit.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from liferaft.raft.effects import Effect, ReadReady, ReadRejected, Rejected, RoleChanged, Send
from liferaft.raft.messages import AppendEntriesReply, RequestVoteReply
from liferaft.sim.options import SimulationOptions

Marks = Counter[str]

CORE_MARKS: Final = (
    # elections
    "election won",
    "vote refused",
    "pre-vote refused",
    "election without a winner",
    "candidate yielded",
    "candidate yielded to a higher term",
    "pre-candidate yielded",
    "leader deposed by a higher term",
    "leader stepped down without a quorum",
    "leader deposed with commands under way",
    # the log
    "entries refused",
    "log truncated",
    "log truncated while it was written",
    "entries read from disk",
    "entries to read were gone",
    "a read waited for a write",
    # the disk
    "several writes with one sync",
    "writes lost in a crash",
    "no write lost",
    "unreported write survived a crash",
    "sync failed",
    "read failed",
    # commands and reads
    "proposal refused: its queue is full",
    "proposal refused: it does not lead",
    "command answered again",
    "old copy of a command ignored",
    "read refused",
    "read waited for the apply",
    "a client asked again",
    "a client timed out",
    "a client's frame came twice",
    # the network
    "message cut off",
    "message lost",
    "message repeated",
    "message long delayed",
    "message to a node that is down",
)

CHANGE_MARKS: Final = (
    # snapshots
    "snapshot taken",
    "snapshot write failed",
    "snapshot lost in a crash",
    "snapshot survived a crash, unreported",
    "snapshot installed",
    "snapshot installed, log kept",
    "snapshot fetch resumed",
    "snapshot fetch replaced",
    "snapshot fetch lost",
    "replaced snapshot fetch completed",
    "fetched snapshot was outdated",
    "snapshot to fetch was gone",
    "log compacted",
    "log discarded at a start",
    "log not reset before a crash",
    # members
    "change accepted",
    "change refused",
    "change committed",
    "change taken back",
    "joint phase survived its leader's crash",
    "learner promoted",
    "removed node stopped",
    "removed node never came back",
    "leader removed itself",
    # leadership
    "transfer done",
    "transfer given up",
)
"""Marks of runs with membership changes and snapshots."""


def known_marks(options: SimulationOptions) -> tuple[str, ...]:
    """Return the names of all marks that runs with these options can hit."""
    return CORE_MARKS if options.changes == "no" else (*CORE_MARKS, *CHANGE_MARKS)


def no_marks() -> Marks:
    """Return every mark at 0."""
    return Counter(dict.fromkeys((*CORE_MARKS, *CHANGE_MARKS), 0))


def count_effects(marks: Marks, effects: Sequence[Effect], applied_index: int) -> None:
    """Count the rejections and the delayed reads among the effects of one turn."""
    for effect in effects:
        if type(effect) is Send:
            message = effect.message
            if type(message) is AppendEntriesReply and not message.is_success:
                marks["entries refused"] += 1
            elif type(message) is RequestVoteReply and not message.is_granted:
                marks["pre-vote refused" if message.is_prevote else "vote refused"] += 1
        elif type(effect) is Rejected:
            reason = "its queue is full" if effect.is_overloaded else "it does not lead"
            marks[f"proposal refused: {reason}"] += 1
        elif type(effect) is ReadRejected:
            marks["read refused"] += 1
        elif type(effect) is ReadReady and effect.index > applied_index:
            marks["read waited for the apply"] += 1


def mark_of_change(before: RoleChanged, after: RoleChanged) -> str | None:
    """Return the mark that counts this change of role, or None."""
    is_same_term = before.term == after.term
    return {
        ("leader", "follower", True): "leader stepped down without a quorum",
        ("leader", "follower", False): "leader deposed by a higher term",
        ("candidate", "pre-candidate", True): "election without a winner",
        ("candidate", "follower", True): "candidate yielded",
        ("candidate", "follower", False): "candidate yielded to a higher term",
        ("pre-candidate", "follower", True): "pre-candidate yielded",
        ("candidate", "leader", True): "election won",
    }.get((before.role, after.role, is_same_term))
