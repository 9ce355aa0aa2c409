"""Mutants of revocation and of the checks of open connections."""

from tests.mutation.mutant import Edit, Mutant

MUTANTS = (
    Mutant(
        "ignore_the_revocations_in_a_status",
        Edit("Links._ask", "status.revoked", "()"),
        test="test_a_node_that_gets_no_entries_learns_revocations_from_the_status_of_the_others",
    ),
    Mutant(
        "keep_the_connections_of_a_revoked_name",
        Edit("Server.revoke", "self._check_clients()", "pass"),
        test="test_a_revoked_client_loses_its_connections_to_all_nodes",
    ),
    Mutant(
        "keep_the_connections_of_a_dropped_token",
        Edit("Server.reload_tokens", "self._check_clients()", "pass"),
        test="test_a_change_of_the_token_file_applies_to_new_and_open_connections",
    ),
    Mutant(
        "accept_the_token_of_a_second_hello",
        Edit("ServedConnection._hello", "self._protocol.session is None", "True"),
        test="test_a_second_hello_does_not_save_a_connection_whose_token_is_dropped",
    ),
    Mutant(
        "let_a_refused_client_stay_connected",
        Edit("ServedConnection._admit", "not self._refusal", "True"),
        test="test_a_revoked_client_can_hold_no_connection_to_the_public_object",
    ),
    Mutant(
        "forget_revocations_at_a_restart",
        Edit("Revocations.__init__", "revoked_names(latest)", "frozenset()"),
        test="test_a_restarted_node_remembers_revocations_without_the_others",
    ),
    Mutant(
        "listen_before_asking_for_revocations",
        Edit("ClusterNode._ask_for_revocations", "await answered.wait()", "pass"),
        test="test_a_node_that_was_down_learns_revocations_before_it_listens",
    ),
    Mutant(
        "let_a_removed_member_connect",
        Edit("revoked_names", "{*configuration.revoked, *removed}", "configuration.revoked"),
        test="test_a_removed_member_is_refused_and_learns_of_its_removal",
    ),
    Mutant(
        "count_an_uncommitted_revocation",
        Edit(
            "ClusterNode._configuration_changed",
            "self._announce_members()",
            "self.revocations.note_committed(configuration)",
        ),
        test="test_an_uncommitted_revocation_does_not_count",
    ),
    Mutant(
        "revoke_the_name_of_a_renamed_member",
        Edit("revoked_names", "set(map(configured_name, members(configuration)))", "set()"),
        test="test_a_learner_that_lost_its_disk_joins_with_its_old_credentials",
    ),
    Mutant(
        "take_each_refusal_for_a_removal",
        Edit("Revocations.is_removed", "node_id in self._retired", "True"),
        test="test_a_refused_member_that_was_not_removed_keeps_running",
    ),
    Mutant(
        "revoke_a_member",
        Edit("service:Admin.revoke", "name in (member, configured_name(member))", "False"),
        test="test_a_member_or_a_path_cannot_be_revoked",
    ),
    Mutant(
        "lose_revocations_in_a_change",
        Edit("first_step", "{*current.revoked, *target.revoked}", "target.revoked"),
        test="test_a_change_from_an_outdated_configuration_keeps_the_revocations",
    ),
    Mutant(
        "lose_revocations_in_a_recovery",
        Edit("_Locked.append_configuration", "self._configuration.revoked", "()"),
        test="test_a_recovered_cluster_keeps_its_revocations",
    ),
    Mutant(
        "take_revocations_from_another_cluster",
        Edit("Revocations.note_reported", "cluster == self._cluster()", "True"),
        test="test_another_cluster_gets_no_answer_and_revokes_nothing",
    ),
)
