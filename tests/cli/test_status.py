"""`liferaft status`."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

import liferaft
from liferaft.cli import main
from liferaft.cli.status import describe, summarize
from liferaft.cluster.admin.interface import Member, Membership, NodeStatus, VersionStatus
from liferaft.ops.local_cluster import free_addresses
from tests.docs.pages import wait_until
from tests.ops.embedded.hosted import Alarm

LEADER = NodeStatus("n1", "shop", "leader", 2, "n1", 5, 5, 5)
MEMBERSHIP = Membership((Member("n1", "a:1", "voter", True, 5, 0, "up to date"),), "n1", 0)


@pytest.mark.slow
@pytest.mark.processes
def test_the_status_follows_the_loss_of_nodes(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    peers = dict(zip(("n1", "n2", "n3"), free_addresses(3), strict=True))

    def shows(code: int, *options: str, **expected: Any) -> bool:
        status = main.run(["status", peers["n1"], "--json", *options])
        printed = json.loads(capsys.readouterr().out)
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
        assert wait_until(lambda: shows(1, health="degraded", problems=["n3: unreachable"]))
        nodes[1].stop()
        assert wait_until(lambda: shows(3, "--timeout=0.2", health="unavailable", leader=None))


def test_a_leader_that_cannot_execute_commands_is_unavailable() -> None:
    assert "healthy" == summarize(LEADER, MEMBERSHIP, []).health
    assert "unavailable" == summarize(replace(LEADER, problem="other code"), MEMBERSHIP, []).health
    assert "unavailable" == summarize(LEADER, replace(MEMBERSHIP, spare=-1), []).health


@pytest.mark.parametrize(
    ("versions", "line"),
    [
        (VersionStatus({"A": 2}, {"A": 2}), "version of A: 2"),
        (
            VersionStatus({"A": 1}, {"A": 2}, ("n2", "n3")),
            "version of A: 1; version 2 is held back by n2, n3",
        ),
        (
            VersionStatus({"A": 1}, {"A": 2}, is_held=True),
            "version of A: 1; version 2 is held back by `liferaft upgrade --hold`",
        ),
        (
            VersionStatus(environment={"python": "3.12"}, is_environment_mixed=True),
            "environment of n1: python 3.12",
        ),
    ],
)
def test_the_text_explains_the_versions(versions: VersionStatus, line: str) -> None:
    found = summarize(replace(LEADER, versions=versions), MEMBERSHIP, [])

    assert line in describe(found).splitlines()


def test_the_text_says_how_to_continue_if_a_member_has_stopped_applying() -> None:
    halted = Member("n2", "a:2", "voter", False, 5, 0, "stopped applying")
    membership = replace(MEMBERSHIP, members=(*MEMBERSHIP.members, halted))

    assert "the advice in the log of n2" in describe(summarize(LEADER, membership, []))
    assert "advice" not in describe(summarize(LEADER, MEMBERSHIP, []))
