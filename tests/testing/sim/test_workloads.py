"""The built-in workload, and simulations of users' own classes."""

from typing import Any

import pytest

from liferaft.errors import ConfigurationError, LiferaftError
from liferaft.rpc.context.reads import ReadMode
from liferaft.testing.sim.options import UserOptions
from liferaft.testing.sim.run import SimulationFailed, SimulationResult, run_seed
from liferaft.testing.sim.workloads import WorkloadClient
from tests.replicated.schedules.harness import FIRST_SEED
from tools.sim.builtin import DICTIONARY, KEYS, BuiltinWorkload, _key
from tools.sim.dictionary import Dictionary
from tools.sim.options import OwnOptions
from tools.sim.run import simulate

BANK = "examples.bank.bank"
BANKS = "tests.testing.sim.banks"
BOARD = "tests.replicated.board"
SEEDS_MAX = 10


def options(
    target: str = f"{BANK}:Bank",
    *,
    workload: str = f"{BANK}:workload",
    invariant: str = f"{BANK}:no_money_lost",
    profile: str = "mixed",
    seconds: float = 4.0,
) -> UserOptions:
    return UserOptions(
        target=target,
        workload=workload,
        invariants=(invariant,) if invariant else (),
        profile=profile,
        seconds=seconds,
    )


def first_failure(of: UserOptions) -> SimulationFailed:
    """Return the first failure among a few seeds."""
    for seed in range(SEEDS_MAX):
        try:
            run_seed(seed, of)
        except SimulationFailed as failure:
            return failure
    pytest.fail(f"none of {SEEDS_MAX} seeds fails")


@pytest.mark.slow
def test_a_correct_class_keeps_its_invariant_under_faults() -> None:
    results = [run_seed(seed, options()) for seed in range(3)]

    assert all(result.outcomes["acknowledged"] > 0 for result in results)
    assert any(result.outcomes.get("raised by the class", 0) > 0 for result in results)
    assert all(result.faults for result in results)


@pytest.mark.slow
def test_a_workload_that_waits_for_ever_neither_hangs_nor_fails() -> None:
    waiting = options(
        f"{BOARD}:Board", workload=f"{BOARD}:endless_workload", invariant="", seconds=1.0
    )

    assert {"still waiting"} == set(run_seed(0, waiting).outcomes)


@pytest.mark.slow
def test_a_forgotten_changed_is_found() -> None:
    forgetful = options(f"{BOARD}:Board", workload=f"{BOARD}:forgetful_workload", invariant="")

    assert "forgotten liferaft.changed" in str(first_failure(forgetful))


@pytest.mark.slow
def test_the_same_seed_gives_the_same_run_of_a_users_class() -> None:
    def run() -> SimulationResult:
        return run_seed(5, options())

    assert run() == run()


@pytest.mark.slow
def test_a_class_that_breaks_its_invariant_is_found() -> None:
    failure = first_failure(options(f"{BANKS}:LossyBank"))

    assert "no_money_lost" == failure.violated_property
    assert "AssertionError" in failure.violation
    assert f"{BANKS}:LossyBank" in failure.command
    assert f"--invariant {BANK}:no_money_lost" in failure.command


@pytest.mark.slow
def test_a_class_that_is_not_deterministic_is_found_by_comparing_the_replicas() -> None:
    failure = first_failure(options(f"{BANKS}:NondeterministicBank", profile="calm", invariant=""))

    assert "equal replicas" == failure.violated_property


@pytest.mark.slow
def test_an_invariant_may_return_false_instead_of_raising() -> None:
    failure = first_failure(options(invariant=f"{BANKS}:always_false", profile="calm"))

    assert "always_false" == failure.violated_property
    assert "is false on n" in failure.violation


@pytest.mark.parametrize(
    ("workload", "told"),
    [("greedy_workload", "AssertionError"), ("typing_error", "unexpected exception KeyError")],
)
def test_an_exception_of_the_workload_is_reported(workload: str, told: str) -> None:
    failure = first_failure(options(workload=f"{BANKS}:{workload}", profile="calm"))

    assert "workload" == failure.violated_property
    assert told in failure.violation


@pytest.mark.slow
def test_a_cluster_that_does_not_answer_after_all_faults_have_ended_fails_the_run() -> None:
    failure = first_failure(options(workload=f"{BANKS}:hasty_workload", profile="calm"))

    assert "progress" == failure.violated_property


@pytest.mark.parametrize(
    ("changed", "told"),
    [
        ({"target": f"{BANK}:workload"}, "is not a class"),
        ({"target": f"{BANK}:Bnak"}, "has no 'Bnak'"),
        ({"target": "no.such.module:Bank"}, "there is no module"),
        ({"target": "Bank"}, "is not of the form module:name"),
        ({"workload": ""}, "needs a workload"),
        ({"workload": f"{BANK}:no_money_lost"}, "must be an async function"),
        (
            {"invariant": f"{BANK}:ACCOUNTS"},
            "must be a function that takes an object of the class Bank",
        ),
    ],
)
def test_a_wrong_name_is_reported_before_anything_runs(changed: dict[str, str], told: str) -> None:
    with pytest.raises(ConfigurationError, match=told):
        run_seed(1, options(**changed))  # type: ignore[arg-type] # all of them are strings


VIEWS = ("", ReadMode.FOLLOWER.value)


class ByViews(BuiltinWorkload):
    """Reads each key through a randomly chosen view."""

    async def _get(self, client: WorkloadClient) -> None:
        name = DICTIONARY + client.random.choice(VIEWS)
        store: Any = client.stub(name, Dictionary)
        try:
            await self._call_get(client, store, _key(client.random.randrange(KEYS)))
        except LiferaftError as error:
            client.failed(error)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + 4))
def test_reads_through_views_are_linearizable_under_faults(seed: int) -> None:
    """Inject faults of all kinds; `simulate` raises if the history is not linearizable."""
    result = simulate(seed, OwnOptions(seconds=20.0), workload=ByViews)

    assert result.outcomes["dictionary"] > 20
