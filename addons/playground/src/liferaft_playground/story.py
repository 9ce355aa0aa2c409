"""One sentence for each event of a run, with the section of the Raft paper that explains it."""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from liferaft.cluster.status.observer import DriverCycle
from liferaft.raft.core import RaftCore
from liferaft.raft.effects import Apply, Persist, RestoreSnapshot, RoleChanged, Send
from liferaft.raft.election import has_live_leader
from liferaft.raft.events import Event, Received, SnapshotStored
from liferaft.raft.messages import RequestVote, RequestVoteReply
from liferaft.raft.state import Candidate
from liferaft.raft.types import EntryId, NodeId
from liferaft.testing.sim.environment.loop import running_loop
from liferaft.testing.sim.report.events import Transition
from liferaft_playground.logs import Logs

LINES_MAX: Final = 40


class Line(msgspec.Struct, frozen=True):
    """An event. `number` counts from 1; `source` is empty or names a section of the literature."""

    number: int
    time: float
    text: str
    source: str = ""


class Story:
    """Observes the cycles of the nodes. `count` is the number of events, `lines` has the latest.

    `elections` counts the candidacies, and `roles` has the changes of role for the timeline.
    `ballots` has the answers to each node's latest candidacy, which a leader no longer keeps.
    """

    def __init__(self, logs: Logs) -> None:
        self.lines: Final[deque[Line]] = deque(maxlen=LINES_MAX)
        self.roles: Final[list[Transition]] = []
        self.ballots: Final[dict[NodeId, dict[NodeId, bool]]] = {}
        self.count = 0
        self.elections = 0
        self._logs = logs
        # The role, term and last index that each node had after its previous cycle.
        self._before: dict[NodeId, tuple[str, int, int]] = {}

    def tell(self, text: str, source: str = "") -> None:
        """Add an event that happens now."""
        self.count += 1
        self.lines.append(Line(self.count, running_loop().true_time, text, source))

    def node_started(self, node_id: NodeId, core: RaftCore, now: Callable[[], float]) -> None:
        """See `CycleObserver`."""
        if node_id in self._before:
            self.tell(f"{node_id} starts as a follower, with its stored term and log.", "Figure 2")
        self._before[node_id] = (core.role, core.current_term, core.last_index)
        self._note_role("Restart", node_id, now(), core)

    def cycle(self, node_id: NodeId, now: float, cycle: DriverCycle) -> None:
        """See `CycleObserver`."""
        core = cycle.core
        role, term, last_index = self._before.get(node_id, ("follower", 0, 0))
        for event in cycle.events:
            if type(event) is SnapshotStored:
                index = event.snapshot.index
                self.tell(f"{node_id} saves its state at entry {index} as a snapshot.", "§7")
        for effect in cycle.effects:
            if type(effect) is Send:
                if type(effect.message) is RequestVoteReply:
                    self._tell_vote(core, cycle.events, effect.message)
            elif type(effect) is RoleChanged:
                self._tell_role(node_id, effect, role, term)
            elif type(effect) is Persist and effect.entries:
                self._tell_append(node_id, core, effect, last_index)
            elif type(effect) is Apply:
                self._tell_commit(node_id, core, effect)
            elif type(effect) is RestoreSnapshot:
                index = effect.snapshot.index
                self.tell(f"{node_id} installs the snapshot of entries 1 to {index}.", "§7")
        if isinstance(core.state.role, Candidate):
            self.ballots[node_id] = core.state.role.votes
        if (core.role, core.current_term) != (role, term):
            self._note_role("Become", node_id, now, core)
        self._before[node_id] = (core.role, core.current_term, core.last_index)

    def _note_role(self, name: str, node_id: NodeId, now: float, core: RaftCore) -> None:
        term, role, vote = core.current_term, core.role, core.state.hard_state.voted_for
        commit, log = core.commit_index, core.last_index
        self.roles.append(Transition(name, node_id, now, term, vote, commit, role, log, ((), ())))

    def _tell_role(self, node: NodeId, now: RoleChanged, role: str, term: int) -> None:
        if now.role == "pre-candidate":
            text = f"{node} has timed out, and asks whether it would win an election (pre-vote)."
            self.tell(text, "dissertation §9.6")
        elif now.role == "candidate":
            self.elections += 1
            self.tell(
                f"{node} begins term {now.term}, votes for itself and asks for votes.", "§5.2"
            )
        elif now.role == "leader":
            self.tell(f"{node} has a majority of the votes, and leads term {now.term}.", "§5.2")
        elif role == "leader" and now.term > term:
            self.tell(f"{node} learns of term {now.term}, and stops leading.", "§5.1")
        elif role == "leader":
            text = f"{node} stops leading, because no majority answers or its disk is stalled."
            self.tell(text, "dissertation §6.2")
        elif now.leader:
            self.tell(f"{node} follows {now.leader} in term {now.term}.", "§5.2")
        elif role != "follower":
            self.tell(f"{node} cannot win, and is a follower again.", "§5.2")

    def _tell_vote(self, core: RaftCore, events: Sequence[Event], reply: RequestVoteReply) -> None:
        voter, candidate, state = reply.source, reply.target, core.state
        if reply.is_granted:
            if not reply.is_prevote:
                self.tell(
                    f"{voter} gives its one vote of term {reply.term} to {candidate}.", "§5.2"
                )
            return
        received = [event.message for event in events if type(event) is Received]
        request = next(m for m in received if type(m) is RequestVote and m.source == candidate)
        if has_live_leader(state):
            reason, source = "it still hears from a leader", "§6"
        elif not state.log.is_not_ahead_of(EntryId(request.last_log_term, request.last_log_index)):
            reason, source = "its own log is more up to date", "§5.4.1"
        elif request.term == reply.term and not request.is_prevote and state.hard_state.voted_for:
            reason, source = f"it has voted for {state.hard_state.voted_for} in this term", "§5.2"
        else:
            reason, source = f"it is in term {reply.term} already", "§5.1"
        self.tell(f"{voter} refuses to vote for {candidate}: {reason}.", source)

    def _tell_append(self, node: NodeId, core: RaftCore, write: Persist, last_index: int) -> None:
        first, last = write.entries[0].index, write.entries[-1].index
        entries = self._named(core, first, last)
        if first <= last_index:
            self.tell(f"{node} overwrites its log with the leader's {entries}.", "§5.3")
        else:
            verb = "appends" if core.role == "leader" else "receives"
            self.tell(f"{node} {verb} {entries}.", "§5.3")

    def _tell_commit(self, node: NodeId, core: RaftCore, effect: Apply) -> None:
        entries = self._named(core, effect.entries[0].index, effect.entries[-1].index)
        if core.role == "leader":
            self.tell(f"{node} commits and applies {entries}, stored by a majority.", "§5.3")
        else:
            self.tell(f"{node} learns of the commit, and applies {entries}.", "§5.3")

    def _named(self, core: RaftCore, first: int, last: int) -> str:
        if first < last:
            return f"entries {first} to {last}"
        return f"entry {first} ({self._logs.label(core.state.log, first).word})"
