"""Rules of docs/development/large-state.md, switched off. The name has the rule's number."""

from tests.mutation.mutant import Edit, Mutant

_ALONE = {"recipe": "actors", "nodes": 1, "seconds": 1, "profile": "calm", "changes": "no"}
_THREE = {"recipe": "actors", "seconds": 1, "profile": "calm", "changes": "no"}
_JOINING = _ALONE | {"seconds": 3, "changes": "all"}

MUTANTS = (
    Mutant(
        "blob_rule_4_rename_a_snapshot_before_its_blobs_are_written",
        Edit(
            "SnapshotStore.take",
            "await write_blobs(content.manifest)",
            "await self._keep(path + NEW_SUFFIX, content)\n"
            "await write_blobs(content.manifest)\n"
            "return content.snapshot",
        ),
        simulation=_ALONE,
    ),
    Mutant(
        "blob_rule_4_keep_a_fetched_snapshot_without_its_blobs",
        Edit("BlobRepair.complete", "not rest", "True"),
        simulation=_JOINING,
    ),
    Mutant(
        "blob_rule_4_do_not_sync_a_value",
        Edit("FileBlobs.put", "sync(file, unfinished)", "pass"),
        test="test_stored_values_survive_a_power_failure",
        simulation=_ALONE,
    ),
    Mutant(
        "blob_rule_4_do_not_sync_the_name_of_a_value",
        Edit("FileBlobs.put", "self._sync_names()", "pass"),
        test="test_stored_values_survive_a_power_failure",
        simulation=_ALONE,
    ),
    Mutant(
        "blob_rule_4_trust_the_names_of_an_earlier_process",
        Edit("FileBlobs.positions", "not self._are_names_durable", "False"),
        test="test_a_blob_with_a_position_is_durable_although_an_earlier_sync_has_failed",
    ),
    Mutant(
        "blob_rule_5_overlook_the_blobs_in_structs",
        Edit("blob_type:_parts_of", "msgspec.structs.astuple(value)", "()"),
        simulation=_ALONE,
    ),
    Mutant(
        "blob_rule_6_delete_the_blobs_of_the_older_snapshot",
        Edit("BlobWriter._unused", "self._snapshots.manifests()", "[]"),
        simulation=_ALONE,
    ),
    Mutant(
        "blob_rule_6_delete_the_blobs_of_an_incoming_snapshot",
        Edit("SnapshotStore.manifests", "self._incoming is None", "True"),
        test="test_the_blobs_of_an_incoming_snapshot_are_not_deleted",
    ),
    Mutant(
        "blob_rule_6_delete_the_blobs_that_a_reader_copies",
        Edit(
            "BlobKeeper._check_request",
            "not self._snapshots.keep_for_reader(index)",
            "index < self._snapshots.covered",
        ),
        test="test_a_reader_keeps_the_values_of_its_snapshot",
    ),
    Mutant(
        "blob_rule_6_delete_the_blobs_that_were_made_since",
        Edit("BlobWriter._unused", "period.made", "()"),
        test="test_many_new_values_are_written_at_once_and_not_deleted",
    ),
    Mutant(
        "blob_rule_6_delete_the_blobs_of_the_installed_state",
        Edit("BlobWriter._unused", "manifests.append(period.manifest)", "pass"),
        test="test_the_blobs_of_the_state_outlive_the_file_of_its_snapshot",
    ),
    Mutant(
        "blob_rule_6_delete_by_an_outdated_choice",
        Edit("BlobWriter.sweep", "self._unused(batch)", "batch"),
        test="test_a_sweep_chooses_again_after_it_has_waited_for_a_write",
    ),
    Mutant(
        "blob_rule_6_offer_a_snapshot_whose_blobs_are_deleted",
        Edit("SnapshotStore.load", "len(self._kept) > KEPT", "False"),
        test="test_a_removed_snapshot_that_comes_back_is_not_offered",
    ),
    Mutant(
        "blob_rule_6_delete_nothing",
        Edit("BlobKeeper.snapshot_stored", "self.writer.must_sweep.set()", "pass"),
        simulation=_ALONE,
    ),
    Mutant(
        "blob_rule_7_ignore_a_blob_that_is_made_again",
        Edit(
            "BlobMemory.add",
            "blob = id_of(data)",
            "blob = id_of(data)\nif self.is_needed(blob): return blob",
        ),
        test="test_a_blob_that_is_made_again_during_a_snapshot_counts_as_new",
    ),
    Mutant(
        "blob_rule_8_write_only_at_a_snapshot",
        Edit("BlobWriter._resized", "self._must_spill.set()", "pass"),
        test="test_many_new_values_are_written_at_once_and_not_deleted",
    ),
    Mutant(
        "blob_rule_9_do_not_check_the_hash",
        Edit("values:verify", "id_of(data) == blob", "True"),
        test="test_no_flipped_bit_gives_another_value",
    ),
    Mutant(
        "blob_rule_9_ask_no_member_for_a_query",
        Edit("BlobKeeper._load_from_members", "await self._search(ids)", "{}"),
        simulation=_THREE,
    ),
    Mutant(
        "blob_rule_9_fail_queries_until_the_repair",
        Edit("BlobKeeper._load_from_members", "SEARCH_AGAIN_AFTER", "3600"),
        test="test_queries_ask_the_members_again_without_waiting_for_the_repair",
    ),
    Mutant(
        "blob_rule_9_repair_nothing",
        Edit("BlobRepair._check", "await self._repair()", "pass"),
        simulation=_THREE,
    ),
    Mutant(
        "blob_rule_10_do_not_check_at_the_start",
        Edit("BlobRepair._check", "self._memory.needed()", "()"),
        test="test_a_node_finds_missing_values_at_its_start",
    ),
    Mutant(
        "blob_rule_10_do_not_read_in_the_background",
        Edit("BlobKeeper._scrub", "await self._read_own(batch)", "pass"),
        test="test_a_follower_finds_damage_without_a_query",
    ),
    Mutant(
        "blob_rule_11_fetch_all_blobs",
        Edit("BlobRepair.complete", "await self._writer.absent(manifest)", "manifest"),
        test="test_a_follower_fetches_only_the_values_that_it_lacks",
    ),
    Mutant(
        "blob_rule_20_apply_without_a_pause",
        Edit("Driver.pause_applying", "self._after_pause = []", "pass"),
        test="test_a_node_that_cannot_write_its_values_stops_applying_and_the_others_continue",
    ),
    Mutant(
        "blob_rule_20_acknowledge_entries_during_a_pause",
        Edit("Driver._stored", "self._after_pause is not None", "False"),
        test="test_a_node_that_cannot_write_its_values_stops_applying_and_the_others_continue",
    ),
    Mutant(
        "blob_rule_23_continue_after_a_failed_sync",
        Edit("BlobWriter.run", "self._driver().fail(error)", "pass"),
        test="test_keeper:test_a_failed_sync_ends_the_node",
    ),
    Mutant(
        "blob_rule_23_write_after_a_failed_sync",
        Edit("BlobWriter.run", "self._failed_sync is not None", "False"),
        test="test_no_blob_is_written_after_a_failed_sync",
    ),
    Mutant(
        "blob_rule_4_fetch_values_that_only_the_memory_has",
        Edit("BlobRepair.complete", "await self._writer.write(manifest)", "pass"),
        test="test_a_fetch_stores_the_values_that_the_node_has_in_memory",
    ),
    Mutant(
        "blob_rule_6_keep_the_blobs_of_abandoned_fetches",
        Edit("BlobRepair.complete", "await self._writer.sweep()", "pass"),
        test="test_a_fetch_first_deletes_the_values_of_abandoned_fetches",
    ),
    Mutant(
        "blob_rule_6_discard_a_file_with_blobs_of_an_older_snapshot",
        Edit("BlobRepair._discard_old_files", "self._snapshots.manifests()", "()"),
        test="test_a_single_node_fills_a_new_file_from_its_deleted_one",
    ),
    Mutant(
        "blob_rule_18_do_not_check_a_new_file",
        Edit(
            "BlobRepair._check",
            "generation != self._checked_generation",
            "self._checked_generation is None",
        ),
        test="test_a_single_node_fills_a_new_file_from_its_deleted_one",
    ),
    Mutant(
        "blob_rule_18_do_not_read_the_old_file",
        Edit("BlobRepair._read", "batches(ids)", "()"),
        test="test_a_single_node_fills_a_new_file_from_its_deleted_one",
    ),
    Mutant(
        "blob_rule_18_read_only_through_the_index",
        Edit("BlobRepair._scan", "set(rest)", "()"),
        test="test_a_single_node_loses_nothing_by_a_damaged_index",
    ),
    Mutant(
        "blob_rule_19_replace_the_member_with_the_last_copy",
        Edit("AdminService._check_replaceable", "_lacks_values(own)", "False"),
        test="test_the_last_copy_is_not_removed_and_is_used_when_it_returns",
    ),
)
