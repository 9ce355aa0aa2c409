"""The methods that describe the cluster."""

import asyncio
import gc
from unittest.mock import Mock

import pytest

from liferaft.cluster.tasks import cancel_and_wait
from liferaft.errors import TlsFailed
from liferaft_etcd.members import Members


@pytest.mark.looptime
async def test_a_round_that_fails_after_its_client_has_left_is_no_unhandled_error(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def status(_: float) -> None:
        await asyncio.sleep(2)
        raise TlsFailed("the certificate has expired")

    members = Members(Mock(), Mock(status=status), "n1", {})
    leaving = asyncio.create_task(members.member_list(Mock()))
    await asyncio.sleep(1)
    await cancel_and_wait(leaving)
    del leaving
    await asyncio.sleep(2)

    with pytest.raises(TlsFailed):
        await members.member_list(Mock())
    gc.collect()  # asyncio logs an unread exception when its task is collected.

    assert [] == caplog.messages
