"""A log of 0.1.0 is replayed with the values that 0.1.0 changed. Later commands keep theirs."""

import pytest

import liferaft
from liferaft.node.local_cluster import free_addresses
from tests.docs.pages import wait_until
from tests.releases.installations import PRESENT, RUN_TIMEOUT, kill
from tests.releases.programs.readings import Readings

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.mark.parametrize(
    ("old", "result", "notes"),
    [("0.1.0", "[1.0]", ["[1.0]", "[2.0]"]), ("0.2.0", "[1]", ["refused", "[1.0]"])],
    ids=["0.1.0", "0.2.0"],
    indirect=["old"],
)
def test_a_replay_keeps_the_arguments_of_its_timers(old, result, notes, tmp_path):
    (address,) = free_addresses(1)
    options = "--id=n1", f"--peers=n1={address}", f"--data={tmp_path}", "--object=readings:Readings"

    with old.node(*options) as node:
        with liferaft.connect(Readings, address, timeout=RUN_TIMEOUT) as readings:
            assert result == repr(readings.add())
            before = readings.read()
        kill(node)

    with PRESENT.node(*options), liferaft.connect(Readings, address, timeout=RUN_TIMEOUT) as stub:
        assert notes == before == stub.read()
        assert wait_until(lambda: "[1]" == repr(stub.add()))
        assert ["refused", "[1.0]"] == stub.read()[-2:]


def test_only_a_new_client_of_a_new_node_gets_the_subclass_of_an_exception(old, tmp_path):
    (address,) = free_addresses(1)
    options = "--id=n1", f"--peers=n1={address}", f"--data={tmp_path}", "--object=stock:Stock"

    with old.node(*options) as node:
        assert "ShopError large\n" == PRESENT.run("stock.py", address)
        kill(node)

    with PRESENT.node(*options):
        assert wait_until(lambda: "OutOfStock Size.LARGE\n" == PRESENT.run("stock.py", address))
        assert "ShopError large\n" == old.run("stock.py", address)
