"""Mutants of the commands on a line, each of which must run exactly once."""

from tests.mutation.mutant import Edit, Mutant

TAKING_TURNS = "test_commands_on_a_line_and_on_the_main_connection_take_turns"
LOST_REPLY = "test_a_command_whose_reply_is_lost_runs_once"
MAY_HAVE_RUN = "test_a_command_that_was_on_its_line_never_counts_as_not_executed"

THREAD = (
    Mutant(
        "send_a_command_after_the_end_of_its_loan",
        Edit("Loan.exchange", "self._is_ended", "False"),
        test="test_a_thread_sends_nothing_after_the_end_of_its_loan",
    ),
    Mutant(
        "use_a_lent_number_twice",
        Edit("Loan.exchange", "self._last_number = number", "None"),
        test=TAKING_TURNS,
    ),
    Mutant(
        "finish_an_adopted_command_in_its_thread",
        Edit("Loan.exchange", "self._unanswered.pop(number, None) is not None", "True"),
        test="test_the_loop_takes_the_reply_of_an_adopted_command_from_its_thread",
    ),
    Mutant(
        "raise_the_end_of_a_session_from_a_line",
        Edit("Loan.exchange", "type(answer) is wire.Reply", "answer is not None"),
        test="test_a_command_that_meets_an_expired_session_runs_in_a_new_one",
    ),
    Mutant(
        "keep_a_line_whose_command_had_no_answer",
        Edit("Loan.exchange", "line.is_broken |= answer is None", "None"),
        test="test_a_line_is_closed_if_its_command_had_no_answer",
    ),
    Mutant(
        "acknowledge_no_reply_on_a_line",
        Edit(
            "Loan.exchange",
            "line.next_frame(call.request, None, acked_below=number)",
            "line.next_frame(call.request, None)",
        ),
        test="test_each_command_acknowledges_the_earlier_replies",
    ),
)

LOOP = (
    Mutant(
        "take_back_the_number_of_an_answered_command",
        Edit("Loan.end", "number + 1", "number"),
        test=TAKING_TURNS,
    ),
    Mutant(
        "give_an_adopted_command_a_new_number",
        Edit("Loan.end", "self._session.skip_to(number)", "self._session.skip_to(number + 1)"),
        test=LOST_REPLY,
    ),
    Mutant(
        "begin_an_adopted_command_again",
        Edit("Loan.end", "call.driver = driver", "None"),
        test=LOST_REPLY,
    ),
    Mutant(
        "forget_the_age_of_an_adopted_command",
        Edit("Loan.end", "monotonic() - command.sent_at", "0.0"),
        test="test_a_command_is_not_repeated_in_a_new_session_if_it_may_have_run",
    ),
    Mutant(
        "forget_a_suspension_during_a_command",
        Edit(
            "OutgoingCalls.adopt",
            "self._suspended_before = suspended",
            "self._suspended_before = self._suspended()",
        ),
        test="test_a_command_is_not_repeated_in_a_new_session_after_the_machine_has_slept",
    ),
    Mutant(
        "count_an_adopted_command_as_unsent",
        Edit("OutgoingCalls.adopt", "call.sent_count = 1", "None"),
        test=MAY_HAVE_RUN,
    ),
    Mutant(
        "start_a_call_during_a_loan",
        Edit("Lines.note_start", "self._end_loan()", "None"),
        test=TAKING_TURNS,
    ),
    Mutant(
        "keep_a_loan_after_the_end_of_its_connection",
        Edit("Lines.close", "self._end_loan()", "None"),
        test=MAY_HAVE_RUN,
    ),
    Mutant(
        "keep_the_loan_of_an_interrupted_thread",
        Edit("Lines.give_up", "self._end_loan()", "None"),
        test="test_an_interrupted_command_is_not_sent_later",
    ),
    Mutant(
        "lend_the_numbers_while_a_call_is_pending",
        Edit("Lines._is_session_idle", "not self._calls.session.pending", "True"),
        test="test_the_numbers_are_not_lent_while_a_call_is_pending",
    ),
    Mutant(
        "lend_the_numbers_while_a_query_waits",
        Edit("Lines._is_session_idle", "not self._calls.waiting.calls", "True"),
        test="test_no_command_uses_the_line_while_a_query_waits",
    ),
    Mutant(
        "replace_a_loan_that_is_in_use",
        Edit("Lines._lend_numbers", "self._loan is None", "True"),
        test="test_a_second_outcome_does_not_replace_a_loan",
    ),
    Mutant(
        "lend_the_numbers_of_a_new_session_to_an_old_line",
        Edit("Lines._lend_numbers", "self._driver.is_bound", "True"),
        test="test_the_numbers_are_not_lent_after_the_end_of_the_connection",
    ),
    Mutant(
        "take_over_calls_during_a_loan",
        Edit("Lines.keep_order", "self._end_loan()", "None"),
        test="test_a_loan_ends_before_the_session_takes_over_calls",
    ),
    Mutant(
        "take_a_late_answer_from_an_ended_connection",
        Edit("Lines._read_late_answer", "not line.is_closing", "True"),
        test="test_a_late_answer_counts_only_while_its_connection_lasts",
    ),
    Mutant(
        "miss_the_late_deferral_of_a_command",
        Edit("Lines.continue_command", "line.is_broken", "False"),
        test="test_a_command_whose_copies_are_all_deferred_is_known_not_to_have_run",
    ),
    Mutant(
        "send_commands_on_a_line_to_an_old_node",
        Edit("Lines.__init__", "handshake.has_command_lines", "True"),
        test="test_a_node_of_an_earlier_release_gets_no_command_on_a_line",
    ),
)

LATE_COPY = "test_a_line_ignores_only_the_copy_of_a_command_that_is_open_on_the_main_connection"

NODE = (
    Mutant(
        "give_a_line_for_commands_its_own_session",
        Edit("ServedConnection.new_node_line", "not frame.is_for_commands", "True"),
        test="test_a_command_on_a_line_has_a_number_of_the_session",
    ),
    Mutant(
        "let_a_late_copy_on_a_line_take_the_reply",
        Edit("RpcProtocol._serve", "call.number in main.in_flight", "False"),
        test=LATE_COPY,
    ),
    Mutant(
        "ignore_a_query_with_the_number_of_an_open_command",
        Edit("RpcProtocol._serve", "main.session == session", "True"),
        test=LATE_COPY,
    ),
)

MUTANTS = (*THREAD, *LOOP, *NODE)
