"""The benchmark page shows medians, spread, ratios, failed calls and two plots."""

from pathlib import Path

import pytest

from tools.bench.page import write_page
from tools.bench.samples import Results, Sample


@pytest.mark.slow
def test_the_page_has_tables_and_two_plots(tmp_path: Path) -> None:
    writes = [
        Sample("64 in flight", system, {"rate": rate, "p50": 1.5}, errors=int(system == "etcd"))
        for system, rates in {"liferaft": (9000, 2000, 3000), "etcd": (900, 1000, 1700)}.items()
        for rate in rates
    ]
    gaps = [Sample("kill -9", "liferaft", {"gap": 25})]

    write_page(tmp_path, {"writes": Results("A.", writes), "failover": Results("B.", gaps)})

    page = (tmp_path / "benchmarks.md").read_text(encoding="utf-8")
    assert "| 64 in flight | 3,000 (2,000-9,000) **3.00** | 1,000 (900-1,700) |" in page
    assert "Failed calls of etcd, 64 in flight: 3." in page
    assert "Failed calls of liferaft" not in page
    assert "This section was not measured." in page
    assert "B. Sections: failover." in page
    for plot in ("benchmarks-writes.svg", "benchmarks-failover.svg"):
        assert f"({plot})" in page
        assert ">liferaft<" in (tmp_path / plot).read_text(encoding="utf-8")
