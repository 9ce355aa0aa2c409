"""examples/checkout, whose worker and leader are killed between a charge and its commit."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Protocol

import pytest

import liferaft
from liferaft.actors.store import ActorStore
from liferaft.testing.local import LocalClusterFactory
from tests.cli.harness import DEADLINE
from tests.cli.recipes import LIFERAFT, line_of
from tests.docs.pages import ROOT
from tests.running import output_of, running

pytestmark = [pytest.mark.slow, pytest.mark.processes]


class Checkout(Protocol):
    def start(self, item: str, cents: int) -> None: ...

    @liferaft.query
    def result(self) -> list[str]: ...


def test_the_checkout_resumes_and_charges_once(
    local_cluster: LocalClusterFactory, tmp_path: Path
) -> None:
    cluster = local_cluster(ActorStore)
    env = os.environ | {
        "LIFERAFT_ADDRESS": cluster.address,
        "PYTHONPATH": str(ROOT / "examples" / "checkout"),
        "CHARGE_SECONDS": "3600",
    }
    worker = partial(running, *LIFERAFT, "worker", "checkout:Checkout", cwd=tmp_path, env=env)
    orders = liferaft.Actors(Checkout, cluster=liferaft.Client(cluster.address, timeout=DEADLINE))

    with closing(orders), ThreadPoolExecutor() as pool:
        result = pool.submit(orders["order-1"].result)
        with worker() as first:
            orders["order-1"].start("teapot", 2500)
            assert "reserve teapot: done" == line_of(first)
            assert "charge 2500 cents: done" == line_of(first)
            first.kill()
        cluster.kill(cluster.wait_leader())
        with worker() as second:
            orders["order-1"].start("teapot", 2500)
            actions = [receipt.partition(":")[0] for receipt in result.result()]
            second.terminate()
            lines = output_of(second).read().splitlines()

    assert ["charge 2500 cents: already done", "ship teapot: done"] == lines
    assert ["reserve teapot", "charge 2500 cents", "ship teapot"] == actions
