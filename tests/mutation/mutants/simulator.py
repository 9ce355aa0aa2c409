"""Mutants of the checks with which a simulated test ends."""

from tests.mutation.mutant import Edit, Mutant

MUTANTS = (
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
        "end_a_simulated_test_before_the_followers_apply",
        Edit("SimulatedCluster._stop_all", "self._checks_class", "False"),
        test="test_replicas_that_differ_through_the_last_call_fail_the_test",
    ),
    Mutant(
        "leave_the_last_state_of_a_simulated_test_uncompared",
        Edit("CheckedMachine.check_end", "self.is_readable", "False"),
        test="test_replicas_that_differ_through_the_last_call_fail_the_test",
    ),
)
