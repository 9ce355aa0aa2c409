"""`Admin` with the addresses of two clusters, as after a recovery."""

from contextlib import ExitStack
from pathlib import Path

import pytest

import liferaft
from liferaft.node.local_cluster import free_addresses
from tests.cli.harness import DEADLINE, running_node


@pytest.mark.slow
@pytest.mark.processes
def test_nothing_is_done_until_the_addresses_name_one_cluster(tmp_path: Path) -> None:
    old, new = free_addresses(2)
    with ExitStack() as stack:
        for name, address in ("old", old), ("new", new):
            node = running_node("n1", tmp_path / name, f"n1={address}", "--cluster", name)
            stack.enter_context(node)
            liferaft.Admin(liferaft.Client(address, timeout=DEADLINE)).members()
        both = liferaft.Admin(f"{old},{new}")
        refusal = rf"old-\w+ at {old}; new-\w+ at {new}. Nothing was done"

        with pytest.raises(liferaft.ConfigurationError, match=refusal):
            both.save_backup(tmp_path / "backup")
        with pytest.raises(liferaft.ConfigurationError, match=refusal):
            both.revoke("web")
        assert not (tmp_path / "backup").exists()
        assert not liferaft.Admin(old).revoked()
        liferaft.Admin(new).revoke("web")
