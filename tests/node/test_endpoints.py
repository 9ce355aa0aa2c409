"""/livez, /readyz and /metrics with slow clients, a blocked loop, and wrong addresses."""

import asyncio
import socket
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack

import httpx
import pytest

from liferaft.cluster.status.recorder import Recorder
from liferaft.errors import AddressError
from liferaft.node.endpoints import CONNECTIONS_MAX, Endpoints
from tests.cli.harness import DEADLINE
from tests.cli.provisioned import get


@pytest.fixture
def recorder() -> Recorder:
    recorder = Recorder()
    recorder.ticked_at = time.monotonic() + 3600  # The speed of the machine must not matter.
    return recorder


@pytest.fixture
async def address(recorder: Recorder) -> AsyncIterator[str]:
    endpoints = Endpoints("127.0.0.1:0", recorder)
    yield f"127.0.0.1:{endpoints.server_address[1]}"
    await endpoints.stop()


# These tests block the event loop while they wait for a response.


async def test_a_starting_node_is_live_for_any_host_but_not_ready(address: str) -> None:
    foreign = httpx.get(f"http://{address}/livez?x", headers={"Host": "a.b"}, trust_env=False)  # noqa: ASYNC210

    assert 200 == foreign.status_code
    assert [503, 503, 404] == [get(address, each)[0] for each in ("/readyz", "/metrics", "/")]


async def test_a_node_whose_loop_is_blocked_is_not_live(address: str, recorder: Recorder) -> None:
    recorder.ticked_at = time.monotonic() - 60
    status, text = get(address, "/livez")

    assert (503, True) == (status, "blocked for 6" in text)


@pytest.mark.slow
async def test_clients_that_send_nothing_do_not_block_a_probe(address: str) -> None:
    target = ("127.0.0.1", int(address.partition(":")[2]))
    with ExitStack() as stack:
        first, *_ = [
            stack.enter_context(socket.create_connection(target, DEADLINE))
            for _ in range(CONNECTIONS_MAX + 5)
        ]

        assert 200 == get(address, "/livez")[0]
        first.setblocking(False)
        assert b"" == await asyncio.get_running_loop().sock_recv(first, 1)


async def test_an_address_that_cannot_be_used_is_refused(address: str, recorder: Recorder) -> None:
    for wrong in (address, "unix:/tmp/x", "7500"):
        with pytest.raises(AddressError):
            Endpoints(wrong, recorder)
