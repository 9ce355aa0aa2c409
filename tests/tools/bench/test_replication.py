"""The benchmarks of the key-value stores run without errors and count the right calls."""

import asyncio

import pytest

from tools.bench import replication
from tools.bench.load import CLOSED_WARM_UP, Calls, closed_loop, measurement_of
from tools.bench.samples import Options, interleave
from tools.bench.stores.base import until_success
from tools.bench.stores.etcd import parse_log
from tools.bench.stores.grpc_client import grpc_message


@pytest.mark.slow
@pytest.mark.processes
async def test_the_stores_are_measured_without_and_with_tls() -> None:
    options = Options(rounds=1, seconds=0.1, in_flight=(4,))

    samples = [each async for each in replication.key_value(options)]

    assert [False, True] == sorted({each.case.endswith("TLS") for each in samples})
    assert [each.case for each in samples if each.system == "PySyncObj"] == ["Writes, 4 in flight"]
    assert any(each.figures["rate"] > 0 for each in samples)
    assert any(each.figures["cpu"] > 0 for each in samples)
    assert not any(each.errors for each in samples)


def test_the_systems_take_turns_in_changing_order() -> None:
    assert "abccbaabc" == "".join(interleave("abc", 3))


def test_only_the_calls_between_the_warm_up_and_the_end_are_measured() -> None:
    began = [0.0, 0.5, 1.0, 1.5]
    ended = [CLOSED_WARM_UP / 2, 1.0, 1.5, 2.1 + CLOSED_WARM_UP]

    found = measurement_of("", Calls(began, ended, errors=3), 1, 0, 2.0)

    assert found.calls_per_second == 1.0
    assert found.p99 == 0.5
    assert found.errors == 3


async def test_a_failed_call_is_logged_and_not_counted_as_throughput(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def call(number: int) -> None:
        if number % 5 == 0:
            raise ConnectionError(number)

    calls = await closed_loop(call, 3, 1000, calls_max=10)

    assert (8, 2) == (len(calls.ended), calls.errors)
    assert caplog.messages == ["A call of the load failed: ConnectionError(5)"]


@pytest.mark.looptime
async def test_failed_and_unanswered_writes_do_not_end_a_failover() -> None:
    lost, failed, succeeded = writes = [asyncio.Future[None]() for _ in range(3)]
    failed.set_exception(ConnectionError())
    succeeded.set_result(None)

    await until_success(lambda: writes.pop(0))

    assert [] == writes
    assert lost.cancelled()


def test_the_log_of_h2load_is_parsed() -> None:
    assert Calls([1.0], [1.5], 1) == parse_log("1000000\t200\t500000\n2000000\t-1\t7\n")


def test_a_request_for_etcd_is_a_protobuf_message() -> None:
    assert b"\0\0\0\x01\x32\x0a\x01k\x12\xac\x02" + bytes(300) == grpc_message(b"k", bytes(300))
