"""Mutants of remote calls: lent sockets, absent peers, and versions of an interface."""

from tests.mutation.mutant import Edit, Mutant

MUTANTS = (
    Mutant(
        "skip_the_roles_on_a_lent_socket",
        Edit("ObjectDispatcher.reuse", "self._refusal(request, signature)", "False"),
        test="test_a_call_fails_as_it_does_on_the_event_loop",
    ),
    Mutant(
        "share_a_context_between_calls_on_a_lent_socket",
        Edit("Workers.renew", "self._context.copy()", "self._context"),
        test="test_each_call_has_its_own_context",
    ),
    Mutant(
        "leave_a_busy_server",
        Edit("OutgoingCalls._check_connection", "self.must_stay", "False"),
        test="test_a_call_stays_with_a_silent_server_that_accepts_connections",
    ),
    Mutant(
        "keep_the_session_of_a_closed_socket",
        Edit("Server.remove", "self.is_running", "False"),
        test="test_the_stream_of_a_client_that_has_left_is_closed_and_blocks_no_other",
    ),
    Mutant(
        "drop_an_argument_that_the_server_lacks",
        Edit("_Translator.record", "not self._may_drop", "False"),
        test="test_only_the_call_that_does_not_fit_fails",
    ),
    Mutant(
        "log_arguments_by_name_without_their_defaults",
        Edit("OpenCommands._frame_for_log", "is_by_name(call.arguments)", "False"),
        test="test_a_batch_of_calls_by_name_is_checked_before_it_enters_the_log",
    ),
    Mutant(
        "read_an_old_entry_with_the_new_order_of_parameters",
        Edit(
            "VersionGate.for_own_class",
            "adapter.convert_arguments(call.arguments)",
            "call.arguments",
        ),
        test="test_an_accepted_class_reads_the_entries_of_the_old_one_by_name",
    ),
)
