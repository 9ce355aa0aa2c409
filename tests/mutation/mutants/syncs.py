"""Each mutant removes one sync of a file or a directory in `storage` or `cluster`.

The other syncs have their mutants in `blobs`, `disk` and `membership`. Only the sync in the
restore's `_move_aside` has none, and its comment gives the reason. To remove each sync in turn:

    pytest tests/mutation -k "named_tests_fail and (do_not_sync or never_sync or without_a_sync)"
"""

from tests.mutation.mutant import Edit, Mutant

MUTANTS = (
    # The data directory.
    Mutant(
        "do_not_sync_any_file",
        Edit("sync", "file.sync()", "pass"),
        test="test_the_bootstrap_survives_a_power_failure",
    ),
    Mutant(
        "do_not_sync_a_small_file",
        Edit("write_line", "sync(file, target)", "pass"),
        test="test_the_bootstrap_survives_a_power_failure",
    ),
    Mutant(
        "do_not_sync_the_identity_at_a_start",
        Edit("storage:_bind", "sync_directory(disk, path)", "pass"),
        test="test_the_identity_of_a_killed_process_is_durable_before_its_use",
    ),
    Mutant(
        "do_not_sync_the_acceptance_of_changed_code",
        Edit(
            "check_code_has_snapshot",
            "await disk.run(partial(sync_directory, disk, directory))",
            "pass",
        ),
        test="test_the_acceptance_of_changed_code_survives_a_power_failure",
    ),
    # The log.
    Mutant(
        "do_not_sync_the_header_of_a_segment",
        Edit("create_segment", "sync(file, path)", "pass"),
        test="test_stored_appends_survive_every_crash",
    ),
    Mutant(
        "do_not_sync_the_name_of_a_new_segment",
        Edit("create_segment", "sync_directory(disk, directory)", "pass"),
        test="test_stored_appends_survive_every_crash",
    ),
    Mutant(
        "do_not_sync_the_marker_of_a_segment",
        Edit("mark_newest_segment", "sync_directory(disk, directory)", "pass"),
        test="test_the_marker_of_the_newest_segment_survives_a_power_failure",
    ),
    Mutant(
        "do_not_sync_the_removal_of_a_segment",
        Edit("drop_segment", "sync_directory(disk, directory)", "pass"),
        test="test_a_dropped_segment_does_not_return_after_a_power_failure",
    ),
    Mutant(
        "do_not_sync_the_last_record_at_a_start",
        Edit("_Reader._write_newest_again", "sync(file, path)", "pass"),
        test="test_the_last_record_is_written_again_before_it_is_reported",
    ),
    Mutant(
        "do_not_sync_the_names_of_segments_at_a_start",
        Edit("_Reader._write_newest_again", "sync_directory(self._disk, self._directory)", "pass"),
        test="test_the_name_of_a_segment_is_durable_before_its_entries_are_reported",
    ),
    # `liferaft wal repair`.
    Mutant(
        "do_not_sync_the_copy_of_a_damaged_segment",
        Edit("repair:_copy", "sync(target, path)", "pass"),
        test="test_an_interrupted_repair_leaves_a_damaged_or_a_repaired_log",
    ),
    Mutant(
        "do_not_sync_the_name_of_a_copied_segment",
        Edit("repair:_shorten", "sync_directory(disk, backup)", "pass"),
        test="test_an_interrupted_repair_leaves_a_damaged_or_a_repaired_log",
    ),
    Mutant(
        "do_not_sync_a_shortened_segment",
        Edit("repair:_shorten", "sync(file, path)", "pass"),
        test="test_a_repair_keeps_exactly_the_records_before_the_damage",
    ),
    Mutant(
        "do_not_sync_the_new_names_of_moved_segments",
        Edit("repair:_cut", "sync_directory(disk, backup)", "pass"),
        test="test_moved_segments_are_only_in_the_backup_after_a_power_failure",
    ),
    Mutant(
        "do_not_sync_the_old_names_of_moved_segments",
        Edit("repair:_cut", "sync_directory(disk, directory)", "pass"),
        test="test_moved_segments_are_only_in_the_backup_after_a_power_failure",
    ),
    # Snapshots and their large values.
    Mutant(
        "do_not_sync_while_writing_a_snapshot",
        Edit("file:_Writer.write", "self.sync()", "pass"),
        test="test_a_large_snapshot_reaches_the_disk_while_it_is_written",
    ),
    Mutant(
        "do_not_sync_while_fetching_a_snapshot",
        Edit("_write_at", "_sync_or_remove(disk, file, path)", "pass"),
        test="test_a_large_snapshot_reaches_the_disk_while_it_is_fetched",
    ),
    Mutant(
        "do_not_sync_a_snapshot_before_its_rename",
        Edit("SnapshotStore._publish", "_sync_or_remove(self._disk, file, path)", "pass"),
        test="test_a_fetch_in_pieces_continues_after_a_restart",
    ),
    Mutant(
        "do_not_sync_any_fetched_file",
        Edit("_sync_or_remove", "sync(file, path)", "pass"),
        test="test_a_fetch_in_pieces_continues_after_a_restart",
    ),
    Mutant(
        "do_not_sync_the_names_of_snapshots_at_a_start",
        Edit("SnapshotStore.load", "sync_directory(self._disk, self._directory)", "pass"),
        test="test_the_snapshot_of_a_killed_process_is_durable_before_its_use",
    ),
    Mutant(
        "do_not_sync_the_values_of_an_earlier_process",
        Edit("FileBlobs.positions", "self._sync_names()", "pass"),
        test="test_a_blob_with_a_position_is_durable_although_an_earlier_sync_has_failed",
    ),
    Mutant(
        "do_not_sync_any_name_of_a_value",
        Edit("FileBlobs._sync_names", "sync_directory(self._disk, self._directory)", "pass"),
        test="test_a_blob_with_a_position_is_durable_although_an_earlier_sync_has_failed",
    ),
    # `liferaft recover`.
    Mutant(
        "do_not_sync_the_end_of_a_snapshot",
        Edit("storage:write_snapshot", "writer.sync()", "pass"),
        test=(
            "test_a_recovery_survives_a_power_failure",
            "test_a_restore_survives_a_power_failure",
        ),
    ),
    Mutant(
        "do_not_sync_any_written_snapshot",
        Edit("file:_Writer.sync", "sync(self._file, self._path)", "pass"),
        test="test_a_recovery_survives_a_power_failure",
    ),
    Mutant(
        "do_not_sync_the_names_of_recovered_snapshots",
        Edit("change_cluster", "sync_directory(disk, place)", "pass"),
        test="test_a_recovery_survives_a_power_failure",
    ),
    Mutant(
        "do_not_sync_the_removal_of_an_exclusion",
        Edit("delete_exclusion", "sync_directory(disk, directory)", "pass"),
        test="test_an_exclusion_does_not_return_after_a_recovery",
    ),
    # Backups and their restore.
    Mutant(
        "do_not_sync_a_backup",
        Edit("BackupWriter.flush", "sync(file, self._path)", "pass"),
        test="test_a_backup_of_any_other_length_is_damaged",
    ),
    Mutant(
        "do_not_sync_the_removal_of_staged_values",
        Edit("_remove_staged_blobs", "sync_directory(disk, place)", "pass"),
        test="test_a_damaged_value_leaves_the_old_data_in_place_and_no_staged_file",
    ),
    Mutant(
        "do_not_sync_the_new_name_of_a_replaced_file",
        Edit("restore:_move", "sync_directory(disk, target)", "pass"),
        test="test_each_restore_keeps_the_files_that_it_replaces",
    ),
    Mutant(
        "do_not_sync_the_old_name_of_a_replaced_file",
        Edit("restore:_move", "sync_directory(disk, source)", "pass"),
        test="test_the_old_identity_does_not_return_without_the_other_old_files",
    ),
    Mutant(
        "do_not_sync_the_name_of_restored_values",
        Edit("restore:_publish", "sync_directory(disk, directory)", "pass"),
        test="test_an_interrupted_restore_loses_no_file_and_starts_no_partial_node",
    ),
    Mutant(
        "do_not_sync_the_name_of_a_restored_snapshot",
        Edit("restore:_publish", "sync_directory(disk, place)", "pass"),
        test="test_a_restore_survives_a_power_failure",
    ),
    # Real files. A simulated power failure cannot reach them, so these tests observe the syncs.
    Mutant(
        "do_not_sync_a_real_file",
        Edit("SystemFile.sync", "sync_data(self._descriptor)", "pass"),
        test="test_the_real_disk_asks_the_system_to_sync_a_file",
    ),
    Mutant(
        "do_not_sync_a_real_directory",
        Edit("SystemDisk.sync_directory", "sync_names(path)", "pass"),
        test="test_the_real_disk_syncs_the_parent_of_each_new_directory",
    ),
    Mutant(
        "do_not_sync_the_name_of_a_new_directory",
        Edit("SystemDisk.make_directory", "sync_directory(self, str(missing.parent))", "pass"),
        test="test_the_real_disk_syncs_the_parent_of_each_new_directory",
    ),
    Mutant(
        "do_not_sync_a_measured_file",
        Edit("_TimedFile.sync", "super().sync()", "super()"),
        test="test_a_measured_sync_reaches_the_system",
    ),
    Mutant(
        "do_not_sync_the_name_of_a_database",
        Edit("SqliteBlobs._present", "sync_directory(self._disk, self._directory)", "pass"),
        test="test_the_name_of_a_new_database_is_synced",
    ),
    Mutant(
        "do_not_sync_the_commits_of_a_database",
        Edit("_prepare_writer", "_WRITER", "_WRITER + 'PRAGMA synchronous = OFF;'"),
        test="test_sqlite_is_told_to_sync_each_commit",
    ),
    Mutant(
        "do_not_sync_the_commits_of_a_killed_process",
        Edit("_prepare_writer", "_checkpoint(connection, 'TRUNCATE')", "pass"),
        test="test_the_commits_of_a_killed_process_are_synced_before_their_use",
    ),
)
