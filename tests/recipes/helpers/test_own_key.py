"""A handler that puts its own job's key gets an error, because its return would end the job."""

import asyncio
import contextvars
from collections.abc import Iterator

import pytest

import liferaft
from liferaft import RECIPES
from liferaft.errors import UsageError
from liferaft.recipes import AsyncJobs, Jobs
from liferaft.testing import LocalActors
from tests.recipes.harness import simulated

job_queue = simulated("JobQueue")
ADVICE = "put it with `delay` and without `key`"


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with liferaft.Node(RECIPES, data=":memory:") as node:
        yield node.address


@pytest.mark.slow
@job_queue
async def test_an_async_handler_is_refused_through_any_helper(cluster) -> None:
    refused = []

    async def handle(_task) -> None:
        await jobs.stop()
        for helper in (jobs, other):
            with pytest.raises(UsageError, match=ADVICE):
                await helper.put("order", key="k", delay=1)
            refused.append(helper)

    async with (
        AsyncJobs("q", cluster=cluster.client()) as jobs,
        AsyncJobs("q", cluster=cluster.client()) as other,
    ):
        await jobs.put("order", key="k")
        await jobs.work(handle)

    assert [jobs, other] == refused


@job_queue
async def test_the_advised_way_postpones_the_job(cluster) -> None:
    async with AsyncJobs("q", cluster=cluster.client()) as jobs:
        await jobs.put("order", key="k", unique="u")
        async with jobs.take():
            await jobs.put("order", delay=5, unique="u")

        assert 1 == (await jobs.counts()).delayed


@job_queue
async def test_a_handler_may_repeat_the_key_of_another_job(cluster) -> None:
    async with AsyncJobs("q", cluster=cluster.client()) as jobs:
        await jobs.put("first", key="a")
        second = await jobs.put("second", key="b")
        async with jobs.take():
            assert second == await jobs.put("second", key="b")


@job_queue
async def test_a_producer_beside_the_handler_gets_the_id(cluster) -> None:
    async with AsyncJobs("q", cluster=cluster.client()) as jobs:
        job_id = await jobs.put("order", key="k")
        outside = contextvars.copy_context()
        async with jobs.take():
            producer = asyncio.create_task(jobs.put("order", key="k"), context=outside)

            assert job_id == await producer


@job_queue
async def test_a_task_that_outlives_the_handler_is_a_producer(cluster) -> None:
    async with AsyncJobs("q", cluster=cluster.client()) as jobs:
        job_id = await jobs.put("order", key="k")
        async with jobs.take():
            inside = contextvars.copy_context()

        assert job_id == await asyncio.create_task(jobs.put("order", key="k"), context=inside)


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize("concurrency", [1, 2])
def test_a_blocking_handler_is_refused_through_any_helper(address, concurrency) -> None:
    refused = []

    def handle(_task) -> None:
        jobs.stop()
        for helper in (jobs, other):
            with pytest.raises(UsageError, match=ADVICE):
                helper.put("order", key="k", delay=1)
            refused.append(helper)

    name = f"threads-{concurrency}"
    with Jobs(name, cluster=address) as jobs, Jobs(name, cluster=address) as other:
        job_id = jobs.put("order", key="k", attempts=1)
        jobs.work(handle, concurrency=concurrency)

        assert [jobs, other] == refused
        assert job_id == other.put("order", key="k")


@pytest.mark.slow
@pytest.mark.processes
def test_a_job_of_another_cluster_may_have_the_same_id_and_key() -> None:
    with (
        liferaft.Node(RECIPES, data=":memory:") as first,
        liferaft.Node(RECIPES, data=":memory:") as second,
        Jobs("q", cluster=first.address) as jobs,
        Jobs("q", cluster=second.address) as mirror,
    ):
        jobs.put("order", key="k")
        mirror.put("order", key="k")
        with jobs.take() as task:
            assert task.id == mirror.put("order", key="k")


@pytest.mark.slow
def test_a_test_with_local_actors_shows_the_mistake() -> None:
    with LocalActors(allow_failures=True) as world, Jobs("q") as jobs:
        world.work(jobs, lambda task: jobs.put(task.value, key="k", delay=1))
        jobs.put("order", key="k")

        assert ADVICE in world.failures[0]
