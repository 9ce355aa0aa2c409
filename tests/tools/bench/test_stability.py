"""The benchmarks with idle, killed, frozen and distant nodes measure each row of their tables."""

import asyncio
from unittest import mock

import pytest

from tools.bench.replication import IDLE_TRAFFIC, failover, idle
from tools.bench.samples import COUNT, Options, Sample
from tools.bench.stability import CONDITIONS, stability, writing
from tools.bench.stores.relay import forward
from tools.bench.summary import TOPICS


def check_summary_rows(section: str, samples: list[Sample]) -> None:
    rows = {(r.case, r.figure) for topic in TOPICS for r in topic.rows if r.section == section}
    assert rows
    for system in {"liferaft", *(each.system for each in samples)}:
        assert rows <= {(s.case, name) for s in samples if s.system == system for name in s.figures}


@pytest.mark.slow
@pytest.mark.processes
async def test_failover_is_measured_for_a_killed_and_a_frozen_leader() -> None:
    options = Options(without=("pysyncobj",), rounds=1, seconds=0.1)

    check_summary_rows("failover", [each async for each in failover(options)])


@pytest.mark.slow
@pytest.mark.processes
async def test_the_costs_of_an_idle_cluster_include_its_heartbeats() -> None:
    samples = [each async for each in idle(Options(seconds=0.02))]

    check_summary_rows("idle", samples)
    assert min(each.figures["cost"] for each in samples if each.case == IDLE_TRAFFIC) > 0


@pytest.mark.slow
@pytest.mark.processes
async def test_each_condition_is_measured_and_delays_the_writes() -> None:
    samples = [each async for each in stability(Options(seconds=0.05))]

    rows = {f"{case}: {kind}" for case in CONDITIONS for kind in ("elections", "failed writes")}
    for system in {"liferaft", *(each.system for each in samples)}:
        assert rows <= {s.case for s in samples if s.system == system and COUNT in s.figures}
    distant = [each for each in samples if each.case.endswith("150 ms between the nodes")]
    assert min(each.figures["longest"] for each in distant) > 140, "the nodes use the relays"


@pytest.mark.looptime
async def test_refused_and_unanswered_writes_fail_and_do_not_hold_back_later_ones() -> None:
    _unanswered, refused, succeeded = writes = [asyncio.Future[None]() for _ in range(3)]
    refused.set_exception(ConnectionError())
    succeeded.set_result(None)

    async with writing(lambda: writes.pop(0)) as calls:
        await asyncio.sleep(0.012)

    assert (1, 2) == (len(calls.ended), calls.errors)


@pytest.mark.looptime
async def test_the_delays_of_a_relay_do_not_add_up() -> None:
    loop = asyncio.get_running_loop()
    began = loop.time()
    written: dict[bytes, float] = {}
    writer = mock.Mock(
        is_closing=lambda: False, write=lambda data: written.update({data: loop.time() - began})
    )
    reader = asyncio.StreamReader()
    reader.feed_data(b"a")
    loop.call_later(1, reader.feed_data, b"b")
    loop.call_later(2, reader.feed_eof)

    await forward(reader, writer, 5)

    assert pytest.approx({b"a": 5, b"b": 6}) == written
    writer.close.assert_called_once()
