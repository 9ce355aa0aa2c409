"""`liferaft status`."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import liferaft
from liferaft.admin.health import summarize
from liferaft.cli import main
from liferaft.cli.commands.status import describe
from liferaft.cluster.status.report import VersionStatus
from liferaft.errors import ConfigurationError
from liferaft.node.local_cluster import free_addresses
from liferaft.testing.simulated import SimulatedCluster
from tests.admin.reports import cluster_status, leader
from tests.docs.pages import wait_until
from tests.node.embedded.hosted import Alarm
from tests.replicated.tills import Till
from tests.support.stubs import stub_of


@pytest.mark.slow
@pytest.mark.processes
def test_the_status_follows_the_loss_of_nodes(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    peers = dict(zip(("n1", "n2", "n3"), free_addresses(3), strict=True))

    def shows(code: int, *options: str, **expected: Any) -> bool:
        status = main.run(["status", peers["n1"], "--json", *options])
        printed = json.loads(capsys.readouterr().out)
        printed["problems"] = [(each["kind"], each["node"]) for each in printed["problems"]]
        return (code, expected) == (status, {name: printed[name] for name in expected})

    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        nodes = [
            stack.enter_context(
                liferaft.Node(
                    Alarm, id=each, peers=peers, data=tmp_path / each, segment_bytes=65536
                )
            )
            for each in peers
        ]
        nodes[0].stub(Alarm, timeout=60).arm(3600)
        for node in nodes:
            pool.submit(node.stub(Alarm, reads="follower", timeout=None).wait)

        assert wait_until(lambda: shows(0, health="healthy", pending_timers=1, waiting_queries=3))
        nodes[2].stop()
        assert wait_until(lambda: shows(1, health="degraded", problems=[("unreachable", "n3")]))
        nodes[1].stop()
        assert wait_until(lambda: shows(3, "--timeout=0.2", health="unavailable", leader=None))


@pytest.mark.parametrize(
    ("versions", "line"),
    [
        (VersionStatus({"A": 2}, {"A": 2}), "version of A: 2"),
        (
            VersionStatus({"A": 1}, {"A": 2}, ("n2", "n3")),
            "version of A: 1; version 2 is held back by n2, n3",
        ),
        (
            VersionStatus({"A": 1}, {"A": 2}),
            "version of A: 1; version 2 is not active yet",
        ),
        (
            VersionStatus(environment={"python": "3.12"}, is_environment_mixed=True),
            "environment of n1: python 3.12",
        ),
    ],
)
def test_the_text_explains_the_versions(versions: VersionStatus, line: str) -> None:
    found = summarize([leader(versions=versions)], {}, {})

    assert line in describe(found).splitlines()


def test_a_failed_snapshot_makes_the_cluster_degraded() -> None:
    with SimulatedCluster(Till) as cluster:
        cluster.run(stub_of(cluster, Till).sell(1))
        cluster.run(cluster.wait_equal)
        cluster.replica("n2").extra = object()
        with pytest.raises(ConfigurationError):
            cluster.run(cluster.world.nodes["n2"].driver.take_snapshot())
        del cluster.replica("n2").extra
        found = cluster_status(cluster)
        cluster.run(cluster.world.nodes["n2"].driver.take_snapshot())

        assert ("degraded", "healthy") == (found.health, cluster_status(cluster).health)
        assert "n2: it cannot store a snapshot" in str(found.problems[0])
        assert "Till.extra" in str(found.problems[0])
