"""The guards that keep stubs and data directories with their cluster, switched off."""

from tests.mutation.mutant import Edit, Mutant

MUTANTS = (
    Mutant(
        "accept_the_stub_of_any_cluster",
        Edit("ServedConnection._bind", "frame.cluster", "''"),
        test="test_a_stub_skips_a_new_cluster_and_waits_for_its_own",
    ),
    Mutant(
        "keep_connections_to_two_clusters",
        Edit("Router._check_clusters", "connection.check_cluster()", "pass"),
        test="test_a_balanced_stub_leaves_the_old_nodes_when_it_reaches_the_recovered_one",
    ),
    Mutant(
        "follow_the_answer_to_an_outdated_bind",
        Edit("OutgoingCalls._bound", "self.handshake.is_outdated(frame.cluster)", "False"),
        test="test_a_new_balanced_stub_stays_with_the_cluster_that_answers_first",
    ),
    Mutant(
        "forget_the_cluster_that_a_restore_replaces",
        Edit("restore_backup", "last_cluster(disk, directory)", "''"),
        test="test_stubs_follow_a_restore_from_their_cluster_and_over_it",
    ),
    Mutant(
        "forget_the_cluster_that_a_recovery_replaces",
        Edit("found_alone", "content.last_cluster", "''"),
        test="test_a_recovered_node_accepts_the_old_stubs_before_it_applies_its_log",
    ),
    Mutant(
        "remember_all_earlier_clusters",
        Edit("UpgradeCoordinator._wanted", "EARLIER_CLUSTERS_MAX", "1000"),
        test="test_a_cluster_remembers_a_limited_number_of_predecessors",
    ),
    Mutant(
        "give_the_directory_of_a_member_any_name",
        Edit("storage:_bind", "content.founding is None", "True"),
        test="test_the_directory_of_another_node_or_cluster_is_refused",
    ),
    Mutant(
        "give_a_restored_directory_any_name",
        Edit("storage:_bind", "not content.origin", "True"),
        test="test_a_restored_directory_keeps_its_name_before_its_cluster_begins",
    ),
)
