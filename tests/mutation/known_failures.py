"""Mistakes that were found in other implementations of Raft.

`failure=N` in a mutant, and "trap N" in a test, refer to these numbers.
"""

KNOWN_FAILURES = {
    # Elections
    1: (
        "A vote is sent before it is on disk. After a crash, the node votes a second time in the "
        "same term."
    ),
    2: "Any message restarts the election timer, so the failure of the leader is not noticed.",
    3: "Replies to an earlier election, repeated replies or pre-votes are counted as votes.",
    4: "A candidate with a longer log, but an older last term, wins and deletes committed entries.",
    5: "A pre-vote changes state, or is granted although there is a leader.",
    6: "A leader that receives no replies remains leader forever.",
    7: "Two nodes without a direct connection replace each other as the leader again and again.",
    8: "A process that was paused continues as the leader.",
    9: "Heartbeats wait behind large entries or the disk, and the leader is replaced.",
    10: (
        "The disk of the leader hangs. Nothing is committed, but its heartbeats prevent an "
        "election."
    ),
    11: (
        "With an even number of voters the votes are split repeatedly, or half of them counts as a "
        "majority."
    ),
    # Replication
    12: (
        "An entry of an older term is counted as committed, and overwritten later (Figure 8 of the "
        "paper)."
    ),
    13: "A follower commits entries beyond those that it compared with the leader.",
    14: "A delayed AppendEntries truncates entries that match the leader's log.",
    15: (
        "A message that begins before the last committed entry, or before the snapshot, is refused "
        "again and again."
    ),
    16: "The leader counts its own entry before it is on its disk.",
    17: (
        "A slow disk write completes after its entries were replaced, and the new entries are "
        "mistaken as stored."
    ),
    18: "An entry that is larger than a batch is never sent.",
    19: "After a lost message replication stops, or everything is sent several times.",
    20: "A late reply moves `match_index` back or `next_index` forward.",
    21: "The no-op entry of a new leader is executed as a command.",
    # Membership
    22: (
        "A new configuration is used too late, or is still used after its entry was removed from "
        "the log."
    ),
    23: (
        "Two changes overlap, or a change begins before the leader has committed an entry of its "
        "term."
    ),
    24: (
        "During a membership change, a majority of only the old or only the new voters makes a "
        "decision."
    ),
    25: "The leader fails during a change, and no node completes it.",
    26: "A leader that removes itself still counts itself, or remains leader.",
    27: "A learner refuses to vote although it has become a voter, and no leader can be elected.",
    28: "A removed node starts elections, or returns with an empty disk and votes a second time.",
    29: "A node uses the data directory or the address of another cluster.",
    # Snapshots
    30: "A snapshot lacks the configuration, the client sessions or the log time.",
    31: "After a snapshot was installed, the log still has entries that do not follow it.",
    32: "An old snapshot replaces a newer state, or parts of two snapshots are mixed.",
    33: "A slow follower needs another snapshot as soon as it has received one.",
    34: "Taking a snapshot delays heartbeats.",
    # Disk
    35: "A failed `fsync` is repeated and succeeds, although data were lost.",
    36: "A file is synced, but its directory entry is not.",
    37: "The last acknowledged entry is damaged, and removed as an incomplete write.",
    38: "A node with a damaged log continues with the part before the damage.",
    39: "After a crash, the log has entries of a later term than the stored one.",
    # Clients
    40: (
        "A command is reported as failed when the leader changes, but is executed by the next "
        "leader."
    ),
    41: "A command that is sent to two leaders is executed twice.",
    42: "A session expires on one node earlier than on another.",
    43: "A call that arrives late is treated as a repeated one, and not executed.",
    44: (
        "A read is answered by a former leader, or by a new leader that does not yet know which "
        "entries are committed."
    ),
    45: "A command reads the clock or a random number, and the replicas differ.",
    46: "An exception in a command stops the node, or an error in the node skips an entry.",
    47: "A client uses a lock that it has lost without noticing.",
}

TESTS_WITHOUT_A_MUTANT = {
    2: "test_only_the_leader_and_a_granted_vote_restart_the_timer",
    9: "test_heartbeats_continue_while_the_pipeline_is_full",
    10: "test_trap_10_a_leader_with_a_stalled_disk_is_replaced",
    15: "test_trap_15_entries_that_the_snapshot_contains_are_skipped",
    18: "test_a_piece_contains_all_entries_that_fit_and_at_least_one",
    19: "test_a_lost_message_at_the_end_of_a_pipeline_is_sent_again",
    27: "test_trap_27_a_learner_grants_votes",
    33: "test_trap_33_the_offer_and_the_log_after_it_are_kept_during_a_fetch",
    34: "test_trap_34_a_snapshot_is_written_by_another_process",
}
"""These mistakes only stop or slow down a cluster, so an ordinary test guards against each."""
