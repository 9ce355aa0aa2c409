"""Blocking workers on a real node: outcomes, time limits, signals and forks."""

import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import liferaft
from liferaft import RECIPES
from liferaft.recipes import Cron, Firing, Jobs, Task, TimeLimitExceeded
from liferaft.recipes.helpers.worker import Pool
from tests.cli.recipes import is_alive, line_of
from tests.docs.pages import wait_until
from tests.support.running import running

pytestmark = [pytest.mark.slow, pytest.mark.processes]

DEADLINE = 60


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with liferaft.Node(RECIPES, data=":memory:") as node:
        yield node.address


@pytest.fixture
def jobs(address: str, request: pytest.FixtureRequest) -> Iterator[Jobs]:
    with Jobs(request.node.name, cluster=address) as helper:
        yield helper


def left_in(jobs: Jobs) -> dict[str, tuple[str, int]]:
    """Return the state and the attempts of each job, by its value."""
    found = (job for state in ("ready", "delayed", "running", "dead") for job in jobs.jobs(state))
    return {job.body.strip('"'): (job.state, job.attempt) for job in found}


@pytest.mark.parametrize("concurrency", [1, 2])
def test_sys_exit_is_a_failure_with_a_traceback(jobs: Jobs, concurrency: int) -> None:
    def handle(task: Task) -> None:
        if task.attempt == 2:
            jobs.stop()
        sys.exit(7)

    jobs.put("job", attempts=2, backoff=0)
    jobs.work(handle, concurrency=concurrency)
    (dead,) = jobs.jobs("dead")

    assert dead.traceback.splitlines()[1].endswith("in handle")
    assert "sys.exit(7)" in dead.traceback


def test_a_task_knows_its_last_attempt_also_after_a_retry(jobs: Jobs) -> None:
    seen = []
    jobs.put("job", attempts=2, backoff=0)
    for _ in range(4):
        jobs.retry_dead()
        with pytest.raises(OSError, match="down"), jobs.take() as task:  # noqa: PT012
            seen.append(task.is_last_attempt)
            raise OSError("down")

    assert [False, True, False, True] == seen


def test_sys_exit_leaves_a_block_and_is_a_failure(jobs: Jobs) -> None:
    jobs.put("job", attempts=1)
    with pytest.raises(SystemExit, match="7"), jobs.take():
        sys.exit(7)

    assert {"job": ("dead", 1)} == left_in(jobs)


def leave_once(*_: object) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    sys.exit(3)


def leave(number: int, frame: object) -> None:
    del number, frame
    sys.exit(3)


@pytest.mark.parametrize("own", [leave, leave_once])
def test_the_programs_own_handler_of_sigterm_stays_and_its_exit_is_no_failure(
    jobs: Jobs, own: Callable[[int, object], None]
) -> None:
    jobs.put("job", attempts=1)
    previous = signal.signal(signal.SIGTERM, own)
    try:
        with pytest.raises(SystemExit, match="3"):
            jobs.work(lambda _: signal.raise_signal(signal.SIGTERM))
    finally:
        signal.signal(signal.SIGTERM, previous)

    assert {"job": ("ready", 0)} == left_in(jobs)


def test_a_decorator_of_a_signal_handler_does_not_excuse_a_job(jobs: Jobs) -> None:
    def logged(function: Callable[..., None]) -> Callable[..., None]:
        return lambda *arguments: function(*arguments)  # noqa: PLW0108 - the wrapper is the point

    jobs.put("job", attempts=1)
    previous = signal.signal(signal.SIGTERM, logged(leave))
    try:
        jobs.work(logged(lambda _: sys.exit(jobs.stop())))  # type: ignore[func-returns-value]
    finally:
        signal.signal(signal.SIGTERM, previous)

    assert {"job": ("dead", 1)} == left_in(jobs)


def test_an_exit_for_the_jobs_own_timer_is_a_failure(jobs: Jobs) -> None:
    def handle(_: Task) -> None:
        jobs.stop()
        signal.raise_signal(signal.SIGVTALRM)

    jobs.put("job", attempts=1)
    previous = signal.signal(signal.SIGVTALRM, lambda *_: sys.exit(3))
    try:
        jobs.work(handle)
    finally:
        signal.signal(signal.SIGVTALRM, previous)

    assert {"job": ("dead", 1)} == left_in(jobs)


def test_after_ctrl_c_each_handler_decides_the_outcome_of_its_job(jobs: Jobs) -> None:
    def handle(task: Task) -> None:
        if together.wait() == 0:
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
        if task.value == "finishes":
            # This waits for the interruption without asking for it.
            assert task._lost.wait(DEADLINE)
            return
        assert task.wait_lost(DEADLINE)
        if task.value == "checks":
            task.check()
        if task.value == "fails":
            raise OSError

    together = threading.Barrier(4, timeout=DEADLINE)
    for value in ("finishes", "returns early", "checks", "fails"):
        jobs.put(value, attempts=1)
    with pytest.raises(KeyboardInterrupt):
        jobs.work(handle, concurrency=4)

    assert {"returns early": ("ready", 0), "checks": ("ready", 0), "fails": ("dead", 1)} == left_in(
        jobs
    )


def test_a_handler_that_ends_at_its_time_limit_keeps_its_worker(jobs: Jobs) -> None:
    def handle(task: Task) -> None:
        task.wait_lost(DEADLINE) if task.value == "slow" else jobs.stop()

    jobs.put("slow", attempts=1)
    jobs.put("next")
    jobs.work(handle, time_limit=0.5)

    assert {"slow": ("dead", 1)} == left_in(jobs)


def test_sigterm_ends_a_schedule_after_its_run_and_the_default_handler_returns(
    address: str,
) -> None:
    def fire(_: Firing) -> None:
        signal.raise_signal(signal.SIGTERM)

    previous = signal.signal(signal.SIGTERM, signal.SIG_DFL)
    try:
        with Cron("stopped", "* * * * * *", cluster=address) as cron:
            cron.run(fire)

            assert ["ok"] == [run.result for run in cron.history() if run.token]
        assert signal.SIG_DFL == signal.getsignal(signal.SIGTERM)
    finally:
        signal.signal(signal.SIGTERM, previous)


WORKER = """
import logging, multiprocessing, os, select, subprocess, sys, time
from liferaft.recipes import Jobs

def handle(task):
    if task.value == "hangs":
        child = subprocess.Popen(["sleep", "600"])
        print(child.pid, flush=True)
        time.sleep(600)
    elif task.value == "waits":
        print("waiting", flush=True)
        # Python handles a signal that comes just before a wait only after it, so wait in steps.
        while not select.select([sys.stdin], [], [], 0.05)[0]:
            pass
    elif task.value == "forks":
        with multiprocessing.get_context("fork").Pool(1) as pool:
            pool.apply_async(time.sleep, [600])
        if not os.fork():
            print("lost in the child:", task.is_lost, task.wait_lost(), flush=True)
            sys.exit(5)
        print("child:", os.waitstatus_to_exitcode(os.wait()[1]), task.is_lost, flush=True)

logging.basicConfig(stream=sys.stdout, format="%(message)s")
address, queue, concurrency, limit = sys.argv[1:]
Jobs(queue, cluster=address).work(handle, concurrency=int(concurrency), time_limit=float(limit))
print("returned")
"""


@pytest.fixture
def command(address: str, request: pytest.FixtureRequest) -> list[str]:
    """The command of a worker for the queue of `jobs`."""
    return [sys.executable, "-W", "ignore", "-c", WORKER, address, request.node.name]


@contextmanager
def worker_of(
    command: list[str], concurrency: int, time_limit: float = 600
) -> Iterator[subprocess.Popen[str]]:
    with running(*command, str(concurrency), str(time_limit), stdin=subprocess.PIPE) as process:
        yield process


def test_the_first_sigterm_finishes_the_running_job_and_children_are_not_workers(
    jobs: Jobs, command: list[str]
) -> None:
    for value in ("forks", "waits", "later"):
        jobs.put(value)
    with worker_of(command, 1) as worker:
        lines = [line_of(worker) for _ in range(3)]
        worker.terminate()
        assert "finishing the running work" in line_of(worker)

        assert ["lost in the child: True True", "child: 5 False", "waiting"] == lines
        assert ("returned\n", 0) == (worker.communicate("\n", DEADLINE)[0], worker.returncode)
    assert {"later": ("ready", 0)} == left_in(jobs)


@pytest.mark.parametrize("concurrency", [1, 2])
def test_the_second_sigterm_gives_the_job_back_and_exits(
    jobs: Jobs, command: list[str], concurrency: int
) -> None:
    jobs.put("waits", attempts=1)
    with worker_of(command, concurrency) as worker:
        assert "waiting" == line_of(worker)
        worker.terminate()
        assert "finishing the running work" in line_of(worker)
        worker.terminate()

        assert 143 == worker.wait(DEADLINE)
    assert 0 == left_in(jobs)["waits"][1]


def test_a_stuck_thread_keeps_its_job_until_the_worker_has_finished_and_exited(
    jobs: Jobs, command: list[str]
) -> None:
    job_id = jobs.put("hangs", backoff=0)
    with worker_of(command, 1, time_limit=0.5) as worker:
        child = int(line_of(worker))

        assert "has reached its time limit of 0.5 s, and its thread continues" in line_of(worker)
        assert 1 == worker.wait(DEADLINE)
    job = jobs.job(job_id)

    assert job is not None
    assert (1, True) == (job.attempt, job.error.startswith("TimeLimitExceeded"))
    # The job has no back-off, so only the pause for the exit can delay it.
    assert job.state == "delayed" or job.ready_wall > job.added_wall + 5
    assert wait_until(lambda: not is_alive(child))


def test_a_stuck_thread_that_returns_ends_its_worker_with_an_exception(
    jobs: Jobs, address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    stopped: set[Pool] = set()
    stop = Pool.stop

    def note_stop(pool: Pool) -> None:
        stop(pool)
        stopped.add(pool)

    def handle(task: Task) -> None:
        if task.value == "other":
            assert has_returned.wait(DEADLINE)
        else:
            assert wait_until(lambda: len(stopped) == 2)

    monkeypatch.setattr(Pool, "stop", note_stop)
    # Another pool that is still busy keeps this process from exiting.
    has_returned = threading.Event()
    with Jobs("other", cluster=address) as other, ThreadPoolExecutor(1) as pool:
        other.put("other")
        working = pool.submit(other.work, handle)
        assert wait_until(lambda: other.counts().running == 1)
        jobs.put("late", attempts=1)
        with pytest.raises(TimeLimitExceeded):
            jobs.work(handle, time_limit=0.1)
        has_returned.set()

        assert isinstance(working.exception(DEADLINE), TimeLimitExceeded)
    assert {"late": ("dead", 1)} == left_in(jobs)


TWO_QUEUES = """
import logging, sys, threading, time
from liferaft.recipes import Jobs

def wait(task):
    has_begun.set()
    input()

def hang():
    has_begun.wait()
    Jobs("hangs", cluster=sys.argv[1]).work(lambda _: time.sleep(600), time_limit=0.1)

logging.basicConfig(stream=sys.stdout, format="%(message)s")
has_begun, waiting = threading.Event(), Jobs("waits", cluster=sys.argv[1])
threading.Thread(target=hang, daemon=True).start()
waiting.work(wait)
"""


def test_the_exit_for_a_stuck_thread_waits_for_the_jobs_of_other_queues(address: str) -> None:
    with Jobs("waits", cluster=address) as waits, Jobs("hangs", cluster=address) as hangs:
        for jobs in (waits, hangs):
            jobs.put("job")
        with running(sys.executable, "-c", TWO_QUEUES, address, stdin=subprocess.PIPE) as worker:
            assert "its thread continues" in line_of(worker)
            with pytest.raises(subprocess.TimeoutExpired):
                worker.wait(0.5)
            assert {"job": ("running", 1)} == left_in(hangs)
            worker.communicate("\n", DEADLINE)

        assert (1, {}) == (worker.returncode, left_in(waits))
        assert "running" != left_in(hangs)["job"][0]
