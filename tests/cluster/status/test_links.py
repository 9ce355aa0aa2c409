"""What a node asks the other members each second."""

import asyncio
from contextlib import nullcontext
from unittest.mock import AsyncMock

import pytest

from liferaft.cluster.status.links import Links
from liferaft.cluster.status.report import StatusSummary
from liferaft.cluster.tasks import cancel_and_wait
from liferaft.levels import LEVEL, SUMMARY_LEVEL
from tests.admin.reports import leader


@pytest.mark.parametrize(
    ("level", "method"),
    [(SUMMARY_LEVEL - 1, "status"), (SUMMARY_LEVEL, "summary"), (LEVEL, "summary")],
)
async def test_a_node_asks_for_a_summary_once_all_members_have_that_method(
    level: int, method: str
) -> None:
    status = leader()
    member = AsyncMock()
    member.status.return_value = status
    member.summary.return_value = StatusSummary.of(status)
    answers = asyncio.Queue[StatusSummary]()
    others = {status.node_id: "unused"}
    links = Links(lambda: others, lambda _: nullcontext(member), answers.put_nowait, lambda: level)

    asking = asyncio.create_task(links.run())
    answer = await asyncio.wait_for(answers.get(), 10)
    await cancel_and_wait(asking)

    assert StatusSummary.of(status) == answer
    assert {method} == {name for name, _, _ in member.method_calls}
