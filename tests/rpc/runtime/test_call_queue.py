"""A stub queues the calls of a burst that a cluster could not take at once."""

import asyncio
import math
from typing import Any
from unittest import mock

import msgspec
import pytest

from liferaft.errors import ConnectionLost, Overloaded, StubClosed, Unreachable
from liferaft.raft.config import RaftConfig
from liferaft.replicated.sessions import REPLIES_MAX
from liferaft.rpc.runtime import call_queue, driver
from liferaft.rpc.runtime.connection import CallRequest
from liferaft.rpc.transport.frames import joined
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import decode_frame
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tests.rpc.manual_client import INCREMENT, INTERFACE, ManualClient
from tools.sim.dictionary import Dictionary

pytestmark = pytest.mark.looptime(noop_cycles=0)


class Burst(driver.CallDriver):
    """A connection whose server is the test. The argument of each call is its position."""

    address_text = "the test"

    def __init__(self) -> None:
        self.client = ManualClient()
        self.client.bind(is_durable=True)
        super().__init__(self.client.protocol, interface=INTERFACE, timeout=0.2)
        self._loop = asyncio.get_running_loop()
        self.frames: list[wire.Frame] = []
        self.tasks: list[asyncio.Task[Any]] = []
        self._send = lambda frame: self.frames.append(decode_frame(joined(frame)))

    def add(self, count: int) -> None:
        for _ in range(count):
            self.tasks.append(
                asyncio.create_task(self.call(CallRequest(INCREMENT, (len(self.tasks),))))
            )

    async def sent(self) -> list[int]:
        await asyncio.sleep(0.01)
        calls = [frame for frame in self.frames if isinstance(frame, wire.Call)]
        return [msgspec.msgpack.decode(call.arguments)[0] for call in calls]

    def reply(self, number: int) -> None:
        self.client.give(wire.Reply(number, msgspec.Raw(b"\x00")))
        self._flush()

    def close(self) -> None:
        self._why_closed = "is closed"
        self._calls.fail_all(StubClosed("closed"))
        self._flush()

    async def end(self) -> list[type]:
        """Close the connection, and return the types of the outcomes."""
        self.close()
        return [type(each) for each in await asyncio.gather(*self.tasks, return_exceptions=True)]


async def six_calls(monkeypatch: pytest.MonkeyPatch) -> Burst:
    """Return a connection with two sent calls and four queued calls."""
    monkeypatch.setattr(call_queue, "SENT_TO_CLUSTER_MAX", 2)
    burst = Burst()
    burst.add(6)
    assert [0, 1] == await burst.sent()
    return burst


async def test_each_reply_sends_the_oldest_queued_call(monkeypatch: pytest.MonkeyPatch) -> None:
    burst = await six_calls(monkeypatch)
    burst.add(1)
    burst.reply(1)

    assert ([0, 1, 2], 6) == (await burst.sent(), burst.pending_count)
    last = burst.frames[-1]
    assert isinstance(last, wire.Call)
    assert (2, 0.19) == (last.acked_below, round(last.time_left or 0, 3))
    assert [int] + [StubClosed] * 6 == await burst.end()


async def test_cancelled_calls_leave_their_room_to_others(monkeypatch: pytest.MonkeyPatch) -> None:
    burst = await six_calls(monkeypatch)
    burst.tasks[2].cancel()
    burst.reply(1)
    burst.reply(2)
    burst.tasks[3].cancel()

    assert [0, 1, 4, 5] == await burst.sent()
    await burst.end()


@pytest.mark.parametrize("error", [Overloaded, Unreachable])
async def test_a_queued_call_fails_unsent_after_half_of_its_time(
    monkeypatch: pytest.MonkeyPatch, error: type
) -> None:
    burst = await six_calls(monkeypatch)
    if error is Unreachable:
        burst.client.protocol.lost(Unreachable("gone"))
    await asyncio.sleep(0.1)

    assert [0, 1] == await burst.sent()
    assert [StubClosed] * 2 + [error] * 4 == await burst.end()


async def test_a_missing_reply_stops_the_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    """The cluster must store the replies to all calls after the missing one."""
    burst = await six_calls(monkeypatch)
    burst.reply(2)
    assert [0, 1] == await burst.sent()

    burst.reply(1)

    assert [0, 1, 2, 3] == await burst.sent()
    await burst.end()


async def test_a_handshake_with_a_plain_server_empties_the_queue(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    burst = await six_calls(monkeypatch)
    burst.client.protocol.lost(Unreachable("gone"))
    burst.client.bind(is_durable=False)
    burst._flush()

    assert list(range(6)) == await burst.sent()
    await burst.end()


async def test_the_queue_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(driver, "UNANSWERED_MAX", 5)
    burst = await six_calls(monkeypatch)

    assert [StubClosed] * 5 + [Overloaded] == await burst.end()


@pytest.mark.slow
@pytest.mark.parametrize("has_crash", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_burst_larger_than_the_session_table_succeeds(*, has_crash: bool) -> None:
    settings = Settings(raft=RaftConfig(), segment_bytes=2**24)
    with SimulatedCluster(Dictionary, settings=settings, checks_class=False) as cluster:
        store: Any = cluster.stub(Dictionary)
        if has_crash:
            cluster.run(store.put(b"k", b""))
            cluster.crash(cluster.run(cluster.wait_leader))

        async def story() -> None:
            await asyncio.gather(
                *(store.put(b"%d" % key, b"v") for key in range(REPLIES_MAX + 500))
            )

        cluster.run(story)


async def test_calls_to_a_plain_server_are_not_queued(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(call_queue, "SENT_TO_CLUSTER_MAX", 2)
    burst = Burst()
    burst.client.protocol.handshake.is_durable = False
    burst.add(3)

    assert [0, 1, 2] == await burst.sent()
    await burst.end()


async def test_a_cancelled_call_makes_no_room_that_it_did_not_have(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    burst = await six_calls(monkeypatch)
    burst.tasks[5].cancel()

    assert [0, 1] == await burst.sent()
    await burst.end()


async def test_a_call_without_a_timeout_is_queued(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(call_queue, "SENT_TO_CLUSTER_MAX", 1)
    burst = Burst()
    burst.timeout = None
    burst.add(2)
    await burst.sent()
    burst.reply(1)

    assert [0, 1] == await burst.sent()
    await burst.end()


@pytest.mark.parametrize("error", [Overloaded, Unreachable])
async def test_the_error_of_a_queued_call_says_that_it_was_not_executed(
    monkeypatch: pytest.MonkeyPatch, error: type[Overloaded | Unreachable]
) -> None:
    burst = await six_calls(monkeypatch)
    if error is Unreachable:
        burst.client.protocol.lost(ConnectionLost("gone"))
    with pytest.raises(error) as raised:
        await burst.tasks[2]
    await burst.end()

    assert raised.value.is_call_error


async def test_a_call_whose_deadline_passed_during_a_pause_fails_unsent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    loop = mock.Mock(wraps=asyncio.get_running_loop())
    paused = {"seconds": 0.0}
    loop.time = lambda: paused["seconds"]
    monkeypatch.setattr(
        call_queue, "asyncio", mock.Mock(wraps=asyncio, get_running_loop=lambda: loop)
    )
    burst = await six_calls(monkeypatch)
    burst.reply(1)
    paused["seconds"] = math.inf
    await burst.sent()

    assert Overloaded is (await burst.end())[2]
