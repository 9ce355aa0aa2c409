"""The sections about actors run, with small sizes and without the other systems."""

import pytest

from tools.bench.actors import calls
from tools.bench.actors.systems import Liferaft, Load
from tools.bench.samples import Options
from tools.bench.sections import SECTIONS


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize(
    ("name", "cases"),
    [
        ("actors", 4),
        ("actor-queries", 4),
        ("actor-size", 1),
    ],
)
async def test_a_section_about_actors_has_all_figures(name: str, cases: int) -> None:
    options = Options(without=("restate", "postgresql"), rounds=1, seconds=0.1, writes=200)
    samples = [sample async for sample in SECTIONS[name].measure(options)]

    assert len(samples) >= cases
    assert all(figure in samples[-1].figures for figure in SECTIONS[name].figures)
    assert not any(each.errors for each in samples)


@pytest.mark.slow
@pytest.mark.processes
async def test_the_leader_logs_a_command_for_each_call_of_a_separate_client() -> None:
    async with Liferaft(clients=4) as system:
        figures = await calls.leader_work(system, Load(4, clients=4), 0.5)

    assert figures["cpu"] > 0
    assert figures["commands"] > 1
