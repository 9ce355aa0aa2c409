"""`AsyncMonitor` with prepared answers. tests/cli/test_status.py uses real nodes."""

import pytest

from liferaft import AsyncMonitor
from liferaft.cluster.status.report import NodeStatus
from tests.client.reports import follower


async def test_a_leader_of_another_cluster_at_the_address_of_a_member_is_ignored(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    foreign = follower("n3", cluster_id="other", role="leader", current_term=99)
    own = [follower("n1", cluster_id="own", role="leader"), follower("n2", cluster_id="own")]
    reports = {f"{each.node_id}:7400": each for each in (*own, foreign)}

    async def ask(_: AsyncMonitor, address: str, seconds: float) -> NodeStatus:
        return reports[address]

    monkeypatch.setattr(AsyncMonitor, "_ask", ask)
    for given in ("n2:7400", "n3:7400,n1:7400,n2:7400"):
        async with AsyncMonitor(given) as monitor:
            found = await monitor.status()

            assert ("n1", "n1:7400") == (found.leader, monitor.leader_address)
            assert "another node answers at n3:7400" == found.unreachable["n3"].cause
