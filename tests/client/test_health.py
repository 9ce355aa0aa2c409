"""The health of a cluster, and the advice for each problem."""

import re
import time

import pytest
from msgspec.structs import replace

from liferaft.cli.status import describe
from liferaft.client import health
from liferaft.client.health import ClusterStatus, summarize
from liferaft.cluster.node_connection import SILENT
from liferaft.cluster.status.report import BackupFigures, Link, MemberState, NodeReport
from tests.client.reports import LEADER, follower, membership_of, report_of
from tests.docs.pages import PAGES, ROOT

ADDRESSES = {name: f"{name}:7400" for name in ("n1", "n2", "n3")}


def judged(*reports: NodeReport, **unreachable: str) -> ClusterStatus:
    return summarize(reports, ADDRESSES, unreachable)


def test_a_leader_that_cannot_execute_commands_is_unavailable() -> None:
    without_majority = membership_of(n2="behind", n3="unreachable")

    assert "healthy" == judged(report_of()).health
    assert "unavailable" == judged(report_of(replace(LEADER, problem="other code"))).health
    assert "unavailable" == judged(report_of(LEADER, without_majority)).health


def test_a_leader_of_an_earlier_term_is_not_reported() -> None:
    newer = follower("n2", current_term=3, leader=None, reach="2 of 3 nodes answer. And more")
    found = judged(report_of(), report_of(newer), n3="refused")

    assert ("unavailable", None) == (found.health, found.leader)
    assert ["the cluster has no leader: 2 of 3 nodes answer", "n3: unreachable"] == found.problems


@pytest.mark.parametrize(
    ("cause", "section", "command"),
    [
        ("cannot connect to token-service-0:7400: refused", "a-node-is-down", "liferaft node"),
        (f"n3:7400 {SILENT}", "a-node-is-paused-or-stuck", "ps "),
        ("the server's certificate is not valid", "a-certificate-is-wrong", "renew n3 --host n3"),
        ("the server requires a token", "a-token-is-wrong", "journalctl"),
    ],
)
def test_the_advice_for_an_unreachable_node_follows_the_cause_that_any_side_knows(
    cause: str, section: str, command: str
) -> None:
    members = membership_of(n3="unreachable")
    for found in (
        judged(report_of(LEADER, members), n3=cause),
        judged(report_of(LEADER, members, links=[Link("n3", None, cause)])),
        judged(
            report_of(LEADER, members), report_of(follower("n3"), links=[Link("n1", None, cause)])
        ),
    ):
        (advice,) = found.advice

        assert ("degraded", section) == (found.health, advice.section)
        assert command in advice.command


def test_a_wrong_certificate_is_a_problem_while_the_old_connections_still_work() -> None:
    assert "healthy" == judged(report_of(), n3="connection refused").health
    found = judged(report_of(), n3="the server's certificate is not valid")

    assert ("degraded", ["n3: new connections fail"]) == (found.health, found.problems)


def test_a_full_disk_is_named_also_when_the_node_is_far_behind() -> None:
    full = report_of(follower("n2", disk_problem="its disk is full"))
    (advice,) = judged(report_of(LEADER, membership_of(n2="behind")), full).advice

    assert ("n2: its disk is full", "df -h '/var/lib/my data'") == (advice.problem, advice.command)


def test_a_failed_backup_and_an_ending_certificate_make_the_cluster_degraded() -> None:
    failed = judged(report_of(backups=BackupFigures("/backups", None, "No space left")))
    ending = judged(report_of(certificate_expiry_wall=time.time() + 3600))
    lasting = judged(report_of(certificate_expiry_wall=time.time() + 30 * 86400))

    assert ["degraded", "degraded", "healthy"] == [e.health for e in (failed, ending, lasting)]
    assert "No space left" == failed.advice[0].cause


@pytest.mark.parametrize(
    ("halted", "snapshot_problem", "advice"),
    [
        ("n2", "", "restart the next node that runs the old code"),
        ("n2 n3", "", "keep n1 running until the others have copied its state"),
        ("n2 n3", "it cannot store a snapshot", "do not restart n1"),
        ("n1 n2 n3", "", "advice: follow the advice in the log of n1, n2, n3"),
    ],
)
def test_the_text_never_advises_to_restart_the_last_node_with_the_state(
    halted: str, snapshot_problem: str, advice: str
) -> None:
    states: dict[str, MemberState] = dict.fromkeys(halted.split(), "stopped applying")
    members = membership_of(**states)
    leader = report_of(replace(LEADER, snapshot_problem=snapshot_problem), members)

    assert advice in describe(judged(leader, report_of(follower("n2")), report_of(follower("n3"))))
    assert "advice" not in describe(judged(report_of()))


def test_each_advice_and_each_alert_names_a_section_of_the_guide() -> None:
    titles = re.findall(r"^## (.*)", PAGES["docs/guides/troubleshooting.md"], re.MULTILINE)
    source = (ROOT / health.__file__).read_text()
    alerts = (ROOT / "deploy/monitoring/alerts.yml").read_text()
    named = re.findall(r'"((?:a|no|the)-[a-z-]+)"', source) + re.findall(r"\.md#([a-z-]+)", alerts)

    assert {title.lower().replace(" ", "-") for title in titles} == set(named)
