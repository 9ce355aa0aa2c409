"""Mutants of the write-ahead log and the disk."""

from tests.mutation.mutant import Edit, Mutant

MUTANTS = (
    Mutant(
        "repeat_a_failed_sync",
        Edit(
            "sync",
            "raise DiskFailed(f'{path} could not be synced: {error}') from error",
            "file.sync()",
        ),
        failure=35,
        test="test_trap_35_a_failed_sync_stops_the_node",
        simulation={"profile": "disk"},
    ),
    Mutant(
        "do_not_report_a_failure_of_the_driver",
        Edit("Driver.fail", "self._on_failure(error)", "pass"),
        failure=35,
        test="test_trap_35_a_failed_sync_stops_the_node",
    ),
    Mutant(
        "never_sync_a_directory",
        Edit("sync_directory", "disk.sync_directory(directory)", "pass"),
        failure=36,
        test="test_stored_appends_survive_every_crash",
    ),
    Mutant(
        "do_not_sync_the_rename_of_a_small_file",
        Edit("write_line", "sync_directory(disk, directory)", "pass"),
        failure=36,
        test="test_the_bootstrap_survives_a_power_failure",
    ),
    Mutant(
        "do_not_sync_the_name_of_a_snapshot",
        Edit("SnapshotStore._publish", "sync_directory(self._disk, self._directory)", "pass"),
        failure=36,
        test="test_trap_36_the_name_of_a_snapshot_survives_a_power_failure",
        simulation={"profile": "mixed"},
    ),
    Mutant(
        "do_not_sync_the_names_of_segments",
        Edit("create_segment", "sync_directory(disk, directory)", "pass"),
        Edit("drop_segment", "sync_directory(disk, directory)", "pass"),
        Edit("mark_newest_segment", "sync_directory(disk, directory)", "pass"),
        failure=36,
        simulation={"profile": "mixed"},
    ),
    Mutant(
        "cut_off_a_damaged_last_entry",
        Edit("_Reader._check_tail", "found is not None", "False"),
        failure=37,
        test="test_a_damaged_last_entry_is_not_cut_off_after_a_seal",
    ),
    Mutant(
        "never_seal_an_idle_log",
        Edit("WriteAheadLog._next_batch", "None if stored.is_sealed else SEAL_AFTER", "None"),
        failure=37,
        test="test_an_idle_log_seals_its_last_record_once",
    ),
    Mutant(
        "treat_all_damage_as_an_incomplete_write",
        Edit("_Reader._read_segment", "self._check_tail(data)", "pass"),
        Edit(
            "_Reader._read_segment",
            "(position.offset, position.crc) != (following.previous_end, following.previous_crc)",
            "False",
        ),
        failure=37,
        simulation={"profile": "disk"},
    ),
    Mutant(
        "start_with_a_damaged_log",
        Edit("_Reader.read_all", "raise damage", "pass"),
        failure=38,
        test="test_the_error_for_damage_has_the_place_and_the_remedy",
    ),
    Mutant(
        "append_entries_of_a_later_term_than_the_stored_one",
        Edit("WriteAheadLog._check", "term > self._hard_state.current_term", "False"),
        failure=39,
        test="test_invalid_appends_are_refused",
    ),
    Mutant(
        "start_with_entries_of_a_later_term_than_the_stored_one",
        Edit("_initial_state", "raft_log.last_term > hard_state.current_term", "False"),
        failure=39,
        test="test_a_log_with_a_later_term_than_the_stored_one_is_rejected",
    ),
    Mutant(
        "report_a_write_as_stored_at_once",
        Edit(
            "Driver._persist",
            "self._has_deferred_write = True",
            "self._has_deferred_write = True; self._stored(effect.mark)",
        ),
        simulation={"profile": "mixed"},
    ),
    Mutant(
        "recover_without_the_vote",
        Edit(
            "_Reader.read_all",
            "self._hard_state",
            "type(self._hard_state)(self._hard_state.current_term)",
        ),
        simulation={"profile": "process"},
    ),
    Mutant(
        "recover_the_term_from_the_entries",
        Edit(
            "_Reader._take",
            "self._hard_state = hard_state",
            "if body.runs: self._hard_state = type(hard_state)(max(body.runs[-1].term, "
            "self._hard_state.current_term))",
        ),
        simulation={"profile": "process"},
    ),
    Mutant(
        "write_without_a_sync",
        Edit("write_record", "sync(file, segment_path(directory, position.segment))", "pass"),
        test="test_stored_entries_survive_a_power_failure",
        simulation={"profile": "mixed"},
    ),
    Mutant(
        "take_an_older_format_for_damage",
        Edit("refuse_older_format", "not has_identity(disk, path)", "True"),
        test=(
            "test_a_command_refuses_the_older_format_and_changes_nothing",
            "test_a_node_refuses_the_older_format_before_it_takes_the_lock",
        ),
    ),
    Mutant(
        "recover_without_checksums",
        Edit("_Reader._read_record", "checksum(body, seed=position.crc) != header.crc", "False"),
        simulation={"profile": "process"},
    ),
)
