"""Log replication: Figure 2, AppendEntries RPC, and Rules for Servers, Leaders (section 5.3).

The leader appends proposals to its log (`propose`), sends entries and heartbeats to the followers
(`replicate`) and processes their replies (`receive_append_reply`). The follower's side is
`receive_entries`. The leader steps down when no quorum answers (`has_quorum_contact`).

Handlers on the leader only change its state. `replicate` runs once for all events since the last
call of `take_effects`, so the entries from many events are sent in one message.
"""

from msgspec.structs import replace

from liferaft.errors import InvariantViolated
from liferaft.raft.completeness import LeaderIncomplete
from liferaft.raft.effects import Accepted, Outbox, Rejected
from liferaft.raft.log import ENTRY_OVERHEAD_BYTES
from liferaft.raft.messages import AppendEntries, AppendEntriesReply, InstallSnapshot
from liferaft.raft.progress import PROBE, REPLICATE, SNAPSHOT, Progress
from liferaft.raft.quorum import quorum_reached
from liferaft.raft.snapshots import needs_offer
from liferaft.raft.state import Leader, RaftState
from liferaft.raft.types import COMMAND, Entry, NodeId

# Leader.


def propose(state: RaftState, leader: Leader, commands: tuple[bytes, ...]) -> Accepted | Rejected:
    """Append commands to the log; reject them during a leadership transfer or when overloaded.

    Leaders, rule 2: "If command received from client: append entry to local log, respond after
    entry applied to state machine." The driver, not the core, responds to the client.
    """
    assert commands
    if leader.transfer is not None:
        return Rejected(leader=leader.transfer.target)
    size_bytes = sum(map(len, commands)) + ENTRY_OVERHEAD_BYTES * len(commands)
    queued_bytes = leader.uncommitted_bytes
    # If no proposal is waiting to be committed, accept commands of any size. Otherwise a command
    # larger than `uncommitted_bytes_max` could never be proposed.
    if queued_bytes and queued_bytes + size_bytes > state.config.uncommitted_bytes_max:
        return Rejected(leader=state.node_id, is_overloaded=True)
    log = state.log
    term, first, kind = state.hard_state.current_term, log.last_index + 1, COMMAND
    log.append([Entry(term, i, kind, command) for i, command in enumerate(commands, first)])
    leader.uncommitted.append((log.last_index, size_bytes))
    leader.uncommitted_bytes += size_bytes
    return Accepted(term=term, first=first, count=len(commands))


def begin_heartbeats(state: RaftState, leader: Leader) -> None:
    """Begin a round of heartbeats if the heartbeat interval has elapsed.

    Leaders, rule 1: "Repeat during idle periods to prevent election timeouts."
    """
    if state.now < leader.heartbeat_due:
        return
    leader.heartbeat_due = state.now + state.config.heartbeat_interval
    # Forget heartbeat rounds that began more than two election timeouts ago. Answers to them cannot
    # satisfy check-quorum.
    oldest = state.now - 2 * state.config.election_timeout
    for number in [n for n, started in leader.round_started.items() if started < oldest]:
        del leader.round_started[number]
    leader.begin_round(state.now)


def has_quorum_contact(state: RaftState, leader: Leader) -> bool:
    """Return whether a quorum answered a round that began less than two election timeouts ago.

    Check-quorum; dissertation, section 6.2: "A leader in Raft steps down if an election timeout
    elapses without a successful round of heartbeats to a majority of its cluster." This
    implementation waits twice as long, the longest time that a follower waits before it starts an
    election. Otherwise a leader on a busy machine would step down because of late replies, although
    no other node wants to lead.

    The result holds until `leader.contact_until`. From then on the core calls this before the next
    event, so that a leader that was paused steps down before it answers anything.
    """
    allowance = state.allowance
    contacts = {peer: progress.contact for peer, progress in leader.progress.items()}
    contacts[state.node_id] = state.now
    contact = quorum_reached(contacts, state.configuration)
    leader.contact_until = contact + 2 * state.config.election_timeout + allowance
    return state.now < leader.contact_until


def replicate(state: RaftState, leader: Leader, outbox: Outbox) -> int | None:
    """Send heartbeats and entries to all followers, as far as flow control permits.

    Heartbeats are separate messages without entries, because a follower answers them without
    waiting for its disk. Return the lowest index that a follower needs and that is not in memory,
    or None.
    """
    missing: int | None = None
    last_index = state.log.last_index
    for peer, progress in leader.progress.items():
        is_current = progress.next_index > last_index and progress.round_sent == leader.round
        if is_current and progress.state is not SNAPSHOT:
            continue  # the common case: this follower was sent all entries and the last heartbeat
        if needs_offer(state, progress):
            assert state.snapshot is not None, "a snapshot replaces the entries that were compacted"
            progress.offer(state.snapshot)
        if progress.round_sent < leader.round:
            progress.round_sent = leader.round
            outbox.send(_heartbeat(state, leader, peer, progress))
            if progress.needs_check(leader.heartbeat_due):
                # The follower rejects this message if entries sent before it were lost. Its round
                # is 0, so the transport does not deliver it before those entries.
                outbox.send(_append_entries(state, 0, peer, progress.next_index - 1, ()))
        if progress.next_index > last_index or progress.state is SNAPSHOT:
            continue
        if not _send_entries(state, leader, peer, progress, outbox):
            missing = progress.next_index if missing is None else min(missing, progress.next_index)
    return missing


def _send_entries(
    state: RaftState, leader: Leader, peer: NodeId, progress: Progress, outbox: Outbox
) -> bool:
    """Send entries to one follower; return False if the next one is not in memory.

    Leaders, rule 3: "If last log index >= nextIndex for a follower: send AppendEntries RPC with log
    entries starting at nextIndex."
    """
    config, log = state.config, state.log
    while progress.next_index <= log.last_index and progress.can_send(
        messages_max=config.inflight_messages_max, bytes_max=config.inflight_bytes_max
    ):
        piece = log.piece(progress.next_index, log.last_index, config.append_bytes_max)
        if piece is None:
            return False
        prev_log_index = progress.next_index - 1
        message = _append_entries(state, leader.round, peer, prev_log_index, piece.entries)
        outbox.send(replace(message, terms=leader.terms) if progress.state is PROBE else message)
        progress.sent(piece.entries[-1].index, piece.size_bytes)
    return True


def _heartbeat(
    state: RaftState, leader: Leader, peer: NodeId, progress: Progress
) -> AppendEntries | InstallSnapshot:
    if progress.state is SNAPSHOT:
        assert progress.snapshot is not None
        return InstallSnapshot(
            state.current_term, state.node_id, peer, progress.snapshot, leader.round, leader.terms
        )
    if progress.state is PROBE:
        probe = _append_entries(state, leader.round, peer, progress.next_index - 1, ())
        return replace(probe, terms=leader.terms)
    # The heartbeat may arrive before entries that were sent earlier. If the follower rejected it
    # for that reason, the leader would send these entries again. So prev_log_index is an entry that
    # the follower has acknowledged, or 0, which matches every log.
    known = progress.match_index if progress.match_index >= state.log.base_index else 0
    return _append_entries(state, leader.round, peer, known, ())


def _append_entries(
    state: RaftState, number: int, peer: NodeId, prev_log_index: int, entries: tuple[Entry, ...]
) -> AppendEntries:
    return AppendEntries(
        term=state.hard_state.current_term,
        source=state.node_id,
        target=peer,
        prev_log_index=prev_log_index,
        prev_log_term=state.log.term_at(prev_log_index) if prev_log_index else 0,
        entries=entries,
        leader_commit=state.commit_index,
        round=number,
    )


def receive_append_reply(state: RaftState, leader: Leader, reply: AppendEntriesReply) -> None:
    """Update the progress of a follower. Leaders, rule 3, second part."""
    progress = leader.acknowledge(reply.source, reply.round)
    if progress is None:
        return
    if reply.is_success:
        if reply.match_index > state.log.last_index:
            raise InvariantViolated(
                f"{reply.source} acknowledges entry {reply.match_index} of this leader's log,"
                f" which ends at {state.log.last_index}"
            )
        # Rule 3: "If successful: update nextIndex and matchIndex for follower."
        progress.accepted(reply.match_index)
        return
    if progress.is_stale_rejection(reply.rejected_index):
        return
    if reply.rejected_index <= state.log.base_index:
        # The follower needs entries that the leader has compacted, so offer a snapshot.
        if state.snapshot is not None:
            progress.offer(state.snapshot)
        return
    # Rule 3: "If AppendEntries fails because of log inconsistency: decrement nextIndex and retry."
    # The search skips all conflicting entries of a term at once (end of section 5.3).
    common = state.log.last_at_or_below(reply.conflict_index, reply.conflict_term)
    progress.rewind(common.index + 1)


def is_late_acknowledgement(state: RaftState, leader: Leader, reply: AppendEntriesReply) -> bool:
    """Return whether a reply confirms only committed entries, and nothing else waits for it."""
    progress = leader.progress.get(reply.source)
    return (
        progress is not None
        and reply.is_success
        and reply.term == state.hard_state.current_term
        and reply.match_index <= state.commit_index
        and reply.round <= progress.round_acked  # A new round can confirm reads.
        and progress.next_index > state.log.last_index  # Flow control holds back no entries.
        and progress.state is REPLICATE
    )


# Follower.


def receive_entries(state: RaftState, message: AppendEntries) -> AppendEntriesReply:
    """Figure 2, AppendEntries RPC, receiver implementation. The message has the current term."""
    log = state.log
    prev_log_index, entries = message.prev_log_index, message.entries
    # 1. "Reply false if term < currentTerm": see `refuse_entries`.
    if prev_log_index < state.commit_index:
        # Committed entries are equal in the logs of all leaders, so only the entries after
        # `commit_index` are compared. A snapshot may already have replaced the earlier ones.
        entries = entries[state.commit_index - prev_log_index :]
        prev_log_index = state.commit_index
    # 2. "Reply false if log doesn't contain an entry at prevLogIndex whose term matches
    #    prevLogTerm."
    elif not log.has(prev_log_index, message.prev_log_term):
        return refuse_entries(state, message)
    if entries:
        _append_new(state, entries)
    # 5. "If leaderCommit > commitIndex, set commitIndex = min(leaderCommit, index of last new
    #    entry)." Later entries in the follower's log must not be committed, because they may
    #    conflict with the leader's log.
    last_new_index = prev_log_index + len(entries)
    if message.leader_commit > state.commit_index:
        state.commit_index = max(state.commit_index, min(message.leader_commit, last_new_index))
    # If the message has entries, the reply is sent only after they are stored. The reply to a
    # heartbeat must not wait for the disk, so it acknowledges only entries that are stored already.
    match_index = last_new_index if message.entries else min(last_new_index, log.stable_index)
    return AppendEntriesReply(
        term=state.hard_state.current_term,
        source=state.node_id,
        target=message.source,
        is_success=True,
        match_index=match_index,
        rejected_index=0,
        conflict_term=0,
        conflict_index=0,
        round=message.round,
    )


def _append_new(state: RaftState, entries: tuple[Entry, ...]) -> None:
    log = state.log
    for position, entry in enumerate(entries):
        if entry.index <= log.last_index:
            # Do not truncate the log at an entry that matches the leader's. The message may be old,
            # and the leader may already rely on this follower's acknowledgement of later entries.
            if log.term_at(entry.index) == entry.term:
                continue
            # 3. "If an existing entry conflicts with a new one (same index but different terms),
            #    delete the existing entry and all that follow it."
            if entry.index <= state.known_commit_index:  # A leader of 0.1.0 sends no `terms`.
                raise LeaderIncomplete(f"the leader would replace committed entry {entry.index}")
            state.truncate_from(entry.index)
        # 4. "Append any new entries not already in the log."
        state.append(entries[position:] if position else entries)
        return


def refuse_entries(state: RaftState, message: AppendEntries) -> AppendEntriesReply:
    """Return a rejection (steps 1 and 2) that names the last entry where the logs could match."""
    conflict = state.log.last_at_or_below(message.prev_log_index, message.prev_log_term)
    return AppendEntriesReply(
        term=state.hard_state.current_term,
        source=state.node_id,
        target=message.source,
        is_success=False,
        match_index=0,
        rejected_index=message.prev_log_index,
        conflict_term=conflict.term,
        conflict_index=conflict.index,
        round=message.round,
    )
