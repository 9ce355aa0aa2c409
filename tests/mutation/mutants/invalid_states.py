"""The guards of the snapshot and of the repair of an invalid state, switched off."""

from tests.mutation.mutant import Edit, Mutant

REFUSED = "test_an_invalid_value_that_would_change_is_refused"

MUTANTS = (
    Mutant(
        "store_an_unknown_value_in_a_graph",
        Edit("_Walk._leaf", "self._known.leaves.get(name) is not cls", "False"),
        test=REFUSED,
    ),
    Mutant(
        "trust_the_codec_of_an_invalid_value",
        Edit("_Walk._leaf", "codec.decode(data)", "value"),
        test=REFUSED,
    ),
    Mutant(
        "copy_the_object_into_its_own_graph",
        Edit("_Walk._visit", "value is self._instance", "False"),
        test=REFUSED,
    ),
    Mutant(
        "separate_a_value_from_its_global_variable",
        Edit("_Walk._visit", "id(value) in self._outside", "False"),
        test=REFUSED,
    ),
    Mutant(
        "separate_a_value_from_its_default_argument",
        Edit("_references_of", "value.__defaults__", "None"),
        test=REFUSED,
    ),
    Mutant(
        "separate_two_attributes_with_one_history",
        Edit("_Walk.tokens", "len(set(histories)) < len(histories)", "False"),
        test=REFUSED,
    ),
    Mutant(
        "store_a_key_under_another_hash",
        Edit("write_graph", "reader.has_stable_hashes()", "True"),
        test=REFUSED,
    ),
    Mutant(
        "store_a_set_whose_order_matters",
        Edit(
            "_Walk._items", "getattr(self._instance, 'liferaft_ignores_set_order', False)", "True"
        ),
        test=REFUSED,
    ),
    Mutant(
        "store_a_blob_that_no_annotation_names",
        Edit("_KnownClasses.__init__", "own.discard(Blob)", "pass"),
        test=REFUSED,
    ),
    Mutant(
        "choose_among_records_of_one_name",
        Edit("graph:_by_name", "names[each.__name__] == 1", "True"),
        test="test_a_class_whose_name_is_ambiguous_is_not_stored",
    ),
    Mutant(
        "run_the_hook_of_a_struct_again",
        Edit("_empty_record", "_has_hook(cls)", "False"),
        test=REFUSED,
    ),
    Mutant(
        "refer_to_an_incomplete_tuple",
        Edit("GraphReader._add", "self._objects[number] is None", "False"),
        test=REFUSED,
    ),
    Mutant(
        "give_a_custom_state_a_graph",
        Edit("_graph_sections", "not isinstance(state, PlainState)", "False"),
        test=REFUSED,
    ),
    Mutant(
        "give_a_recipe_a_graph",
        Edit("_graph_sections", "is_recipe(type(state.instance))", "False"),
        test="test_only_the_recipes_themselves_are_trusted",
    ),
    Mutant(
        "use_a_graph_without_comparing_it",
        Edit("write_graph", "written.digest() != loaded.digest()", "False"),
        test="test_a_graph_is_loaded_and_compared_before_it_is_used",
    ),
    Mutant(
        "store_a_cached_hash",
        Edit("graph:_slots_of", "slots.pop('__msgspec_cached_hash__', None)", "pass"),
        test="test_a_cached_hash_is_not_stored",
    ),
    Mutant(
        "leave_a_default_in_its_class",
        Edit("graph:_attributes_of", "hasattr(record, name)", "False"),
        test="test_a_default_from_the_class_keeps_its_old_value",
    ),
    Mutant(
        "drop_a_renamed_field_in_a_repair",
        Edit("GraphReader._begin_record", "name not in fields", "False"),
        test="test_a_class_that_cannot_hold_the_records_is_refused",
    ),
    Mutant(
        "separate_a_value_from_a_namespace",
        Edit("_references_of", "cls in _HOLDERS", "False"),
        test=REFUSED,
    ),
    Mutant(
        "separate_a_value_from_a_helper_class",
        Edit("_references_of", "walk.is_covered(module)", "False"),
        test=REFUSED,
    ),
    Mutant(
        "count_no_parts_of_a_leaf",
        Edit("_Walk._leaf", "_DECODED_FACTOR", "0"),
        test="test_the_limit_counts_more_than_the_size_of_a_value",
    ),
    Mutant(
        "count_no_order_of_a_set",
        Edit("_Walk._items", "_OBJECT_BYTES", "0"),
        test="test_the_limit_counts_more_than_the_size_of_a_value",
    ),
    Mutant(
        "count_no_references",
        Edit("_Walk.tokens", "self._budget.spend(_ITEM_BYTES)", "pass"),
        test="test_the_limit_counts_more_than_the_size_of_a_value",
    ),
    Mutant(
        "count_no_encoding_of_a_text",
        Edit("_size_of_basic", "not value.isascii()", "False"),
        test="test_the_limit_counts_more_than_the_size_of_a_value",
    ),
    Mutant(
        "share_the_default_of_a_new_field",
        Edit("graph:_defaults_of", "is_mutable(type(field.default))", "False"),
        test="test_records_do_not_share_the_mutable_default_of_a_new_field",
    ),
    Mutant(
        "trust_a_record_with_a_new_field",
        Edit("GraphReader._begin_record", "missing or _has_hook(cls)", "_has_hook(cls)"),
        test="test_a_record_with_a_new_field_may_lack_attributes",
    ),
    Mutant(
        "trust_a_type_without_a_shape",
        Edit("_ObjectBuilder.invalid_objects", "all(state.compared_shapes.values())", "True"),
        test="test_a_type_without_a_shape_may_lack_attributes",
    ),
    Mutant(
        "bypass_the_codec_of_a_record",
        Edit("_KnownClasses.__init__", "not codec_of(each)", "True"),
        test="test_a_record_with_a_codec_is_stored_by_it",
    ),
    Mutant(
        "compare_a_graph_without_progress",
        Edit("write_graph", "report_progress()", "pass"),
        test="test_the_comparison_of_a_graph_reports_progress",
    ),
    Mutant(
        "accept_two_graphs_of_one_object",
        Edit("snapshot:read_parts", "not has_graph", "True"),
        test="test_a_graph_needs_an_object_of_its_own",
    ),
    Mutant(
        "forget_a_failed_snapshot_at_a_restart",
        Edit("check_code_has_snapshot", "return record.reason", "return None"),
        test="test_a_restarted_node_still_says_that_the_state_cannot_be_stored",
    ),
    Mutant(
        "log_each_attempt_to_store_a_state",
        Edit("EventLog.snapshot_failed", "reason == self.snapshot_failure", "False"),
        test="test_the_advice_changes_back_when_an_invalid_state_can_be_stored_again",
    ),
    Mutant(
        "search_the_objects_of_libraries",
        Edit("_references_of", "walk.is_covered(module)", "True"),
        test="test_the_search_of_global_variables_counts_too",
    ),
    Mutant(
        "search_global_variables_with_any_memory",
        Edit("_ids_outside", "_OBJECT_BYTES", "0"),
        test="test_the_search_of_global_variables_counts_too",
    ),
    Mutant(
        "drop_an_attribute_without_a_slot",
        Edit("_fill_record", "raise _needed_field(cls, name)", "pass"),
        test="test_a_class_with_slots_drops_no_undeclared_attribute",
    ),
    Mutant(
        "let_a_disk_hide_an_unstorable_state",
        Edit(
            "EventLog.snapshot_failed",
            "self.is_state_unstorable |= isinstance(error, ConfigurationError)",
            "self.is_state_unstorable = isinstance(error, ConfigurationError)",
        ),
        test="test_a_failing_disk_does_not_bring_back_the_advice_of_a_rolling_restart",
    ),
    Mutant(
        "miss_the_default_of_a_keyword",
        Edit("_references_of", "value.__kwdefaults__", "None"),
        test="test_each_kind_of_method_can_hide_a_shared_default",
    ),
    Mutant(
        "miss_the_default_behind_a_decorator",
        Edit("_references_of", "vars(value)", "None"),
        test="test_each_kind_of_method_can_hide_a_shared_default",
    ),
    Mutant(
        "miss_the_default_in_a_base_class",
        Edit("WatchedVariables.held", "cls.__mro__", "[cls]"),
        test="test_each_kind_of_method_can_hide_a_shared_default",
    ),
    Mutant(
        "give_a_graph_any_memory",
        Edit("MemoryBudget.spend", "self._left_bytes < 0", "False"),
        test="test_a_state_above_the_limit_is_refused",
    ),
    Mutant(
        "give_each_object_the_whole_limit",
        Edit(
            "snapshot:_sections",
            "_graph_sections(state, mismatches[-1], budget)",
            "_graph_sections(state, mismatches[-1], MemoryBudget(graph.MEMORY_BYTES_MAX))",
        ),
        test="test_the_objects_of_a_snapshot_share_the_limit",
    ),
    Mutant(
        "report_no_value_without_memory",
        Edit("_graph_sections", "MemoryError", "()"),
        test="test_too_little_memory_for_a_graph_names_the_value",
    ),
    Mutant(
        "load_an_incomplete_graph",
        Edit("GraphReader.end", "not self._stack", "True"),
        test="test_a_graph_must_have_exactly_the_attributes",
    ),
    Mutant(
        "load_a_graph_into_a_custom_state",
        Edit("_ObjectBuilder.begin_graph", "not isinstance(state, PlainState)", "False"),
        test="test_a_class_with_custom_snapshots_loads_no_graph",
    ),
    Mutant(
        "give_a_default_where_the_hook_decides",
        Edit("graph:_defaults_of", "_has_hook(cls)", "False"),
        test="test_a_class_that_cannot_hold_the_records_is_refused",
    ),
    Mutant(
        "start_with_an_invalid_initial_state",
        Edit("ReplicatedMachine.__init__", "self.check_valid(self.objects)", "pass"),
        test="test_an_initial_state_must_be_valid",
    ),
    Mutant(
        "give_invalid_values_to_other_annotations",
        Edit("ReplicatedMachine.install", "each.has_other_types", "False"),
        test=(
            "test_a_release_that_leaves_the_state_invalid_stops_at_its_first_node",
            "test_the_leader_activates_no_other_annotations_for_an_invalid_state",
        ),
    ),
    Mutant(
        "ignore_the_kind_of_a_record",
        Edit("graph:types_of", "shapes | classes", "shapes"),
        test="test_another_kind_of_record_counts_as_another_type",
    ),
    Mutant(
        "give_invalid_records_to_an_edited_hook",
        Edit("ReplicatedMachine.install", "each.may_lack_attributes", "False"),
        test="test_only_an_edit_of_a_class_with_a_hook_must_repair_the_state",
    ),
    Mutant(
        "keep_checking_an_active_class",
        Edit("ReplicatedMachine._activate", "self._unchecked.clear()", "pass"),
        test="test_a_migration_or_a_wider_annotation_repairs_the_state",
    ),
    Mutant(
        "store_an_invalid_state_in_silence",
        Edit("Snapshots._take", "self._event_log.state_checked(mismatches)", "pass"),
        test="test_snapshots_report_an_invalid_state_without_any_comparison",
    ),
    Mutant(
        "load_an_invalid_state_in_silence",
        Edit("recover_node", "prepared.mismatches", "()"),
        test="test_snapshots_report_an_invalid_state_without_any_comparison",
    ),
    Mutant(
        "fetch_an_invalid_state_in_silence",
        Edit("Snapshots.restore", "prepared.mismatches", "()"),
        test="test_a_node_that_fetches_an_invalid_state_reports_it",
    ),
    Mutant(
        "let_a_disk_hide_an_invalid_state",
        Edit("Comparison._try_snapshot", "mismatch is not None", "False"),
        test="test_the_status_names_the_value_although_the_disk_fails",
    ),
    Mutant(
        "try_to_store_an_invalid_state_only_once",
        Edit(
            "Comparison._report_mismatch",
            "mismatch or self._event_log.mismatch or self._event_log.snapshot_failure",
            "mismatch != self._event_log.mismatch",
        ),
        test="test_the_advice_changes_when_an_invalid_state_outgrows_the_limit",
    ),
    Mutant(
        "advise_a_rolling_restart_without_a_snapshot",
        Edit("ClusterNode._problems", "not self.event_log.is_state_unstorable", "True"),
        test="test_the_advice_changes_when_an_invalid_state_outgrows_the_limit",
    ),
    Mutant(
        "pass_a_simulated_test_with_an_invalid_state",
        Edit(
            "CheckedMachine._report_invalid",
            "self.check_valid(self.objects)",
            "list(self.snapshot())",
        ),
        test="test_a_simulated_cluster_tests_a_large_state_at_its_end",
    ),
    Mutant(
        "pass_a_test_of_processes_with_an_invalid_state",
        Edit(
            "LocalCluster._note_problems",
            "ProblemKind.STATE_INVALID.among(status.problems)",
            "None",
        ),
        test="test_a_mistake_of_the_class_fails_the_test",
    ),
    Mutant(
        "approve_an_upgrade_that_leaves_the_state_invalid",
        Edit("_try_upgrade", "machine.check_valid(migrated)", "pass"),
        test="test_the_check_of_an_upgrade_refuses_a_wrong_repair",
    ),
)
