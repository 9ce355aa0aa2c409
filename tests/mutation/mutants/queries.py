"""Mutants of the protection against slow queries, and against floods of queries."""

from tests.mutation.mutant import Edit, Mutant

SLOW = "test_a_slow_query_is_executed_once_and_its_client_gets_the_result"
FLOOD = "test_waiting_queries_return_to_a_new_leader_after_the_commands"
SIMULATION = {"profile": "process", "changes": "no", "seconds": 1.0}

MUTANTS = (
    Mutant(
        "stay_silent_during_a_slow_query",
        Edit("QueryGuard.check", "request.working()", "pass"),
        test=SLOW,
        simulation=SIMULATION,
    ),
    Mutant(
        "execute_the_copies_of_a_slow_query",
        Edit("QueryQueue._execute", "seconds >= SLOW_AFTER", "False"),
        test=SLOW,
    ),
    Mutant(
        "never_interrupt_a_query",
        Edit("QueryGuard.check", "self._seconds >= self._seconds_max()", "False"),
        test="test_an_endless_query_ends_with_an_error_on_its_first_node",
        simulation=SIMULATION,
    ),
    Mutant(
        "take_a_call_from_one_silent_node_to_the_next",
        Edit("is_silent", "call.has_left_silent", "False"),
        test="test_a_query_that_holds_the_gil_blocks_at_most_two_leaders",
    ),
    Mutant(
        "let_a_slow_query_wait",
        Edit(
            "WaitingQueries._reply_to",
            "return encode_failure(0, self._too_slow(query, evaluation.seconds)), ()",
            "pass",
        ),
        test=("test_a_slow_query_cannot_wait", "test_a_waiting_query_ends_when_it_becomes_slow"),
        simulation=SIMULATION,
    ),
    Mutant(
        "execute_all_confirmed_queries_at_once",
        Edit("QueryQueue.run", "self._spent >= SLICE", "False"),
        test=FLOOD,
        simulation=SIMULATION,
    ),
    Mutant(
        "execute_one_slow_query_after_another",
        Edit("QueryQueue._schedule", "self._spent < SLOW_AFTER", "True"),
        test="test_queries_just_below_the_election_timeout_cause_no_election",
    ),
    Mutant(
        "execute_the_queries_of_a_client_that_has_left",
        Edit("QueryQueue._execute_late", "request.is_connected", "True"),
        test="test_the_queued_queries_of_a_client_that_has_given_up_are_not_executed",
    ),
    Mutant(
        "resend_all_waiting_queries_at_once",
        Edit("WaitingCalls.take_missing", "len(returning) < RETURNING_MAX", "True"),
        test="test_waiting_queries_return_a_few_at_a_time_and_after_the_commands",
    ),
    Mutant(
        "answer_a_poll_on_any_node",
        Edit("ReplicatedDispatcher.dispatch", 'self._driver.core.role == "leader"', "True"),
        test="test_a_former_leader_redirects_a_poll",
    ),
    Mutant(
        "answer_stale_reads_from_an_empty_state",
        Edit("ReadOnlyDispatcher._has_usable_state", "driver.applied_index > 0", "True"),
        test="test_a_node_that_has_applied_nothing_of_its_log_refuses_stale_reads",
    ),
)
