"""The sections about the recipes run, with small sizes."""

import pytest

from tools.bench.samples import Options
from tools.bench.sections import SECTIONS


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize("name", ["connections", "store-size"])
async def test_a_section_has_the_figures_of_its_first_table(name: str) -> None:
    options = Options(without=("etcd",), rounds=1, seconds=0.1, in_flight=(4,), writes=2000)
    samples = [sample async for sample in SECTIONS[name].measure(options)]

    assert samples
    assert all(SECTIONS[name].tables[0].figure in each.figures for each in samples)
    assert not any(each.errors for each in samples)
