"""In a part of the seeds, the simulated nodes have tokens."""

import pytest

from tools.sim.builtin import BuiltinWorkload
from tools.sim.options import OwnOptions
from tools.sim.run import OwnSimulation
from tools.sim.tokens import has_tokens


def test_about_a_third_of_the_seeds_have_tokens() -> None:
    assert 25 < sum(map(has_tokens, range(100))) < 45


def test_nodes_with_tokens_are_added_and_revoked() -> None:
    for seed in filter(has_tokens, range(100)):
        simulation = OwnSimulation(seed, OwnOptions(changes="all"), BuiltinWorkload())
        simulation.run()
        world = simulation._world
        assert world is not None
        assert world.client_token
        members = world.members
        if members.committed.retired and set(members.names) - set(members.first.voters):
            return
    pytest.fail("no run has both added and removed a node")
