"""The process in which the check of an upgrade runs the old code."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from liferaft.cli.commands.upgrade_check import _run_old_code


def test_the_old_code_has_the_hash_seed_of_the_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    run = Mock(return_value=Mock(returncode=0))
    monkeypatch.setattr("subprocess.run", run)
    monkeypatch.setenv("PYTHONHASHSEED", "random")

    _run_old_code("replay", Path("copy"), Path("old"), Path("state"))

    assert "0" == run.call_args.kwargs["env"]["PYTHONHASHSEED"]
