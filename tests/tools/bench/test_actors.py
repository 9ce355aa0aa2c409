"""The sections about actors run, with small sizes and without the other systems."""

import pytest

from tools.bench.samples import Options
from tools.bench.sections import SECTIONS


@pytest.mark.slow
@pytest.mark.processes
# actor-methods also runs the loads of the sections for messages and watches.
@pytest.mark.parametrize(
    ("name", "cases"), [("actors", 4), ("actor-size", 1), ("actor-methods", 20)]
)
async def test_a_section_about_actors_has_all_figures(name: str, cases: int) -> None:
    options = Options(without=("restate", "postgresql"), rounds=1, seconds=0.1, writes=200)
    samples = [sample async for sample in SECTIONS[name].measure(options)]

    assert len(samples) >= cases
    assert all(table.figure in samples[-1].figures for table in SECTIONS[name].tables)
    assert not any(each.errors for each in samples)
