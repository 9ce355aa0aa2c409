"""Mutants of the history of `KeyValue`, and of the limits of the etcd API."""

from tests.mutation.mutant import Edit, Mutant

MUTANTS = (
    Mutant(
        "let_a_watcher_pass_its_dropped_changes",
        Edit("KeyValue.changes", "revision <= _newest_in(self._dropped, start, limit)", "False"),
        test="test_a_watcher_of_the_past_gets_all_its_changes_or_an_error",
    ),
    Mutant(
        "keep_the_oldest_revision_of_merged_spans",
        Edit("kv:_with_changes", "max(revision, *revisions[start:stop], 0)", "revision"),
        test="test_a_watcher_of_the_past_gets_all_its_changes_or_an_error",
    ),
    Mutant(
        "continue_a_watch_from_before_a_restore",
        Edit("KeyValue.changes", "revision < generation()", "False"),
        test="test_a_restore_raises_the_revision_at_once_and_ends_each_watch",
    ),
    Mutant(
        "delay_a_compaction_without_a_limit",
        Edit(
            "KeyValue._drop_if_due", "count > DELAYED_CHANGES_FACTOR * self._changes_max", "False"
        ),
        test="test_an_automatic_compaction_waits_for_watchers_below_a_hard_limit",
    ),
    Mutant(
        "repeat_the_items_of_a_failed_joined_call",
        Edit("Joiner._execute", "[error] * len(batch)", "[]"),
        test="test_the_items_of_a_call_that_may_have_been_executed_are_not_repeated",
    ),
    Mutant(
        "run_all_calls_of_a_grpc_connection_at_once",
        Edit("GrpcConnection._begin_queued", "self._running_count < RUNNING_MAX", "True"),
        test="test_resets_are_no_way_around_the_limit_of_running_calls",
    ),
    Mutant(
        "grant_each_large_request_at_once",
        Edit("GrpcConnection._open_window", "self._granted_bytes > GRANTED_BYTES_MAX", "False"),
        test="test_large_requests_are_completed_a_few_at_a_time",
    ),
    Mutant(
        "parse_a_flood_in_one_step",
        Edit("GrpcConnection._parse", "time.perf_counter() > end", "False"),
        test="test_a_flood_is_parsed_in_slices_or_ends_its_connection",
    ),
)
