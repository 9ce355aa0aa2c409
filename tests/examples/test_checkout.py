"""examples/checkout, whose worker and leader are killed between a charge and its commit."""

import importlib
import os
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, Protocol

import pytest

import liferaft
from liferaft.actors.store import ActorStore
from liferaft.testing import LocalActors
from liferaft.testing.local import LocalClusterFactory
from tests.cli.harness import DEADLINE
from tests.cli.recipes import LIFERAFT, line_of
from tests.docs.pages import ROOT
from tests.support.running import output_of, running

pytestmark = [pytest.mark.slow, pytest.mark.processes]


class Checkout(Protocol):
    def start(self, item: str, cents: int) -> None: ...

    @liferaft.query
    def result(self) -> tuple[str, list[str]]: ...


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
            actions = [receipt.partition(":")[0] for receipt in result.result()[1]]
            second.terminate()
            lines = output_of(second).read().splitlines()

    assert ["charge 2500 cents: already done", "ship teapot: done"] == lines
    assert ["reserve teapot", "charge 2500 cents", "ship teapot"] == actions


@pytest.fixture
def example(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """The example's class, whose payment provider stays down."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DOWN", "charge")
    monkeypatch.syspath_prepend(ROOT / "examples" / "checkout")
    yield importlib.import_module("checkout").Checkout
    del sys.modules["checkout"], sys.modules["services"]


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_checkout_that_fails_or_is_cancelled_releases_its_reservation(
    example: Any, is_cancelled: bool
) -> None:
    orders = liferaft.Actors[Any](example)
    with LocalActors(example, allow_failures=True) as world:
        orders["order-2"].start("teapot", 2500)
        world.advance(0)
        if is_cancelled:
            assert orders["order-2"].cancel()
        world.advance(3600)
        status, receipts = orders["order-2"].result()

        assert ["_undo"] == [each.method for each in orders.dead_letters()]
    actions = [each.partition(":")[0] for each in receipts]
    assert ("cancelled", ["reserve teapot", "undo reserve teapot"]) == (status, actions)
    assert (1 if is_cancelled else 2) == sum("_next_step" in each for each in world.failures)
