"""A busy worker keeps the replicas equal beside a node that lacks `complete_and_take`."""

from contextlib import ExitStack

import pytest

import liferaft
from liferaft.node.local_cluster import free_addresses
from liferaft.recipes import Jobs
from tests.docs.pages import wait_until
from tests.releases.installations import PRESENT, RUN_TIMEOUT

pytestmark = [pytest.mark.second_tier, pytest.mark.processes]


def drain(address):
    def handle(task):
        done.append(task.value)
        if len(done) == 20:
            jobs.stop()

    done = []
    with Jobs("q", int, cluster=address) as jobs:
        for value in range(20):
            jobs.put(value)
        jobs.work(handle)
    return done


def test_a_worker_drains_a_queue_under_a_leader_of_each_release(old, tmp_path):
    peers = dict(zip(("n1", "n2", "n3"), free_addresses(3), strict=True))
    address = ",".join(peers.values())
    options = f"--peers={','.join(map('='.join, peers.items()))}", "--compare-interval=0.5"
    options += ("--object=liferaft.recipes.queue:JobQueue",)

    def is_compared(index):
        status = liferaft.status(address)
        indexes = [each.compared_index for each in status.nodes.values()]
        return status.health == "healthy" and min(indexes) >= index

    with ExitStack() as stack:
        for name, release in ("n1", PRESENT), ("n2", PRESENT), ("n3", old):
            stack.enter_context(release.node(f"--id={name}", f"--data={tmp_path / name}", *options))
        with liferaft.deadline(RUN_TIMEOUT):
            assert wait_until(lambda: is_compared(0))
        for leader in "n3", "n1":
            liferaft.Admin(address).transfer(leader)
            assert list(range(20)) == drain(address)
        last_index = max(each.commit_index for each in liferaft.status(address).nodes.values())

        assert wait_until(lambda: is_compared(last_index)), liferaft.status(address).problems
