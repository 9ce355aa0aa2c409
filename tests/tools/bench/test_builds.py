"""`--baseline` runs the benchmarks' clients and servers with the library of another commit."""

import subprocess

import pytest

from tests.releases.installations import extract_release
from tools.bench.builds import Build


@pytest.mark.parametrize("module", ["stores.liferaft", "rpc_clients", "rpc_servers", "worker"])
def test_the_processes_of_a_baseline_need_nothing_that_the_first_release_lacks(module, tmp_path):
    extract_release("0.1.0", tmp_path, "src")
    build = Build("0.1.0", tmp_path / "src")
    program = f"import liferaft, tools.bench.{module}; print(liferaft.__file__)"

    output = subprocess.check_output([*build.python, "-c", program], text=True)

    assert output.startswith(str(tmp_path))
