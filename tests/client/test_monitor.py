"""`AsyncMonitor` with prepared answers. tests/cli/test_status.py uses real nodes."""

import pytest

from liferaft import AsyncMonitor
from liferaft.cluster.status.report import NodeReport
from tests.client.reports import follower, report_of


async def test_a_leader_of_another_cluster_at_the_address_of_a_member_is_ignored(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    foreign = follower("n3", cluster="other", role="leader", current_term=99)
    own = [follower("n1", cluster="own", role="leader"), follower("n2", cluster="own")]
    reports = {f"{each.node_id}:7400": report_of(each) for each in (*own, foreign)}

    async def ask(_: AsyncMonitor, address: str, seconds: float) -> NodeReport:
        return reports[address]

    monkeypatch.setattr(AsyncMonitor, "_ask", ask)
    for given in ("n2:7400", "n3:7400,n1:7400,n2:7400"):
        async with AsyncMonitor(given) as monitor:
            found = await monitor.status()

            assert ("n1", "n1:7400") == (found.leader, monitor.leader_address)
            assert {"n3": "another node answers at n3:7400"} == found.unreachable
