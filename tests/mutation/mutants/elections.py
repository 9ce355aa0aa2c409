"""Mutants of elections and leadership."""

from tests.mutation.mutant import Edit, Mutant

MUTANTS = (
    Mutant(
        "send_a_vote_before_it_is_stored",
        Edit("Outbox.take", "0 if self.is_stored(hard_state) else all_stored", "0"),
        failure=1,
        test="test_trap_1_a_vote_is_sent_after_it_is_stored",
    ),
    Mutant(
        "send_messages_without_waiting_for_the_disk",
        Edit("Executor._send", "effect.after > self.stored_mark", "False"),
        failure=1,
        test="test_trap_1_a_vote_leaves_the_node_after_the_sync",
        simulation={"profile": "process"},
    ),
    Mutant(
        "do_not_store_the_vote",
        Edit(
            "Driver._persist",
            "effect.hard_state",
            "effect.hard_state and type(effect.hard_state)(effect.hard_state.current_term)",
        ),
        failure=1,
        simulation={"profile": "mixed"},
    ),
    Mutant(
        "treat_the_vote_as_always_stored",
        Edit(
            "Outbox.is_stored",
            "self._hard_state_mark <= self._stored_mark and hard_state == self._handed_hard_state",
            "True",
        ),
        failure=1,
        test="test_trap_1_a_vote_is_sent_after_it_is_stored",
    ),
    Mutant(
        "restart_the_timer_on_any_higher_term",
        Edit("become_follower", "return", "return state.restart_election_timer()"),
        failure=2,
        test="test_only_the_leader_and_a_granted_vote_restart_the_timer",
    ),
    Mutant(
        "keep_the_timer_running_despite_the_leader",
        Edit("follow_leader", "_plan_prevote(state, state.role, after_timeouts=1)", "pass"),
        failure=2,
        test="test_a_rejected_append_of_the_current_leader_restarts_the_timer",
    ),
    Mutant(
        "count_prevotes_as_votes",
        Edit("is_current_reply", "not reply.is_prevote", "True"),
        failure=3,
        test="test_prevotes_are_not_counted_as_votes",
    ),
    Mutant(
        "count_a_late_prevote",
        Edit("is_current_reply", "reply.is_prevote and (not is_late)", "reply.is_prevote"),
        failure=3,
        test="test_a_late_prevote_of_an_earlier_term_does_not_count",
    ),
    Mutant(
        "count_votes_of_an_earlier_election",
        Edit(
            "RaftCore._check_term",
            "isinstance(message, RequestVote)",
            "isinstance(message, RequestVote | RequestVoteReply)",
        ),
        failure=3,
        test="test_a_vote_of_an_earlier_election_does_not_count",
    ),
    Mutant(
        "compare_logs_by_length_only",
        Edit(
            "RaftLog.is_not_ahead_of",
            "EntryId(self.last_term, self.last_index) <= last_log",
            "self.last_index <= last_log.index",
        ),
        failure=4,
        test="test_only_a_candidate_with_an_up_to_date_log_gets_a_vote",
    ),
    Mutant(
        "vote_without_comparing_logs",
        Edit(
            "RaftLog.is_not_ahead_of",
            "EntryId(self.last_term, self.last_index) <= last_log",
            "True",
        ),
        failure=4,
        simulation={"profile": "mixed"},
    ),
    Mutant(
        "treat_a_prevote_as_a_vote",
        Edit("answer_vote_request", "request.is_prevote", "False"),
        failure=5,
        test="test_granting_a_prevote_changes_no_state",
    ),
    Mutant(
        "vote_despite_a_live_leader",
        Edit(
            "has_live_leader", "state.now < role.contact + state.config.election_timeout", "False"
        ),
        failure=(5, 7),
        test=(
            "test_a_node_that_hears_from_a_leader_refuses_and_keeps_its_term",
            "test_trap_7_a_partly_connected_follower_does_not_depose_the_leader",
        ),
    ),
    Mutant(
        "return_a_transferred_leadership_at_once",
        Edit("become_leader", "state.role.is_transfer", "False"),
        test="test_a_preferred_voter_that_gives_up_leadership_gets_it_back_only_after_a_pause",
    ),
    Mutant(
        "refuse_the_vote_in_a_transfer",
        Edit(
            "RaftCore._is_exempt",
            "has_live_leader(self.state) and (not message.is_transfer)",
            "has_live_leader(self.state)",
        ),
        failure=5,
        test="test_a_node_that_hears_from_a_leader_votes_in_a_transfer",
    ),
    Mutant(
        "ignore_the_term_of_a_refused_prevote",
        Edit(
            "RaftCore._is_exempt",
            "isinstance(message, RequestVoteReply) and message.is_prevote and message.is_granted",
            "isinstance(message, RequestVoteReply) and message.is_prevote",
        ),
        failure=5,
        test="test_the_higher_term_of_a_refusal_is_adopted",
    ),
    Mutant(
        "assume_contact_with_a_quorum",
        Edit("has_quorum_contact", "return state.now < leader.contact_until", "return True"),
        failure=6,
        test="test_a_leader_without_answers_steps_down",
    ),
    Mutant(
        "count_learners_in_every_quorum",
        Edit(
            "quorum_reached",
            "majority_reached(values, configuration.voters)",
            "sorted(values.values())[-(len(configuration.voters) // 2 + 1)]",
        ),
        failure=6,
        test="test_answers_of_learners_do_not_satisfy_check_quorum",
    ),
    Mutant(
        "count_old_answers_as_recent_contact",
        Edit("Leader.acknowledge", "number > progress.round_acked", "True"),
        Edit(
            "Leader.acknowledge",
            "progress.round_acked = number",
            "progress.round_acked = max(progress.round_acked, number)",
        ),
        Edit(
            "Leader.acknowledge",
            "self.round_started.get(number)",
            "max(self.round_started.values())",
        ),
        failure=6,
        test="test_answers_to_old_rounds_do_not_satisfy_check_quorum",
    ),
    Mutant(
        "lead_without_checking_the_quorum",
        Edit(
            "RaftCore.step",
            "not has_quorum_contact(state, role)",
            "False",
        ),
        failure=8,
        test="test_a_paused_leader_steps_down_before_it_processes_an_event",
        simulation={"profile": "mixed"},
    ),
    Mutant(
        "send_no_heartbeat_while_entries_are_in_flight",
        Edit(
            "replicate",
            "progress.round_sent < leader.round",
            "progress.round_sent < leader.round and (not progress.inflight)",
        ),
        failure=9,
        test="test_heartbeats_continue_while_the_pipeline_is_full",
    ),
    Mutant(
        "delay_the_heartbeat_reply_until_the_sync",
        Edit(
            "receive_entries",
            "last_new_index if message.entries else min(last_new_index, log.stable_index)",
            "last_new_index",
        ),
        failure=9,
        test="test_a_heartbeat_is_answered_at_once_and_acknowledges_only_stored_entries",
    ),
    Mutant(
        "ignore_a_stalled_disk",
        Edit(
            "RaftCore.is_disk_stalled",
            "since is not None and state.now - since > state.config.disk_stall_max",
            "False",
        ),
        failure=10,
        test="test_trap_10_a_leader_with_a_stalled_disk_is_replaced",
    ),
    Mutant(
        "use_a_fixed_election_timeout",
        Edit("RaftState.restart_election_timer", "1 + self.random.random()", "1.0"),
        failure=11,
        test="test_trap_11_an_even_number_of_voters_elects_a_leader",
    ),
    Mutant(
        "count_half_of_the_voters_as_a_majority",
        Edit("_majority_vote", "len(voters) // 2 + 1", "(len(voters) + 1) // 2"),
        failure=11,
        test="test_an_election_is_decided_as_soon_as_no_vote_can_change_it",
    ),
    Mutant(
        "let_a_single_voter_wait_for_votes",
        Edit("start_prevote", "conclude_election(state, role, outbox)", "pass"),
        failure=11,
        test="test_a_single_voter_elects_itself_and_commits_once_its_write_is_stored",
    ),
    Mutant(
        "vote_twice_in_a_term",
        Edit("_can_grant", "state.hard_state.voted_for is None", "True"),
        simulation={"profile": "network"},
    ),
    Mutant(
        "win_with_a_minority",
        Edit(
            "conclude_election",
            "vote_result(role.votes, state.configuration)",
            "VoteResult.WON if any(role.votes.values()) else vote_result(role.votes, "
            "state.configuration)",
        ),
        simulation={"profile": "network"},
    ),
    Mutant(
        "keep_leading_in_a_later_term",
        Edit(
            "RaftCore._adopt_term",
            "state = self.state",
            "state = self.state\n"
            "if state.role.name == 'leader':\n"
            "    state.hard_state = HardState(message.term, state.node_id)\n"
            "    return True",
        ),
        simulation={"profile": "mixed"},
    ),
)
