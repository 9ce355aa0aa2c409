"""Rounds on real processes detect violations."""

import asyncio
import os
import signal
from pathlib import Path

import pytest

from tools.chaos.options import ChaosOptions
from tools.chaos.progress import SilentProgress
from tools.chaos.run import ChaosRound, chaos_cluster

pytestmark = [pytest.mark.slow, pytest.mark.processes]


async def test_a_node_that_ends_for_no_reason_is_a_violation(tmp_path: Path) -> None:
    options = ChaosOptions(seconds=0.0, faults=("leak",))
    async with chaos_cluster(options, tmp_path) as (cluster, disks):
        running = asyncio.create_task(ChaosRound(options, cluster, disks, SilentProgress()).run())
        await cluster.wait_leader()
        os.kill(cluster.pid("n2"), signal.SIGKILL)  # not by the chaos round
        report = await running

    assert 1 == len(report.problems)
    assert report.problems[0].startswith("n2 ended by itself with status -9")
    assert 1 == report.faults["leak"]


@pytest.mark.usefixtures("strace", "loop_devices")
async def test_nodes_that_reply_before_syncing_are_detected(tmp_path: Path) -> None:
    objects = [
        "Todo=tests.tools.chaos.early_reply:TodoList",
        "KeyValue=liferaft.recipes.kv:KeyValue",
    ]
    # A power cut loses only the calls of the last sync. These are few, and may not include an item.
    for seed in range(5):
        options = ChaosOptions(seconds=0.0, faults=("power-late",), seed=seed)
        (directory := tmp_path / str(seed)).mkdir()
        async with chaos_cluster(options, directory, objects=objects) as (cluster, disks):
            report = await ChaosRound(options, cluster, disks, SilentProgress()).run()

        assert {"power-late": 1} == report.faults
        if any("has the acknowledged item" in problem for problem in report.problems):
            return
    pytest.fail(f"five power cuts lost no item; the last round found {report.problems}")


async def test_an_acknowledged_item_that_no_node_has_is_detected(tmp_path: Path) -> None:
    options = ChaosOptions(seconds=0.0, faults=("kill-client",))
    async with chaos_cluster(options, tmp_path) as (cluster, disks):
        invented = tmp_path / "history-99.ndjson"
        invented.write_text(
            '{"process":99,"type":"invoke","f":"add","time":1.0,"value":"never there"}\n'
            '{"process":99,"type":"ok","f":"add","time":1.1,"value":1}\n'
        )
        report = await ChaosRound(options, cluster, disks, SilentProgress()).run()

    assert "n1 has the acknowledged item 'never there' 0 times" in report.problems
