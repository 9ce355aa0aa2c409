"""`liferaft queue`: put jobs into queues, work on them, and handle dead letters."""

from typing import Annotated

import msgspec
from cyclopts import App, Parameter

from liferaft.api import close
from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.dead_letters import All, LetterId, check_choice, report_count
from liferaft.cli.exits import ExitStatus
from liferaft.cli.guarded_command import Runner
from liferaft.cli.json_input import as_json
from liferaft.cli.output import Json, details, local_time, print_data, report, shortened, table
from liferaft.cli.values import Typed, Value, read_value
from liferaft.recipes.helpers.jobs import JOB_VARIABLE, AsyncJobs, Jobs, Task, refuse_own_job
from liferaft.recipes.job_json import CHECKED_MARK
from liferaft.recipes.queue import Counts, Job, JobQueue, State

QueueName = Annotated[str, Parameter(help="Name of the queue.")]

queue = App(name="queue", help="Put jobs into queues, run them, and retry failed jobs.")


@queue.command
def put(
    name: str,
    value: Value = None,
    /,
    *,
    priority: int = 0,
    delay: float = 0.0,
    key: str | None = None,
    unique: str | None = None,
    attempts: int = 5,
    backoff: float = 1.0,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
    typed: Typed = (),
) -> int:
    """Add a job, and print its id. If a key prevents that, print the id of the earlier job.

    Parameters
    ----------
    name
        Name of the queue.
    value
        The job as JSON. Other text becomes a string, unless it looks like mistyped JSON. By default
        the job is read from standard input.
    priority
        Jobs with a higher priority are taken first.
    delay
        Seconds before the job becomes ready.
    key
        Idempotency key: for 24 hours, a job with the same key is not added again.
    unique
        Until this job is taken or deleted, a job with the same unique key is not added.
    attempts
        Number of failures after which the job becomes a dead letter.
    backoff
        Seconds between the first failure and the next attempt. The pause doubles each time.
    """
    job = as_json(read_value(value, typed), "the job")
    stub = connection.client().connect(JobQueue, JobQueue.__name__)
    try:
        job_id, is_added = stub.put(
            name, CHECKED_MARK + job, priority, delay, key, attempts, backoff, unique
        )
    finally:
        close(stub)
    if not is_added:
        refuse_own_job(job_id)
    said = f"job {job_id}" if is_added else f"job {job_id} has the same key: nothing was added"
    report(json, {"id": job_id, "added": is_added}, said)
    return ExitStatus.OK


@queue.command
def take(
    name: str,
    /,
    *,
    wait: float | None = None,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
) -> int:
    """Print the next job and complete it. The exit status is 75 if there was none in time.

    The job is lost if your script fails afterwards. `liferaft queue work` repeats such jobs.

    Parameters
    ----------
    name
        Name of the queue.
    wait
        Seconds to wait for a job; with 0, do not wait. By default there is no limit.
    """
    # Print inside the block, so that the job is not completed if the output fails.
    with (
        Jobs(name, msgspec.Raw, cluster=connection.client()) as jobs,
        jobs.take(timeout=wait) as task,
    ):
        # `format` puts the JSON on one line, and keeps the digits of its numbers.
        value = msgspec.Raw(msgspec.json.format(task.body, indent=-1))
        report(json, {"id": task.id, "attempt": task.attempt, "value": value}, "")
        if not json:
            print_data(_text(task).encode())
    return ExitStatus.OK


@queue.command
def work(
    name: str,
    /,
    *command: str,
    visibility: float = 30.0,
    time_limit: float | None = None,
    connection: ConnectionOptions = UNSET,
) -> int:
    """Run a command for each job, until SIGTERM or Ctrl-C: `liferaft queue work mail -- ./send`.

    The command reads the job from standard input, and its id from LIFERAFT_JOB. Exit status 0
    completes the job, and any other is a failed attempt. The command is stopped if the job is lost,
    and its child processes are stopped when it ends. After SIGTERM the running job is finished; a
    second SIGTERM interrupts it.

    Parameters
    ----------
    name
        Name of the queue.
    command
        The command and its arguments, after --.
    visibility
        Seconds after which another worker gets the job if this machine fails.
    time_limit
        Seconds after which the command is killed, and the attempt has failed.
    """
    runner = Runner(command, connection, visibility)

    async def handle(task: Task[msgspec.Raw]) -> None:
        variables = {JOB_VARIABLE: str(task.id)}
        await runner.run_step(task.token, task, variables, f"{_text(task)}\n".encode())

    async def serve() -> None:
        async with AsyncJobs(
            name, msgspec.Raw, cluster=connection.client(), visibility=visibility
        ) as jobs:
            await jobs.work(handle, time_limit=time_limit)

    return runner.main_of_worker(serve)


@queue.command(name="list")
def list_jobs(
    name: str = "",
    /,
    *,
    state: State | None = None,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
) -> int:
    """List all queues with their numbers of jobs, or the jobs of one queue.

    Parameters
    ----------
    name
        Name of the queue whose jobs to list.
    state
        List only the jobs in this state.
    """
    if not name:
        queues = _queues(connection)
        head = ("QUEUE", "READY", "DELAYED", "RUNNING", "DEAD", "IDLE WORKERS")
        rows = [msgspec.structs.astuple(each) for each in queues]
        report(json, queues, table([head, *rows]) if rows else "no queue has jobs")
        return ExitStatus.OK
    states: tuple[State, ...] = (state,) if state else ("running", "ready", "delayed", "dead")
    with Jobs(name, cluster=connection.client()) as jobs:
        found = [job for each in states for job in jobs.jobs(each)]
    report(json, list(map(_fields, found)), _table(found))
    return ExitStatus.OK


@queue.command
def show(
    name: str, job: int, /, *, connection: ConnectionOptions = UNSET, json: Json = False
) -> int:
    """Print a job, and the traceback of a dead letter. The exit status is 1 if it does not exist.

    Parameters
    ----------
    name
        Name of the queue.
    job
        Id of the job.
    """
    with Jobs(name, cluster=connection.client()) as jobs:
        found = jobs.job(job)
    if found is None:
        report(json, None, f"job {job} is not in {name}")
        return ExitStatus.NEGATIVE
    report(json, _fields(found), _described(found))
    return ExitStatus.OK


@queue.command
def delete(
    name: str, job: int, /, *, connection: ConnectionOptions = UNSET, json: Json = False
) -> int:
    """Delete a job in any state. The exit status is 1 if it did not exist.

    Parameters
    ----------
    name
        Name of the queue.
    job
        Id of the job.
    """
    with Jobs(name, cluster=connection.client()) as jobs:
        is_done = jobs.delete(job)
    report(json, is_done, f"job {job} {'was deleted' if is_done else f'is not in {name}'}")
    return ExitStatus.OK if is_done else ExitStatus.NEGATIVE


@queue.command
def dead(
    name: QueueName,
    letter: LetterId = None,
    /,
    *,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
) -> int:
    """List the dead letters of a queue, or print one with its traceback.

    The exit status is 1 if no dead letter has the id.
    """
    with Jobs(name, cluster=connection.client()) as jobs:
        if letter is None:
            letters = list(jobs.dead_letters())
            text = _table(letters) if letters else f"{name} has no dead letters"
            report(json, list(map(_fields, letters)), text)
            return ExitStatus.OK
        found = jobs.job(letter)
    if found is None or found.state != "dead":
        report(json, None, f"{name} has no dead letter {letter}")
        return ExitStatus.NEGATIVE
    report(json, _fields(found), _described(found))
    return ExitStatus.OK


@queue.command
def retry(
    name: QueueName,
    letter: LetterId = None,
    /,
    *,
    is_all: All = False,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
) -> int:
    """Retry jobs that failed permanently (dead letters).

    The exit status is 1 if no dead letter has the id.
    """
    check_choice(letter, is_all=is_all)
    with Jobs(name, cluster=connection.client()) as jobs:
        count = jobs.retry_dead(letter)
    return report_count(count, "retried", is_all=is_all, json=json)


@queue.command
def drop(
    name: QueueName,
    letter: LetterId = None,
    /,
    *,
    is_all: All = False,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
) -> int:
    """Delete dead letters. The exit status is 1 if none has the id."""
    check_choice(letter, is_all=is_all)
    with Jobs(name, cluster=connection.client()) as jobs:
        count = jobs.drop_dead(letter)
    return report_count(count, "dropped", is_all=is_all, json=json)


def _fields(job: Job) -> dict[str, object]:
    """Return a job for `--json`, with JSON text in place of its encoded value."""
    fields = msgspec.structs.asdict(job)
    del fields["data"]
    return fields | {"body": job.body}


def _table(jobs: list[Job]) -> str:
    rows = [
        (j.id, j.state, j.priority, j.attempt, shortened(j.body, 60), shortened(j.error))
        for j in jobs
    ]
    return table([("ID", "STATE", "PRIORITY", "ATTEMPTS", "VALUE", "ERROR"), *rows])


def _text(task: Task[msgspec.Raw]) -> str:
    """Return a string job without its quotes, and any other job as JSON."""
    is_string = task.body.lstrip().startswith('"')
    return msgspec.json.decode(task.body, type=str) if is_string else task.body


def _described(job: Job) -> str:
    facts = {
        "id": job.id,
        "state": job.state,
        "priority": job.priority,
        "attempts": f"{job.attempt} of {job.attempts_max}",
        "added": local_time(job.added_wall),
        "unique": job.unique,
        "value": job.body,
        "error": job.error,
    }
    return details(facts, job.traceback)


def _queues(connection: ConnectionOptions) -> list[Counts]:
    stub = connection.client().connect(JobQueue)
    found: list[Counts] = []
    try:
        while page := stub.queues(found[-1].queue if found else ""):
            found += page
    finally:
        close(stub)
    return found
