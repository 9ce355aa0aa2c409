"""SIGTERM for a process that has a worker, and takes part in an election."""

import subprocess
import sys
from contextlib import contextmanager

import pytest

import liferaft
from liferaft import RECIPES
from liferaft.recipes import Jobs, Session
from tests.cli.recipes import line_of
from tests.docs.pages import wait_until
from tests.support.running import running

pytestmark = [pytest.mark.slow, pytest.mark.processes]

DEADLINE = 60

PROGRAM = """
import asyncio, select, sys, threading
from liferaft.recipes import AsyncJobs, AsyncSession, Jobs, NotGranted, Session

address, name, form = sys.argv[1:]

def say(text):
    sys.stdout.write(text + "\\n")
    sys.stdout.flush()

def job(task):
    say("begun")
    while not select.select([sys.stdin], [], [], 0.05)[0]:
        pass
    say("finished")

async def ajob(task):
    await asyncio.to_thread(job, task)

def rule(grant):
    say("leads")
    grant.wait_lost()

async def arule(grant):
    say("leads")
    await asyncio.Event().wait()

async def beside():
    async with AsyncSession(address) as session, AsyncJobs(name, cluster=address) as jobs:
        async with asyncio.TaskGroup() as group:
            group.create_task(jobs.work(ajob))
            group.create_task(session.lead(name, arule))

async def afterwards():
    async with AsyncSession(address) as session, AsyncJobs(name, cluster=address) as jobs:
        await jobs.work(ajob)
        await asyncio.wait([asyncio.create_task(session.lead(name, arule))])

async def in_job():
    async def handle(task):
        say("begun")
        await session.lead(name, ajob)

    async with AsyncSession(address) as session, AsyncJobs(name, cluster=address) as jobs:
        await jobs.work(handle)

def stand():
    with Session(address) as session:
        while True:
            try:
                session.lead(name, rule)
            except NotGranted:
                pass

def work_and_clean_up(grant):
    Jobs(name, cluster=address).work(job)
    return "interrupted" if grant.wait_lost(2) else "cleaned up"

if form == "blocking":
    threading.Thread(target=stand).start()
    Jobs(name, cluster=address).work(job)
elif form == "in_leader":
    say(Session(address).lead(name, work_and_clean_up))
else:
    asyncio.run(globals()[form]())
"""


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with liferaft.Node(RECIPES, data=tmp_path_factory.mktemp("node")) as node:
        yield node.address


class Scene:
    """A queue with one job, and an election of the same name."""

    def __init__(self, session, jobs, address, name):
        self.session = session
        self.jobs = jobs
        self.address = address
        self.name = name

    @contextmanager
    def program(self, form):
        self.jobs.put("job")
        command = sys.executable, "-c", PROGRAM, self.address, self.name, form
        with running(*command, stdin=subprocess.PIPE) as process:
            yield process

    def waiters(self):
        return sum(len(each.waiters) for each in self.session.claims() if each.name == self.name)

    def finish(self, process):
        """Let the job end, and return the remaining words of the program."""
        output, _ = process.communicate("\n", timeout=DEADLINE)
        assert 0 == process.returncode
        assert [] == [job for state in ("ready", "running") for job in self.jobs.jobs(state)]
        return output.splitlines()


@pytest.fixture
def scene(address, request):
    name = request.node.name
    with Session(address) as session, Jobs(name, cluster=address) as jobs:
        yield Scene(session, jobs, address, name)


@pytest.mark.parametrize("form", ["beside", "blocking"])
def test_a_candidate_leaves_at_once_and_its_process_ends_after_the_job(scene, form):
    lock = scene.session.lock(scene.name)
    lock.acquire()
    with scene.program(form) as process:
        assert "begun" == line_of(process)
        assert wait_until(lambda: scene.waiters() == 1)
        process.terminate()
        assert wait_until(lambda: scene.waiters() == 0)
        lock.release()

        assert ["finished"] == scene.finish(process)


@pytest.mark.parametrize("form", ["beside", "blocking"])
def test_a_leader_resigns_after_the_job(scene, form):
    with scene.program(form) as process:
        assert {"begun", "leads"} == {line_of(process), line_of(process)}
        process.terminate()

        assert ["finished"] == scene.finish(process)
    assert scene.session.leader(scene.name) is None


def test_a_leader_that_has_run_the_worker_can_clean_up(scene):
    with scene.program("in_leader") as process:
        assert "begun" == line_of(process)
        process.terminate()

        assert ["finished", "cleaned up"] == scene.finish(process)


def test_a_process_does_not_stand_for_election_after_its_worker_has_ended(scene):
    with scene.program("afterwards") as process:
        assert "begun" == line_of(process)
        process.terminate()

        assert ["finished"] == scene.finish(process)


def test_a_running_job_can_still_win_an_election(scene):
    lock = scene.session.lock(scene.name)
    lock.acquire()
    with scene.program("in_job") as process:
        assert "begun" == line_of(process)
        assert wait_until(lambda: scene.waiters() == 1)
        process.terminate()
        lock.release()

        assert ["begun", "finished"] == scene.finish(process)
