"""The rules for commands change only when no member runs the real code of 0.1.0 any more."""

from contextlib import ExitStack

import pytest

import liferaft
from liferaft.node.local_cluster import free_addresses
from tests.docs.pages import wait_until
from tests.releases.installations import PRESENT, RUN_TIMEOUT, kill
from tests.releases.programs.prices import Prices

pytestmark = [pytest.mark.second_tier, pytest.mark.processes]


@pytest.mark.parametrize("first_leader", ["n1", "n3"], ids=["present leader", "leader of 0.1.0"])
def test_a_new_cluster_of_mixed_releases_keeps_the_old_rules_until_its_last_upgrade(
    first, tmp_path, first_leader
):
    peers = dict(zip(("n1", "n2", "n3"), free_addresses(3), strict=True))
    address = ",".join(peers.values())
    price = tmp_path / "price"
    price.write_text("300")

    def options(name):
        return (
            *(f"--id={name}", f"--peers={','.join(map('='.join, peers.items()))}"),
            *(f"--data={tmp_path / name}", "--object=prices:Prices", "--compare-interval=0.5"),
        )

    def is_compared():
        status = liferaft.status(address)
        indexes = [each.compared_index for each in status.nodes.values()]
        return status.health == "healthy" and min(indexes) > 0

    def is_refused():
        try:
            shop.sell(str(price))
        except liferaft.RemoteError as error:
            return "cannot use files" in str(error)
        sold.append(300)
        return False

    with ExitStack() as stack:
        for name in ("n1", "n2"):
            stack.enter_context(PRESENT.node(*options(name)))
        old = stack.enter_context(first.node(*options("n3")))
        with liferaft.deadline(RUN_TIMEOUT):
            assert wait_until(lambda: liferaft.status(address).health == "healthy")
            liferaft.Admin(address).transfer(first_leader)
        shop = stack.enter_context(liferaft.connect(Prices, address, timeout=RUN_TIMEOUT))
        sold = []

        assert not is_refused()
        assert wait_until(is_compared), liferaft.status(address).problems
        kill(old)
        assert not is_refused(), "the node that is down has not been upgraded yet"
        stack.enter_context(PRESENT.node(*options("n3")))
        assert wait_until(is_refused)
        assert wait_until(is_compared), liferaft.status(address).problems
        assert sum(sold) == shop.revenue()
