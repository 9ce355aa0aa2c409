"""`python -m tools.sim`. tests/cli/commands/test_sim.py tests the output of both programs."""

import json
import re
import shlex
import subprocess
import sys

import pytest

from tests.mutation.catalog import MUTANTS
from tests.mutation.mutant import applied
from tools.command_line import run_app
from tools.sim.__main__ import APP
from tools.sim.options import OwnOptions
from tools.sim.run import simulate


@pytest.mark.slow
def test_a_violation_is_printed_with_the_command_that_repeats_it(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with applied(MUTANTS["do_not_store_the_vote"]):
        status = run_app(APP, shlex.split("--seeds 1 --recipe counter --burst 2 --seconds 6"))
        first = capsys.readouterr().err
        (options,) = re.findall(r"^repeat it: python -m tools\.sim (.*)$", first, re.MULTILINE)
        again = run_app(APP, shlex.split(options))

    assert 1 == status
    assert "--seed 0 --burst 2 --seconds 6 --recipe counter" == options
    assert 1 == again
    assert first == capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.processes
def test_the_command_of_a_seed_repeats_its_run_in_another_process() -> None:
    options = OwnOptions(recipe="kv", nodes=1, seconds=0.5, keep=())
    _, *words = shlex.split(options.command(3))

    output = subprocess.check_output([sys.executable, *words, "--json"])

    assert simulate(3, options).digest == json.loads(output)["digest"]
