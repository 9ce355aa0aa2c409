"""`AsyncCron` in virtual time: missed runs, deployments, wrong clocks, daylight saving time."""

import asyncio
from datetime import UTC, datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from liferaft import acall
from liferaft.errors import BadInput
from liferaft.recipes import AsyncCron, Firing
from liferaft.recipes.helpers.cron import Missed
from liferaft.recipes.schedule import Schedule
from liferaft.testing.sim.client import SimulatedClient
from liferaft.testing.sim.environment.loop import WALL_START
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


@pytest.mark.slow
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
    # If the worker with the slow clock is first, the schedule begins with a time that has passed.
    results = [run.result for run in await crons[0].history()]
    assert len(times) == len(set(times)) == results.count("ok") >= len(results) - 1


@pytest.mark.slow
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
    history = [each.result[:7] for each in await cron.history()]
    assert ["skipped"] * (3 - len(days)) + ["ok"] * len(days) == history


@pytest.mark.slow
@pytest.mark.parametrize(
    ("day", "expected"),
    [("2027-03-28", "28 03:00:00 +0200"), ("2027-10-31", "31 02:30:00 +0200")],
)
@pytest.mark.parametrize(
    ("expression", "missed"),
    [("30 2 * * *", "once"), ("30 2 * * *", "all"), ("0 30 2 * * *", "all")],
)
@schedule
async def test_a_nightly_job_runs_once_when_daylight_saving_time_begins_or_ends(
    cluster: SimulatedCluster, day: str, expected: str, expression: str, missed: Missed
) -> None:
    client, times = cluster.client(), list[str]()
    cron = AsyncCron("s", expression, cluster=client, time_zone="Europe/Berlin", missed=missed)
    for minutes in range(10, 240, 15):
        set_clocks(cluster, client, f"{day} {minutes // 60:02}:{minutes % 60:02}Z")
        times += await fired(0.2, cron)

    assert [expected] == times


@pytest.mark.parametrize(
    ("expression", "now", "expected"),
    [
        ("10,40 30 2 * * *", "2027-03-28 01:00:20Z", ["28 03:00:40 +0200", "29 02:30:10 +0200"]),
        ("10,40 30 2 * * *", "2027-10-31 00:30:20Z", ["31 02:30:40 +0200", "01 02:30:10 +0100"]),
        ("10 30 * * * *", "2027-10-31 00:30:05Z", ["31 02:30:10 +0200", "31 02:30:10 +0100"]),
    ],
)
@schedule
async def test_seconds_are_added_to_the_minutes_of_five_fields(
    cluster: SimulatedCluster, expression: str, now: str, expected: list[str]
) -> None:
    set_clocks(cluster, client := cluster.client(), now)
    cron = AsyncCron("s", expression, cluster=client, time_zone="Europe/Berlin")

    assert expected == [f"{each:%d %H:%M:%S %z}" for each in cron.next_runs(2)]


def test_six_fields_keep_the_key_that_the_first_release_has_stored() -> None:
    cron = AsyncCron("s", "0 30 2 * * *", time_zone="Europe/Berlin")

    assert "851686f505f912fb" == cron._definition.key


@pytest.mark.slow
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
        {"time_zone": ZoneInfo("Europe/Berlin")},
        {"time_zone": None},
        {"expression": timedelta(minutes=5)},
        {"expression": "1 0 0 3 * * *"},
        {"missed": "never"},
    ],
    ids=str,
)
def test_a_wrong_schedule_is_refused_without_a_cluster(arguments: dict[str, Any]) -> None:
    with pytest.raises(BadInput):
        AsyncCron(**{"name": "s", "expression": "0 3 * * *"} | arguments)


@pytest.mark.slow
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


async def hang(_: Firing) -> None:
    await asyncio.Event().wait()


@pytest.mark.parametrize(
    ("expression", "zone", "runs"),
    [
        ("0 4 * * *", "UTC", 0),
        ("@daily", "America/New_York", 0),
        (" 0 0 0 * *  0-7", "Etc/UTC", 1),
        ("0  0 * * *", "Etc/UTC", 1),
    ],
)
@schedule
async def test_a_new_definition_has_no_missed_times_but_another_spelling_has(
    cluster: SimulatedCluster, expression: str, zone: str, runs: int
) -> None:
    client = cluster.client()
    set_clocks(cluster, client, "2027-01-01 12:00Z")
    await fired(0.5, AsyncCron("s", "@daily", cluster=client))
    set_clocks(cluster, client, "2027-01-02 12:00Z")
    cron = AsyncCron("s", expression, cluster=client, time_zone=zone, missed="once")

    assert runs == len(await fired(0.5, cron))
    result = "ok" if runs else "skipped: the definition was changed"
    assert [result] == [each.result for each in await cron.history()]


@pytest.mark.slow
@schedule
async def test_an_old_worker_waits_while_a_new_one_lives_and_then_takes_over(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    client = cluster.client()
    set_clocks(cluster, client, "2027-01-01 12:00:01Z")
    old = AsyncCron("s", "*/5 * * * * *", cluster=client)
    first = asyncio.create_task(fired(8, old))
    await asyncio.sleep(6)
    # The new worker has no run, so only its answers show that it lives.
    new = asyncio.create_task(fired(16, AsyncCron("s", "@daily", cluster=client)))
    assert ["01 12:00:05 +0000"] == await first
    assert 1 == caplog.text.count("is outdated")
    restarted = asyncio.create_task(fired(30, old))
    await new

    assert (await restarted)[0] in ("01 12:00:30 +0000", "01 12:00:35 +0000")
    assert (2, 1) == (caplog.text.count("is outdated"), caplog.text.count("(UTC) again"))


@schedule
async def test_a_reader_leaves_the_definition_alone(cluster: SimulatedCluster) -> None:
    client = cluster.client()
    await fired(0.5, AsyncCron("s", "@daily", cluster=client))
    await AsyncCron("s", "@hourly", cluster=client).history()
    (status,) = await acall((await client.aconnect(Schedule, "Schedule")).schedules)

    assert "@daily" == status.definition.expression
    assert "00:00" == f"{datetime.fromtimestamp(status.next_wall, UTC):%H:%M}"


@pytest.mark.slow
@pytest.mark.parametrize(("missed", "skips"), [("skip", 3), ("once", 2), ("all", 0)])
@schedule
async def test_a_hung_run_is_logged_with_the_times_that_its_policy_skips(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture, missed: Missed, skips: int
) -> None:
    client = cluster.client()
    set_clocks(cluster, client, "2027-01-01 02:59:59Z")
    cron = AsyncCron("s", "0 3 * * *", cluster=client, missed=missed)
    hung = asyncio.create_task(cron.run(hang))
    await asyncio.sleep(2)
    set_clocks(cluster, client, "2027-01-04 12:00Z")
    await asyncio.sleep(4)

    reason = "the run for 2027-01-01 03:00:00+00:00 had not ended"
    assert ["", *[f"skipped: {reason}"] * skips] == [each.result for each in await cron.history()]
    assert skips == caplog.text.count(f"was skipped: {reason}")
    assert (missed != "skip") == (f"is overdue: {reason}" in caplog.text)
    # The busy worker has taken nothing from one that comes later.
    assert 3 == len(await fired(0.5, AsyncCron("s", "0 3 * * *", cluster=client, missed="all")))
    assert ["", "ok", "ok", "ok"] == [each.result for each in await cron.history()]
    hung.cancel()


@pytest.mark.slow
@schedule
async def test_a_busy_worker_reports_nothing_while_another_is_free(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    cron = AsyncCron("s", "* * * * * *", cluster=cluster.client())
    hung = asyncio.create_task(cron.run(hang))
    await asyncio.sleep(1.2)
    await fired(6, cron)
    history = await cron.history()
    hung.cancel()

    assert {"", "ok"} == {each.result for each in history}
    assert "skipped" not in caplog.text
    assert "overdue" not in caplog.text


@schedule
async def test_a_year_of_skipped_seconds_is_one_range_and_a_few_times(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    client = cluster.client()
    cron = AsyncCron("s", "* * * * * *", cluster=client)
    set_clocks(cluster, client, "2027-01-01 00:00:00.1Z")
    await fired(1.3, cron)
    set_clocks(cluster, client, "2028-01-01 00:00:30.1Z")
    await fired(0.5, cron)
    first, gap, *single, last = await cron.history()

    times = (gap.time_wall, gap.until_wall, single[0].time_wall, single[-1].time_wall)
    shown = [f"{datetime.fromtimestamp(each, UTC):%y %S}" for each in times]
    assert ["27 02", "28 20", "28 21", "28 29"] == shown
    assert ("ok", "ok", 10) == (first.result, last.result, caplog.text.count("was skipped"))


@pytest.mark.slow
@schedule
async def test_a_running_worker_adds_its_removed_schedule_again(cluster: SimulatedCluster) -> None:
    cron = AsyncCron("s", "* * * * * *", cluster=cluster.client())
    worker = asyncio.create_task(fired(4, cron))
    await asyncio.sleep(1.5)
    await cron.remove()
    times = await worker

    assert len(times) == len(set(times))
    assert await cron.history()
