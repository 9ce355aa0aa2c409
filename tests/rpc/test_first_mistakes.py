"""A client explains a missing server, a timeout, an unknown attribute and a blocked loop."""

import asyncio
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import liferaft
from liferaft.cluster.admin.interface import NodeAdmin
from liferaft.rpc.runtime import bridge
from tests.rpc.objects import Counter, CounterObject
from tools.memory_network import MemoryNetwork


@liferaft.raises(AttributeError)
class Heater:
    reads = 0

    @property
    def target(self) -> int:
        self.reads += 1
        raise AttributeError("no sensor")


@pytest.mark.looptime
@pytest.mark.parametrize(
    ("interface", "seconds", "count"), [(Counter, 10, 1), (Counter, 1, 0), (NodeAdmin, 10, 0)]
)
@pytest.mark.usefixtures("wait_notices")
async def test_an_application_logs_a_long_wait_once(
    interface: Any, seconds: int, count: int, socket_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(liferaft.Unreachable, match=rf"waited {seconds} s \(timeout=\)"):
        await liferaft.aconnect(interface, f"unix:{socket_path}", timeout=seconds)
    assert caplog.text.count(f"waiting for the server or cluster at unix:{socket_path}") == count


async def test_async_with_ends_the_server_the_stub_and_the_deadline() -> None:
    async with liferaft.aserve(CounterObject(), Counter, "127.0.0.1:0") as server:
        async with liferaft.aconnect(Counter, server.address) as stub, liferaft.deadline(60):
            assert await stub.increment() == 1
            assert liferaft.time_left() is not None
        assert liferaft.time_left() is None
        with pytest.raises(liferaft.StubClosed):
            await stub.increment()
    assert not server.is_running


@pytest.mark.looptime
async def test_a_timeout_names_its_length_and_its_setting() -> None:
    network = MemoryNetwork()
    async with (
        liferaft.aserve(CounterObject(), Counter, "memory:host", network=network),
        liferaft.aconnect(Counter, "memory:host", timeout=7, network=network) as stub,
    ):
        with pytest.raises(liferaft.DeadlineExceeded, match=r"within 7 s.*timeout="):
            await stub.hang()


def test_asyncio_run_accepts_aconnect() -> None:
    with pytest.raises(liferaft.AddressError):
        asyncio.run(liferaft.aconnect(Counter, "host:port"))


async def test_a_task_of_aconnect_can_be_cancelled() -> None:
    task = asyncio.create_task(liferaft.aconnect(Counter, "127.0.0.1:1"))
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()


async def test_only_the_first_blocking_call_on_a_loop_warns(
    caplog: pytest.LogCaptureFixture,
) -> None:
    bridge._has_warned.clear()
    with liferaft.serve(CounterObject(), Counter, "127.0.0.1:0") as server:
        stub: Any = liferaft.connect(Counter, server.address)
        with stub:
            await liferaft.acall(stub.value)
            await asyncio.to_thread(stub.value)
            assert "acall" not in caplog.text
            stub.value()
            stub.value()
    assert caplog.text.count("acall") == 1


async def test_a_blocking_call_of_a_log_handler_does_not_warn_again(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    bridge._has_warned.clear()
    emit = Mock(side_effect=lambda _: bridge.warn_if_loop_runs())
    monkeypatch.setattr(caplog.handler, "emit", emit)

    bridge.warn_if_loop_runs()

    assert 1 == emit.call_count


def test_only_an_unknown_attribute_names_the_likely_causes() -> None:
    heater = Heater()
    with liferaft.serve(heater, "127.0.0.1:0") as server:
        stub: Any = liferaft.connect(Heater, server.address)
        with stub:
            with pytest.raises(AttributeError, match=r"'power'.*@property.*subclass"):
                _ = stub.power
            with pytest.raises(AttributeError, match="no sensor"):
                _ = stub.target
    assert heater.reads == 1


def test_a_direct_call_of_getattr_reads_a_property() -> None:
    with liferaft.serve(Heater(), "127.0.0.1:0") as server:
        stub: Any = liferaft.connect(Heater, server.address)
        with stub, pytest.raises(AttributeError, match="no sensor"):
            type(stub).__getattr__(stub, "target")
