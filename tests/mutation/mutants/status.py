"""Mutants of the health of a cluster, and of the number of voters that may fail."""

from tests.mutation.mutant import Edit, Mutant

MUTANTS = (
    Mutant(
        "count_voters_that_do_not_reach_each_other",
        Edit("_largest_connected_group", "reached[node].issuperset(group)", "True"),
        test="test_followers_that_do_not_reach_each_other_add_no_failure_tolerance",
    ),
    Mutant(
        "count_a_voter_whose_disk_is_almost_full",
        Edit("judge_members", "kind.among(statuses[node].problems)", "False"),
        test="test_a_disk_is_named_before_it_is_full",
    ),
    Mutant(
        "trust_the_leader_about_a_full_disk",
        Edit("_lagging_members", "member.node_id in explained", "False"),
        test="test_a_full_disk_is_named_after_an_election",
    ),
    Mutant(
        "overlook_different_clusters",
        Edit("with_other_clusters", "len(addresses) <= 1", "True"),
        test="test_addresses_of_different_clusters_are_a_problem",
    ),
)
