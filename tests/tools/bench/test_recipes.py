"""The sections about the recipes run, with small sizes."""

import pytest

from tools.bench.samples import Options
from tools.bench.sections import SECTIONS


@pytest.mark.slow
@pytest.mark.processes
async def test_the_section_on_the_size_of_the_store_has_its_figures() -> None:
    section = SECTIONS["store-size"]
    options = Options(without=("etcd",), rounds=1, seconds=0.1, in_flight=(4,), writes=2000)
    samples = [sample async for sample in section.measure(options)]

    assert samples
    assert all(section.tables[0].figure in each.figures for each in samples)
    assert not any(each.errors for each in samples)
