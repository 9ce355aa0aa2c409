"""A busy worker completes a job and takes the next with one command."""

import asyncio
import functools

import pytest

from liferaft.errors import InterfaceMismatch, SessionExpired, Unreachable
from liferaft.levels import LEVEL, NEXT_JOB_LEVEL
from liferaft.recipes import AsyncJobs
from liferaft.recipes.helpers import jobs as helper
from liferaft.recipes.queue import JobQueue
from liferaft.testing.sim.environment.network import Conditions
from liferaft.testing.simulated import SimulatedCluster
from tests.recipes.harness import cut_off, simulated
from tests.support.stubs import stub_of

job_queue = simulated("JobQueue")


class Calls(list):
    """The names of the methods that the helpers call. `before` and `after` run around a call."""

    def __init__(self):
        self.before = {}
        self.after = {}

    async def acall(self, real, method, *arguments):
        name = method.__name__
        self.append(name)
        self.before.pop(name, lambda: None)()
        answer = await real(method, *arguments)
        self.after.pop(name, lambda: None)()
        return answer


@pytest.fixture
def calls(monkeypatch):
    calls = Calls()
    monkeypatch.setattr(helper, "acall", functools.partial(calls.acall, helper.acall))
    return calls


class Worker:
    """A queue of the numbers below `count`, and a worker whose handler runs for 0.1 s.

    The helper learns of the new command after job 0, so job 1 is the first that takes the next.
    """

    def __init__(self, cluster, count, *, concurrency=1, visibility=30, timeout=60):
        self.jobs = AsyncJobs("q", cluster=cluster.client(timeout=timeout), visibility=visibility)
        self.runs = []
        self.during = {}
        self._count = count
        self._concurrency = concurrency

    async def __aenter__(self):
        for value in range(self._count):
            await self.jobs.put(value, backoff=0)
        self.task = asyncio.create_task(self.jobs.work(self._handle, concurrency=self._concurrency))
        return self

    async def __aexit__(self, *_):
        self.task.cancel()
        await asyncio.wait([self.task])
        await self.jobs.close()

    async def _handle(self, task):
        self.runs.append((task.value, task.attempt))
        await asyncio.sleep(0.1)
        if action := self.during.pop(task.value, None):
            await action(task)

    async def attempts(self, state="ready"):
        return {int(job.body): job.attempt async for job in self.jobs.jobs(state)}


def first_attempts(*values):
    return [(value, 1) for value in values]


@job_queue
async def test_a_busy_worker_needs_one_command_for_a_job(cluster, calls):
    async with Worker(cluster, 4) as worker:
        calls.clear()
        await asyncio.sleep(1)

        assert first_attempts(0, 1, 2, 3) == worker.runs
        assert ["take", "offers_next_job", "complete", "take"] == calls[:4]
        assert [*3 * ["complete_and_take"], "take", "called"] == calls[4:]
        assert {} == worker.jobs._attempts


@pytest.mark.slow
@job_queue
async def test_a_block_of_take_takes_no_further_job(cluster):
    async with AsyncJobs("q", cluster=cluster.client()) as jobs:
        for value in range(4):
            await jobs.put(value)
        for _ in range(3):
            async with jobs.take():
                pass

        assert [0] == [job.token async for job in jobs.jobs()]


@job_queue
async def test_the_next_job_follows_priorities_and_delays(cluster):
    async def put_more(_):
        await worker.jobs.put("delayed", priority=9, delay=0.15)
        await worker.jobs.put("urgent", priority=1)

    async with Worker(cluster, 4) as worker:
        worker.during[1] = put_more
        await asyncio.sleep(1)

        assert first_attempts(0, 1, "urgent", 2, "delayed", 3) == worker.runs


@pytest.mark.slow
@job_queue
async def test_a_handler_may_delete_its_own_job(cluster, caplog):
    async with Worker(cluster, 3) as worker:
        worker.during[1] = lambda task: worker.jobs.delete(task.id)
        await asyncio.sleep(1)

        assert first_attempts(0, 1, 2) == worker.runs
        assert "not confirmed" not in caplog.text


@pytest.mark.slow
@job_queue
async def test_a_job_that_another_worker_has_taken_is_not_confirmed(cluster, caplog):
    async def lose(task):
        await stub.give_back(task.id, task.token)
        await stub.take("q", 100)

    stub = stub_of(cluster, JobQueue)
    async with Worker(cluster, 3) as worker:
        worker.during[1] = lose
        await asyncio.sleep(1)

        assert first_attempts(0, 1, 2) == worker.runs
        assert "job 2 is done, but the cluster has not confirmed that" in caplog.text
        assert {1: 1} == await worker.attempts("running")


@pytest.mark.slow
@job_queue
async def test_a_worker_with_a_ticket_gets_its_share_beside_a_busy_one(cluster):
    async def put_more(_):
        await asyncio.gather(*map(busy.jobs.put, range(2, 8)))

    async with Worker(cluster, 2) as busy:
        busy.during[1] = put_more
        await asyncio.sleep(0.15)
        async with Worker(cluster, 0) as idle:
            await asyncio.sleep(1)

        assert (5, 3) == (len(busy.runs), len(idle.runs))


@job_queue
async def test_a_worker_that_stops_takes_no_further_job(cluster):
    async with Worker(cluster, 3) as worker:
        worker.during[1] = lambda _: worker.jobs.stop()
        await worker.task

        assert [0] == [job.token async for job in worker.jobs.jobs()]


@pytest.mark.parametrize("moment", ["before", "after"])
@pytest.mark.parametrize("ending", ["stop", "cancel"])
@job_queue
async def test_a_job_that_arrives_after_the_end_is_given_back(cluster, calls, ending, moment):
    async with Worker(cluster, 3) as worker:
        await asyncio.sleep(0.05)
        end = worker.task.cancel if ending == "cancel" else worker.jobs._pools[0].stop
        getattr(calls, moment)["complete_and_take"] = end
        await asyncio.wait([worker.task])

        assert first_attempts(0, 1) == worker.runs
        assert {2: 0} == await worker.attempts()
        assert {} == await worker.attempts("running")


@pytest.mark.slow
@job_queue
async def test_a_job_that_arrives_after_an_outage_is_given_back(cluster, calls):
    async with Worker(cluster, 3, visibility=3) as worker:
        calls.before["complete_and_take"] = lambda: cut_off(cluster, "app-1")
        await asyncio.sleep(1)
        await worker.jobs.stop()
        await asyncio.wait([worker.task], timeout=10)
        assert worker.task.done()
        cluster.heal()
        await asyncio.sleep(5)

        assert {2: 0} == await worker.attempts()


@pytest.mark.slow
@job_queue
async def test_a_job_that_arrives_too_late_for_its_lease_uses_no_attempt(cluster, calls):
    def pause():
        for node in cluster.nodes:
            cluster.pause(node)
            asyncio.get_running_loop().call_later(0.47, cluster.resume, node)

    async with Worker(cluster, 3, visibility=0.5) as worker:
        calls.before["complete_and_take"] = pause
        await asyncio.sleep(2)

        assert first_attempts(0, 1, 2) == worker.runs
        assert 1 == calls.count("give_back")


@pytest.mark.slow
@job_queue
async def test_a_call_with_an_unknown_outcome_is_not_repeated(cluster, calls, caplog):
    def expire():
        raise SessionExpired("it may have run")

    async with Worker(cluster, 2) as worker:
        calls.before["complete_and_take"] = expire
        await asyncio.sleep(2)

        assert 1 == calls.count("complete_and_take")
        assert {} == await worker.attempts("running")
        assert "not confirmed" not in caplog.text


@pytest.mark.slow
@job_queue
async def test_a_reply_that_comes_after_the_clients_timeout_costs_no_attempt(cluster, calls):
    def drop_replies():
        hosts = [host for host in cluster.world.client_hosts if host.startswith("app-1:")]
        cluster.cut(*((node, host) for host in hosts for node in cluster.nodes))

    async with Worker(cluster, 3, timeout=1) as worker:
        calls.before["complete_and_take"] = drop_replies
        await asyncio.sleep(3)
        cluster.heal()
        await asyncio.sleep(5)

        assert first_attempts(0, 1, 2) == worker.runs


@job_queue
async def test_the_lease_of_the_next_job_counts_from_before_its_command(cluster, monkeypatch):
    ages = []
    holding = AsyncJobs._holding

    def watched(jobs, job, began, next_job):
        ages.append(jobs._client.process.monotonic() - began)
        return holding(jobs, job, began, next_job)

    monkeypatch.setattr(AsyncJobs, "_holding", watched)
    async with Worker(cluster, 3):
        await asyncio.sleep(0.5)

    assert ages[2] > 0


@job_queue
async def test_a_question_that_fails_in_an_outage_logs_no_error(cluster, calls, caplog):
    def fail():
        raise Unreachable("no node answers")

    calls.before["offers_next_job"] = fail
    async with Worker(cluster, 2) as worker:
        await asyncio.sleep(0.5)

    assert first_attempts(0, 1) == worker.runs
    assert "no node answers" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("concurrency", [1, 3])
@job_queue
async def test_lost_replies_and_a_crash_neither_lose_nor_repeat_a_job(cluster, concurrency):
    async with Worker(cluster, 40, concurrency=concurrency) as worker:
        cluster.world.network.conditions = Conditions(loss=0.1, duplicate=0.1, reorder=0.1)
        await asyncio.sleep(1)
        cluster.crash(await cluster.wait_leader())
        await asyncio.sleep(20)

        assert first_attempts(*range(40)) == sorted(worker.runs)
        assert {} == await worker.attempts("running")


@pytest.mark.slow
@job_queue
async def test_no_job_is_taken_while_a_suspect_waits_or_runs(cluster):
    async def count_running(_):
        running.append((await worker.jobs.counts()).running)

    running = []
    stub = stub_of(cluster, JobQueue)
    worker = Worker(cluster, 20, concurrency=3)
    await worker.jobs.put("suspect", priority=1, backoff=0)
    await stub.take("q", 0.45)
    worker.during["suspect"] = count_running
    async with worker:
        await asyncio.sleep(2)

        assert [1] == running
        assert {("suspect", 2), *first_attempts(*range(20))} == set(worker.runs)


@job_queue
async def test_a_leader_that_lacks_the_query_is_not_asked_for_each_job(cluster, calls, caplog):
    def refuse():
        raise InterfaceMismatch("the other side has no method offers_next_job")

    calls.before["offers_next_job"] = refuse
    async with Worker(cluster, 4) as worker:
        await asyncio.sleep(1)

        assert first_attempts(0, 1, 2, 3) == worker.runs
        assert (1, 4) == (calls.count("offers_next_job"), calls.count("complete"))
        assert "failed in the background" not in caplog.text


@job_queue
async def test_the_offer_of_a_replaced_cluster_does_not_count(cluster, calls):
    async def move(_):
        worker.jobs._known.note("a restored cluster")

    async with Worker(cluster, 2) as worker:
        worker.during[1] = move
        await asyncio.sleep(1)

        assert 2 == calls.count("complete")


@pytest.mark.slow
def test_a_running_worker_begins_to_take_next_jobs_after_the_last_upgrade(calls, monkeypatch):
    async def upgrade_under_a_worker():
        async with Worker(cluster, 100) as worker:
            await asyncio.sleep(1)
            cluster.world.programs.install("n3", LEVEL)
            cluster.kill("n3")
            assert "complete_and_take" not in calls
            await cluster.restart("n3")
            await asyncio.sleep(15)

            assert "complete_and_take" in calls
            assert first_attempts(*range(100)) == worker.runs

    monkeypatch.setattr(helper, "OFFER_SECONDS", 2)
    cluster = SimulatedCluster(JobQueue, checks_class=False)
    cluster.world.programs.begin_with({"n1": LEVEL, "n2": LEVEL, "n3": NEXT_JOB_LEVEL - 1})
    with cluster:
        cluster.run(upgrade_under_a_worker)
