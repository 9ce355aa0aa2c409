"""In a part of the seeds, the simulated nodes have tokens."""

from typing import Any

import pytest

from liferaft.cluster.members.revocation import Revocations
from tools.sim.options import OwnOptions
from tools.sim.run import simulate
from tools.sim.tokens import has_tokens


def test_about_a_third_of_the_seeds_have_tokens() -> None:
    assert 25 < sum(map(has_tokens, range(100))) < 45


def test_nodes_with_tokens_ask_for_the_revoked_names(monkeypatch: pytest.MonkeyPatch) -> None:
    refused: set[str] = set()
    ask_others = Revocations.ask_others

    async def recorded(revocations: Revocations, *arguments: Any) -> bool:
        has_answer = await ask_others(revocations, *arguments)
        refused.update(revocations.names)
        return has_answer

    monkeypatch.setattr(Revocations, "ask_others", recorded)
    for seed in filter(has_tokens, range(100)):
        simulate(seed, OwnOptions(changes="all"))
        if refused:
            break

    assert refused, "no node has started after a removal"
