"""`AsyncCron` in virtual time: missed runs, wrong clocks and daylight saving time."""

import asyncio
from datetime import datetime
from typing import Any

import pytest

from liferaft.recipes import AsyncCron, BadInput, Firing
from liferaft.recipes.helpers.cron import Missed
from liferaft.sim.client import SimulatedClient
from liferaft.sim.environment.loop import WALL_START
from liferaft.testing.simulated import SimulatedCluster
from tests.recipes.harness import simulated

schedule = simulated("Schedule")


def set_clocks(cluster: SimulatedCluster, client: SimulatedClient, time: str) -> None:
    error = datetime.fromisoformat(time).timestamp() - WALL_START - cluster.now
    for machine in (client.machine, *cluster.world.machines.values()):
        machine.clock.wall_error = error


async def fired(seconds: float, *crons: AsyncCron) -> list[str]:
    times: list[str] = []

    async def note(firing: Firing) -> None:
        times.append(f"{firing.time:%d %H:%M:%S %z}")

    tasks = [asyncio.create_task(cron.run(note)) for cron in crons]
    done, _ = await asyncio.wait(tasks, timeout=seconds)
    for task in tasks:
        task.cancel()
    assert [] == [task.result() for task in done]
    return times


@schedule
async def test_three_workers_with_different_clocks_fire_each_time_once(
    cluster: SimulatedCluster,
) -> None:
    clients = [cluster.client() for _ in range(3)]
    clients[0].machine.clock.wall_error = 3e7
    clients[1].machine.clock.wall_error = -7
    crons = [AsyncCron("s", "*/5 * * * * *", cluster=each) for each in clients]
    times = await fired(22, *crons)

    assert [f"14 22:13:{second} +0000" for second in (25, 30, 35, 40)] == times[-4:]
    assert ["ok"] * len(set(times)) == [run.result for run in await crons[0].history()]


@pytest.mark.parametrize(
    ("missed", "back_at", "days"),
    [
        ("skip", "12:00", []),
        ("skip", "03:00:30", [4]),
        ("once", "12:00", [4]),
        ("all", "12:00", [2, 3, 4]),
    ],
)
@schedule
async def test_missed_times_follow_the_policy(
    cluster: SimulatedCluster, missed: Missed, back_at: str, days: list[int]
) -> None:
    client = cluster.client()
    cron = AsyncCron("s", "0 3 * * *", cluster=client, missed=missed)
    set_clocks(cluster, client, "2027-01-01 12:00Z")
    assert [] == await fired(1, cron)
    set_clocks(cluster, client, f"2027-01-04 {back_at}Z")

    assert [f"0{day} 03:00:00 +0000" for day in days] == await fired(2, cron)


@pytest.mark.parametrize(
    ("day", "expected"),
    [("2027-03-28", "28 03:00:00 +0200"), ("2027-10-31", "31 02:30:00 +0200")],
)
@pytest.mark.parametrize("missed", ["once", "all"])
@schedule
async def test_a_nightly_job_runs_once_when_daylight_saving_time_begins_or_ends(
    cluster: SimulatedCluster, day: str, expected: str, missed: Missed
) -> None:
    client, times = cluster.client(), list[str]()
    cron = AsyncCron("s", "30 2 * * *", cluster=client, time_zone="Europe/Berlin", missed=missed)
    for minutes in range(10, 240, 15):
        set_clocks(cluster, client, f"{day} {minutes // 60:02}:{minutes % 60:02}Z")
        times += await fired(0.2, cron)

    assert [expected] == times


@schedule
async def test_a_failed_run_is_recorded_and_the_schedule_goes_on(cluster: SimulatedCluster) -> None:
    async def fail(_: Firing) -> None:
        raise OSError("no disk")

    async with AsyncCron("s", "* * * * * *", cluster=cluster.client()) as cron:
        await asyncio.wait([task := asyncio.create_task(cron.run(fail))], timeout=3)
        task.cancel()

        assert ["OSError: no disk"] * 2 == [run.result for run in await cron.history()][:2]


@pytest.mark.parametrize(
    "arguments",
    [
        {"name": ""},
        {"expression": "0 3 * *"},
        {"expression": "61 * * * *"},
        {"expression": "0 0 31 2 *"},
        {"time_zone": "Mars/Olympus"},
        {"time_zone": "../etc"},
        {"missed": "never"},
    ],
    ids=str,
)
def test_a_wrong_schedule_is_refused_without_a_cluster(arguments: dict[str, Any]) -> None:
    with pytest.raises(BadInput):
        AsyncCron(**{"name": "s", "expression": "0 3 * * *"} | arguments)


@schedule
async def test_a_time_that_passes_in_an_outage_of_the_cluster_is_skipped(
    cluster: SimulatedCluster,
) -> None:
    client = cluster.client()
    set_clocks(cluster, client, "2027-01-01 02:59:55Z")
    times = asyncio.create_task(fired(100, AsyncCron("s", "0 3 * * *", cluster=client)))
    await asyncio.sleep(2)
    cluster.kill(*cluster.nodes)
    await asyncio.sleep(80)
    for node in cluster.nodes:
        await cluster.restart(node)

    assert [] == await times


def test_a_nickname_stands_for_its_expression() -> None:
    first, second = AsyncCron("s", "@daily").next_runs(2)

    assert (0, 0, 1) == (first.hour, first.minute, (second - first).days)
