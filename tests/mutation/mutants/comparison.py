"""Mistakes in the rules by which nodes avoid digests of an idle or large state."""

from tests.mutation.mutant import Edit, Mutant

RESTARTED = "test_a_restarted_node_is_compared_with_the_reused_digests_of_the_others"


def guard(name: str, function: str, old: str, new: str, test: str) -> Mutant:
    return Mutant(f"comparison_{name}", Edit(function, old, new), test=test)


MUTANTS = (
    guard(
        "pause_from_the_own_last_digest",
        "_end_of_pause",
        "(log_time // period + 1) * period",
        "log_time + period",
        "test_a_node_that_starts_from_a_snapshot_skips_the_same_checkpoints_of_a_large_state",
    ),
    guard(
        "give_no_digest_of_an_unchanged_state",
        "Comparison._checkpoint_reached",
        "self._taking is not None or is_paused",
        "self._taking is not None or is_paused or reused",
        RESTARTED,
    ),
    guard(
        "reuse_the_digest_of_the_sessions", "_repeated", "part != SESSIONS_PART", "True", RESTARTED
    ),
    guard(
        "reuse_a_digest_after_a_command",
        "Checkpoints.passed",
        "self.needs_digest = True",
        "pass",
        "test_a_change_outside_of_commands_is_found_after_the_next_command",
    ),
    guard(
        "reuse_a_digest_after_a_timer",
        "ReplicatedMachine._run_due_timer",
        "self.checkpoints.needs_digest = True",
        "pass",
        "test_a_difference_is_found_after_a_timer_has_run",
    ),
    guard(
        "reuse_a_digest_after_a_snapshot_or_a_migration",
        "ReplicatedMachine._activate",
        "self.checkpoints.needs_digest = True",
        "pass",
        "test_a_node_that_has_installed_a_snapshot_takes_a_new_digest",
    ),
    guard(
        "reuse_a_digest_after_a_difference",
        "Comparison._compare",
        "self._machine.checkpoints.needs_digest = True",
        "pass",
        "test_a_difference_ends_the_reuse_of_digests",
    ),
    guard(
        "forget_uncompared_commands_in_a_snapshot",
        "ReplicatedMachine.install",
        "self.checkpoints.has_changes = True",
        "pass",
        "test_a_restarted_leader_of_an_idle_cluster_has_its_last_commands_compared",
    ),
    guard(
        "end_the_checkpoints_while_the_others_pause",
        "Comparison._compare",
        "log_time < self._paused_until",
        "False",
        "test_a_restarted_leader_of_an_idle_cluster_has_its_last_commands_compared",
    ),
    guard(
        "reuse_a_digest_after_a_failure",
        "Comparison._examine",
        "self._examination = None",
        "pass",
        "test_a_failed_digest_is_tried_again",
    ),
    Mutant(
        "compare_records_without_their_classes",
        Edit("digest:_name_of", "cls.__name__", "''"),
        test=(
            "test_the_class_of_a_record_is_part_of_the_state",
            "test_a_class_with_a_codec_is_part_of_the_state",
        ),
    ),
    Mutant(
        "end_a_simulated_test_before_the_followers_apply",
        Edit("SimulatedCluster._stop_all", "self._checks_class", "False"),
        test="test_replicas_that_differ_through_the_last_call_fail_the_test",
    ),
    Mutant(
        "leave_the_last_state_of_a_simulated_test_uncompared",
        Edit("CheckedMachine.check_end", "self.is_readable", "False"),
        test="test_replicas_that_differ_through_the_last_call_fail_the_test",
    ),
    Mutant(
        "end_a_test_of_processes_before_the_followers_apply",
        Edit("LocalCluster._compare", "len(indexes) <= 1", "True"),
        test="test_the_final_check_waits_for_a_follower_that_is_behind",
    ),
)
