"""The rules for histories in docs/development/actors.md, switched off."""

from tests.mutation.mutant import Edit, Mutant

_OPTIONS = {"recipe": "actors", "nodes": 1, "seconds": 2}

MUTANTS = (
    Mutant(
        "history_rule_1_never_cut_the_tail",
        Edit("HistoryType.cut", "len(whole) <= self._page_bytes", "True"),
        test="test_the_state_has_only_the_tail_of_a_history",
        simulation=_OPTIONS,
    ),
    Mutant(
        "history_rule_2_forget_the_pages_of_the_turn",
        Edit("TurnPages.note_written", "table.store(self._written, page)", "pass"),
        test="test_pages_commit_and_are_undone_with_their_command",
        simulation=_OPTIONS,
    ),
    Mutant(
        "history_rule_2_cache_uncommitted_pages",
        Edit("TurnPages.note_written", "table.store(self._written, page)", "self._cache.add(page)"),
        test="test_the_pages_of_a_refused_report_are_never_read",
    ),
    Mutant(
        "history_rule_2_leave_out_the_state_of_pages",
        Edit("_Group.try_add", "with_state.effects.pages", "False"),
        test="test_pages_commit_and_are_undone_with_their_command",
    ),
    Mutant(
        "history_rule_2_claim_no_headroom_for_pages",
        Edit("RunningTurn._claim_headroom", "disk_bytes += on_disk", "pass"),
        test="test_a_full_disk_quota_refuses_pages_but_no_drop",
    ),
    Mutant(
        "history_rule_2_refuse_a_drop_at_a_full_quota",
        Edit("RunningTurn._claim_headroom", "_INDEXES_BYTES", "0"),
        test="test_a_full_disk_quota_refuses_pages_but_no_drop",
    ),
    Mutant(
        "history_rule_3_return_the_items_of_the_tail",
        Edit("state:History._items", "deepcopy", "(lambda item: item)"),
        test="test_no_reference_changes_a_stored_item",
        simulation=_OPTIONS,
    ),
    Mutant(
        "history_rule_3_replace_a_page",
        Edit("Pages.check_new", "any(self._rows_from(actor, page.history, page.first))", "False"),
        test="test_the_store_never_replaces_a_page",
    ),
    Mutant(
        "history_rule_3_keep_the_cache_after_a_restore",
        Edit("HeldTurns.forget_all", "PageCache()", "self._host.cache"),
        test="test_a_restore_empties_the_cache_of_pages",
    ),
    Mutant(
        "history_rule_3_block_the_event_loop",
        Edit("TurnPages.check_may_block", "self.loop_thread", "object()"),
        test="test_an_async_method_cannot_block_on_an_empty_history",
    ),
    Mutant(
        "history_rule_4_use_an_id_again",
        Edit("TurnPages.new_id", "self._turn.number", "1"),
        test="test_a_query_whose_page_was_dropped_runs_again",
        simulation=_OPTIONS,
    ),
    Mutant(
        "history_rule_4_let_a_query_continue_without_its_page",
        Edit("TurnPages._accept", "self._turn.interrupt(PageDropped())", "pass"),
        test="test_a_query_whose_page_was_dropped_runs_again",
    ),
    Mutant(
        "history_rule_5_keep_the_pages_of_a_deleted_actor",
        Edit("Pages.commit", "self.drop_all(actor)", "pass"),
        test="test_pages_follow_their_history_and_end_with_it",
        simulation=_OPTIONS,
    ),
    Mutant(
        "history_rule_5_keep_the_pages_of_a_replaced_history",
        Edit("Histories.dump", "kept.get(old.id, old.tail_index)", "kept.get(old.id, 0)"),
        test="test_pages_follow_their_history_and_end_with_it",
    ),
    Mutant(
        "history_rule_5_delete_the_pages_of_the_next_actor",
        Edit("Pages.drop_all", "self._usage.last_id", "2**63"),
        test="test_a_deletion_takes_slices_and_spares_the_pages_of_a_new_actor",
    ),
    Mutant(
        "history_rule_5_store_no_defaults_in_pages",
        Edit("HistoryType.cut", "self._defaults", "()"),
        test="test_a_page_loses_no_field_unless_it_has_its_default",
    ),
    Mutant(
        "history_rule_6_write_without_reading_a_page",
        Edit("Histories.trial_reads", "source.head.shape != source.type.shape", "False"),
        test="test_a_class_that_cannot_read_the_pages_can_only_drop_them",
    ),
    Mutant(
        "history_rule_6_trust_an_empty_shape",
        Edit("Histories.trial_reads", "not source.type.shape", "False"),
        test="test_a_type_without_a_shape_is_checked_at_each_command",
    ),
    Mutant(
        "history_rule_6_forget_the_first_defaults",
        Edit("Histories._dump_one", "old.original_defaults", "{}"),
        test="test_a_page_without_a_field_needs_its_first_default",
    ),
    Mutant(
        "history_rule_6_keep_the_defaults_of_removed_fields",
        Edit("HistoryType.original_defaults", "self._by_path", "{**old, **self._by_path}"),
        test="test_a_first_default_ends_with_its_field_or_with_the_pages",
    ),
)
