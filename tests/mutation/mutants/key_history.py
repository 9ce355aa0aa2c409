"""Mutants of the history of `KeyValue`."""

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
)
