"""The connections of the etcd API."""

import asyncio
from unittest.mock import Mock

import pytest

from liferaft.etcd.server import Refusals, _Connection


@pytest.mark.parametrize("is_refused", [False, True])
async def test_data_that_arrives_after_a_refusal_is_not_served(*, is_refused: bool) -> None:
    refusals, accept, transport = Refusals(), Mock(), Mock(asyncio.Transport)
    transport.is_closing = lambda: transport.abort.called
    refusals.refuse(lambda _: is_refused)
    connection = _Connection(refusals, accept, accept)
    connection.connection_made(transport)
    connection.data_received(b"POST /v3/kv/put HTTP/1.1")
    connection.connection_lost(None)

    assert is_refused != accept.called
