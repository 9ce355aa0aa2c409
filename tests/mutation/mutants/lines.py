"""Mutants of lines: at-most-once execution during a hand-over, and access."""

from tests.mutation.mutant import Edit, Mutant

PROPERTY = "test_each_call_runs_at_most_once_and_gets_its_own_answer"
HANDED_OVER = "test_a_running_call_is_handed_over_and_runs_once"
STORED = "test_a_claim_gets_the_stored_reply"
CLAIM_FIRST = "test_a_line_ignores_a_call_whose_claim_came_first"
OTHER_FRAME = "test_any_frame_but_a_plain_call_of_its_object_ends_a_line"
LOOKUP = "_TRANSITIONS.get((self.state, event))"


def transition(name: str, state: str, event: str, result: str, test: str = PROPERTY) -> Mutant:
    """Return a mutant that changes or adds one row of the table in `last_call`."""
    new = f"({result}) if (self.state, event) == (State.{state}, Event.{event}) else {LOOKUP}"
    return Mutant(name, Edit("LastCall._step", LOOKUP, new), test=test)


EXECUTE = "State.BARRED, Action.EXECUTE"

LAST_CALL = (
    Mutant(
        "begin_the_last_call_of_a_line_again",
        Edit("LastCall.begin", "number <= self.number", "number < self.number"),
        test=PROPERTY,
    ),
    Mutant(
        "begin_an_older_call_of_a_line",
        Edit("LastCall.begin", "number <= self.number", "number == self.number"),
        test=PROPERTY,
    ),
    Mutant(
        "begin_a_call_on_a_closed_line",
        Edit("LastCall.begin", "self._is_closed", "False"),
        test=PROPERTY,
    ),
    Mutant(
        "take_an_old_claim_for_the_last_call",
        Edit("LastCall.claim", "number < self.number", "False"),
        test=PROPERTY,
    ),
    Mutant(
        "forget_the_number_of_a_claim",
        Edit("LastCall._step", "self.number = number", "self.number += event is Event.NEW_CALL"),
        test=PROPERTY,
    ),
    transition("execute_the_claim_of_a_running_call", "RUNNING", "CLAIM", EXECUTE),
    transition("execute_the_claim_of_an_answered_call", "ANSWERED", "CLAIM", EXECUTE),
    transition("execute_the_claim_of_a_dropped_reply", "GONE", "CLAIM", EXECUTE),
    transition("bar_the_call_of_a_dropped_reply", "ANSWERED", "DROP", "State.BARRED, Action.NONE"),
    transition("lose_a_call_that_was_refused", "GONE", "REFUSE", "State.GONE, Action.NONE"),
    Mutant(
        "free_a_later_call_at_a_refusal",
        Edit("LastCall.refuse_joined", "number == self.number", "True"),
        test="test_a_late_refusal_does_not_free_a_later_call",
    ),
    transition(
        "replace_the_running_call_of_a_line",
        "RUNNING",
        "NEW_CALL",
        "State.RUNNING, Action.EXECUTE",
        "test_a_running_call_is_replaced_by_no_other",
    ),
)

SERVER = (
    Mutant(
        "ignore_that_a_call_is_a_claim",
        Edit(
            "ObjectDispatcher.dispatch",
            "copy and self.claim and self.claim(self, copy, request, session)",
            "False",
        ),
        test=STORED,
    ),
    Mutant(
        "execute_a_claim_after_answering_it",
        Edit("ServedLine.claim", "action is not Action.EXECUTE", "action is Action.JOIN"),
        test=STORED,
    ),
    Mutant(
        "execute_a_barred_call_on_the_loop",
        Edit("ServedLine.dispatch", "not self.begin(request)", "self.begin(request) is None"),
        test=CLAIM_FIRST,
    ),
    Mutant(
        "execute_a_barred_call_on_a_thread",
        Edit("ThreadLine.serve", "not line.begin(request)", "line.begin(request) is None"),
        test=CLAIM_FIRST,
    ),
    Mutant(
        "execute_a_claim_to_an_unknown_line",
        Edit("LineTable.claim", "signature.is_idempotent", "True"),
        test="test_a_claim_to_a_forgotten_line_is_not_executed",
    ),
    Mutant(
        "forget_a_line_when_it_ends",
        Edit("LineTable.claim", "self._ended.get(name)", "None"),
        test=STORED,
    ),
    Mutant(
        "leave_a_joined_call_out_of_its_session",
        Edit("ObjectDispatcher.join", "execution.session = session", "pass"),
        test="test_a_claim_joins_the_running_call",
    ),
    Mutant(
        "let_an_ended_line_begin_a_call",
        Edit("ServedLine.close", "self.last.close()", "None"),
        test="test_a_call_that_was_read_before_its_line_ended_is_not_executed",
    ),
)

CLIENT = (
    Mutant(
        "hand_over_a_call_without_naming_its_copy",
        Edit(
            "LineCopy.hand_over", "msgspec.structs.replace(request, metadata=metadata)", "request"
        ),
        test=HANDED_OVER,
    ),
    Mutant(
        "take_a_late_reply_for_the_next_call",
        Edit("Line.receive", "answer.number != self.number", "False"),
        test="test_a_late_reply_does_not_answer_the_next_call",
    ),
    Mutant(
        "count_a_claim_as_unsent",
        Edit("OutgoingCalls.call", "sent_at is not None", "False"),
        test="test_a_claim_that_was_never_sent_does_not_reach_a_restarted_server",
    ),
    Mutant(
        "send_on_a_line_that_is_closing",
        Edit("ThreadLine.exchange", "self.is_closing", "False"),
        test="test_a_thread_sends_nothing_on_a_line_that_the_loop_is_closing",
    ),
    Mutant(
        "close_the_lines_without_handing_over",
        Edit("Lines.close", "call.begin(self._driver)", "None"),
        test="test_the_loop_hands_over_the_call_of_a_thread_before_it_reconnects",
    ),
    Mutant(
        "hand_over_a_call_twice",
        Edit("ThreadCall.begin", "self.driver is not None", "False"),
        test="test_the_loop_hands_over_the_call_of_a_thread_before_it_reconnects",
    ),
    Mutant(
        "move_a_sent_call_to_another_server",
        Edit(
            "Router._begin",
            "call.copy is not None or is_current",
            "call.copy is None and is_current",
        ),
        test="test_a_balanced_stub_claims_a_call_at_the_server_that_runs_it",
    ),
)

ACCESS = (
    Mutant(
        "skip_the_roles_on_a_line",
        Edit("ObjectDispatcher.reserve", "self._refusal(request, signature)", "False"),
        test="test_roles_apply_on_a_line",
    ),
    Mutant(
        "attach_a_line_with_another_token",
        Edit("ServedConnection.has_credentials", "token_digest == self._token_digest", "True"),
        test="test_a_line_needs_the_token_of_its_main_connection",
    ),
    Mutant(
        "attach_a_line_with_another_certificate",
        Edit(
            "ServedConnection.has_credentials",
            "transport.certificate == self.transport.certificate",
            "True",
        ),
        test="test_a_line_needs_the_certificate_of_its_main_connection",
    ),
    Mutant(
        "attach_a_line_to_an_object_that_is_not_bound",
        Edit(
            "ServedConnection.new_line",
            "self._with_lines.get(name)",
            "server.objects.dispatchers.get(name)",
        ),
        test="test_a_line_needs_a_session_that_has_bound_its_object",
    ),
    Mutant(
        "keep_the_lines_of_a_revoked_client",
        Edit("ServedConnection._set_ended", "self._with_lines", "False"),
        test="test_revoking_a_token_ends_its_lines",
    ),
    Mutant(
        "answer_the_claim_of_another_session",
        Edit("LineTable.claim", "line.main.session == request.session", "True"),
        test="test_a_claim_of_another_session_gets_no_reply_and_bars_no_call",
    ),
    Mutant(
        "answer_a_claim_at_another_object",
        Edit("LineTable.claim", "line.dispatcher is dispatcher", "True"),
        test="test_a_claim_at_another_object_gets_no_reply",
    ),
    Mutant(
        "call_another_object_on_a_line",
        Edit("ServedLine.request_in", "call.object", "False"),
        test=OTHER_FRAME,
    ),
    Mutant(
        "pass_references_on_a_line",
        Edit("ServedLine.dispatch", "not signature.fits_line", "False"),
        test=OTHER_FRAME,
    ),
    Mutant(
        "open_a_line_to_another_certificate",
        Edit(
            "ClientConnection._connect_line",
            "transport.certificate != self.transport.certificate",
            "False",
        ),
        test="test_a_line_to_another_certificate_gets_no_token",
    ),
)

MUTANTS = (*LAST_CALL, *SERVER, *CLIENT, *ACCESS)
