"""`JobQueue`: named queues of jobs that are executed at least once. `Jobs` is its helper.

    put --> delayed --> ready --> running --> completed, and deleted
               ^                     |
               `---- back-off -------+--> dead, after its last attempt, until `retry` or `drop`

A worker takes a job for a *visibility timeout*, and extends it while it works. If the timeout
passes, the attempt has failed, and the job is a *suspect*: it may have killed its worker. Each
attempt has its own token.

An idle worker gets a *ticket*, and waits until `called` returns for it. A new job calls one ticket,
so it wakes one worker. The worker then takes the job with a command. A ticket holds no job, so a
worker that died while it waited costs no attempt. A busy worker needs no ticket: the command that
completes its job also takes the next.

All due times are in one table, and one timer handles them in slices. With a timer for each job, a
million jobs that are due together would stop the cluster for seconds.
"""

from collections.abc import Callable, Iterator
from itertools import chain, islice
from typing import Final, Literal, TypeVar, get_args

from msgspec import Struct
from msgspec.structs import replace

from liferaft.errors import BadInput, LimitReached, NotYet, QuotaExceeded
from liferaft.levels import NEXT_JOB_LEVEL
from liferaft.recipes import table
from liferaft.recipes.errors import JobLost, check_limit, check_name, check_range, check_seconds
from liferaft.recipes.job_json import JSON_MARK, json_text
from liferaft.recipes.quota import MIB, Quota, text_bytes
from liferaft.replicated.object_api import (
    Gauge,
    after,
    cancel_timer,
    changed,
    depends_on,
    generation,
    has_rules_of,
    has_strict_rules,
    monotonic,
    now,
    query,
    random,
    shown_traceback,
)
from liferaft.rpc.schema.decorators import raises, role
from liferaft.serialization.admission.costs import carries

State = Literal["dead", "delayed", "ready", "running"]

DATA_BYTES_MAX: Final = 256 * 1024
ERROR_CHARACTERS_MAX: Final = 1000
TRACEBACK_CHARACTERS_MAX: Final = 4000
QUOTA_BYTES: Final = 64 * MIB
"""The default for all queues together. See docs/guides/operations/disk-space.md for sizing."""
TICKETS_MAX: Final = 10_000
"""The idle workers of one queue."""
WAIT_MAX: Final = 60.0
VISIBILITY_MIN: Final = 0.1
BACKOFF_MAX: Final = 3600.0
KEY_SECONDS: Final = 24 * 3600.0
DEAD_SECONDS: Final = 7 * 24 * 3600.0
"""Only the rules of 0.1.0 delete a dead letter, after this time. Old logs must replay as before."""
JOBS_PER_PAGE: Final = 100
QUEUES_MAX: Final = 100
"""The queues that `status` lists, and whose attempts are counted."""
ACTIVE_SECONDS: Final = 60.0
"""`status` lists an empty queue for this long after an attempt: its workers may just keep up."""

_SLICE: Final = 100
"""The jobs and keys that one run of the timer, or one command for all dead letters, handles."""

_SAMPLE: Final = 1000
"""The dead letters that `dead_usage` visits. A stored sum would change the snapshots of 0.1.0."""

_CALL_SECONDS: Final = 0.25
"""If a job is still ready this long after a ticket was called, that worker may have died."""

_BETWEEN_JOBS_SECONDS: Final = 5.0
"""A worker between two jobs has neither a job nor a ticket. It counts this long after `take`."""

_JOB_BYTES: Final = 1000
_KEY_BYTES: Final = 450
"""The memory of a job and of a key besides their texts, measured after loading a snapshot."""

_SHORT_ERROR_CHARACTERS: Final = 100

_JITTER: Final = 0.25
"""A back-off is longer by up to this part, so that jobs that failed together return separately."""

_PRIORITY_MAX: Final = 2**31
_TOO_LONG: Final = "the visibility timeout passed: the worker died, or lost its connection"


class Job(Struct, frozen=True, gc=False):
    """A job. `data` is its encoded value, and `attempt` counts how often it was taken.

    `token` belongs to the last attempt. `due` is the log time at which the state ends, or 0.
    `ready_wall` is the time at which the job last became ready.
    `unique` is the unique key of a job that was never taken.
    `error` describes the last failure, and a dead letter also has its `traceback`. If the worker of
    the last failed attempt sent no report, the job `is_suspect`, and runs alone in its next worker.
    """

    id: int
    queue: str
    data: bytes
    priority: int
    attempts_max: int
    backoff: float
    added_wall: float
    unique: str = ""
    state: State = "ready"
    attempt: int = 0
    token: int = 0
    due: float = 0.0
    ready_wall: float = 0.0
    error: str = ""
    traceback: str = ""
    is_suspect: bool = False

    @property
    def key(self) -> int:
        """The key in the table of jobs."""
        return self.id

    @property
    def body(self) -> str:
        """The value as JSON text."""
        return json_text(self.data)


class Counts(Struct, frozen=True):
    """The number of jobs of a queue in each state, and of its idle workers."""

    queue: str
    ready: int
    delayed: int
    running: int
    dead: int
    idle_workers: int


class QueueStatus(Struct, frozen=True):
    """The stats of a queue for operators.

    A queue knows its `workers` only by the jobs that they run or wait for.
    `retrying` counts the jobs that have failed, and wait or run again. Only differences of
    `attempts` have a meaning: it begins again at 0 once `QUEUES_MAX` other queues were active.
    `stalled_seconds` is the time for which a job has been ready while no job was taken.
    """

    counts: Counts
    workers: int
    retrying: int
    size_bytes: int
    attempts: int
    stalled_seconds: float = 0.0


class _Totals(Struct, frozen=True, gc=False, array_like=True):
    """The sums over the jobs of the queue `key`."""

    key: str
    size_bytes: int = 0
    retrying: int = 0


class _Activity(Struct, frozen=True, gc=False, array_like=True):
    """How often workers have taken a job of a queue, and when they last did."""

    attempts: int = 0
    last_wall: float = 0.0

    @property
    def age(self) -> float:
        return abs(now() - self.last_wall)


class _Place(Struct, frozen=True, gc=False, array_like=True):
    """The place of a job in its queue. `rank` is the negative priority."""

    queue: str
    state: str
    rank: int
    id: int

    @property
    def key(self) -> tuple[str, str, int, int]:
        return self.queue, self.state, self.rank, self.id


class _Ready(Struct, frozen=True, gc=False, array_like=True):
    """A ready job. The first of a queue has waited longest, whatever its priority and delay."""

    queue: str
    since_wall: float
    id: int

    @property
    def key(self) -> tuple[str, float, int]:
        return self.queue, self.since_wall, self.id


class _Key(Struct, frozen=True, gc=False, array_like=True):
    queue: str
    name: str
    id: int

    @property
    def key(self) -> tuple[str, str]:
        return self.queue, self.name


class _Letter(Struct, frozen=True, gc=False, array_like=True):
    """A dead letter, in the order of the tokens. A job that dies again has a greater one."""

    queue: str
    token: int
    id: int

    @property
    def key(self) -> tuple[str, int]:
        return self.queue, self.token


class _Due(Struct, frozen=True, gc=False, array_like=True):
    """The end of the state of a job, or with `name` the end of its idempotency key."""

    at: float
    id: int
    name: str = ""
    queue: str = ""

    @property
    def key(self) -> tuple[float, int, str]:
        return self.at, self.id, self.name


_RowT = TypeVar("_RowT", _Place, _Letter)


class JobQueue:
    """Queues with priorities, delays, retries and dead letters. A queue needs no creation."""

    liferaft_version = 1

    def __init__(self) -> None:
        self._jobs: table.Table[Job] = []
        self._places: table.Table[_Place] = []
        self._ready: table.Table[_Ready] = []
        self._keys: table.Table[_Key] = []
        self._unique: table.Table[_Key] = []
        self._letters: table.Table[_Letter] = []
        self._due: table.Table[_Due] = []
        self._tickets: dict[str, dict[int, None]] = {}
        self._totals: table.Table[_Totals] = []
        self._activity: dict[str, _Activity] = {}  # The queue that was active last is the last.
        self._quota: Quota = Quota(QUOTA_BYTES)
        self._last_id: int = 0
        self._last_number: int = 0

    @raises(BadInput, QuotaExceeded)
    @carries(lambda _queue, data, *_: [] if data.startswith(JSON_MARK) else [data])
    def put(
        self,
        queue: str,
        data: bytes,
        priority: int = 0,
        delay: float = 0.0,
        key: str | None = None,
        attempts: int = 5,
        backoff: float = 1.0,
        unique: str | None = None,
    ) -> tuple[int, bool]:
        """Add a job. Return its id, and whether it was added.

        Jobs with a higher `priority` are taken first, and otherwise the oldest. The pause after the
        first failed attempt is `backoff` seconds, and doubles each time.

        Nothing is added, and the id is that of the earlier job, if the queue got the same `key`
        within `KEY_SECONDS`, or has a job with the same `unique` key that was never taken.
        """
        check_name("the queue's name", queue)
        check_range("the size of the job in bytes", len(data), 0, DATA_BYTES_MAX)
        check_range("priority", priority, -_PRIORITY_MAX, _PRIORITY_MAX)
        check_seconds("delay", delay)
        check_range("attempts", attempts, 1, 1000)
        check_range("backoff", backoff, 0, BACKOFF_MAX)
        if unique is not None:
            check_name("the unique key", unique)
        if key is not None:
            check_name("the key", key)
            if earlier := table.find(self._keys, (queue, key)):
                return earlier.id, False
        key_bytes = 0 if key is None else bytes_of_key(queue, key)
        if waiting := table.find(self._unique, (queue, unique or "")):
            # Without its key, a repetition of this call would add a job once that one is taken.
            if key is not None:
                self._check_quota(key_bytes)
                self._keep_key(queue, key, waiting.id)
            return waiting.id, False
        # A restored state must not reuse the ids of jobs that were put after its backup.
        job_id = max(self._last_id + 1, generation())
        job = Job(job_id, queue, data, priority, attempts, backoff, now(), unique or "")
        self._check_quota(job_bytes(job) + key_bytes)
        self._last_id = job_id
        self._enter(job, "delayed" if delay else "ready", delay)
        if key is not None:
            self._keep_key(queue, key, job.id)
        return job.id, True

    @raises(BadInput, LimitReached)
    def take(self, queue: str, visibility: float, wait: float = 0.0) -> Job | int:
        """Return the first ready job, which no other worker gets for `visibility` seconds.

        If no job is ready, return a ticket for `called` that lasts `wait` seconds, or 0 if `wait`
        is 0.
        """
        check_name("the queue's name", queue)
        check_seconds("visibility", visibility, VISIBILITY_MIN)
        check_range("wait", wait, 0, WAIT_MAX)
        if job := self._first_ready(queue):
            self._leave(job)
            self._count_attempt(queue)
            # The unique key stays free even if the job returns. It may then be near its last
            # attempt or in a long back-off, so it cannot stand in for a new job.
            job = replace(job, attempt=job.attempt + 1, token=self._next_number(), unique="")
            return self._enter(job, "running", visibility)
        if not wait:
            return 0
        check_limit(f"idle workers of {queue!r}", len(self._tickets.get(queue, ())), TICKETS_MAX)
        ticket = self._next_number()
        after(wait, self._call, queue, ticket)
        self._tickets.setdefault(queue, {})[ticket] = None
        return ticket

    @query
    def called(self, queue: str, ticket: int) -> None:
        """Wait until a job is ready for this ticket, or the ticket has run out."""
        depends_on((queue, ticket))
        if ticket in self._tickets.get(queue, ()):
            raise NotYet

    @raises(BadInput, JobLost)
    def extend(self, job_id: int, token: int, visibility: float) -> None:
        """Keep a running job for `visibility` seconds from now."""
        check_seconds("visibility", visibility, VISIBILITY_MIN)
        job = self._running(job_id, token)
        self._leave(job)
        self._enter(job, "running", visibility)

    @raises(JobLost)
    def complete(self, job_id: int, token: int) -> None:
        """Delete a finished job. The call may be repeated, and counts until the next attempt."""
        job = table.find(self._jobs, job_id)
        if job is None:
            return
        # The state is not checked: a late worker has still done the job, so it must not run again.
        if job.token == 0 or job.token != token:
            raise JobLost(f"job {job_id} was taken by another worker. Nothing was changed")
        self.delete(job.queue, job_id)

    @query
    def offers_next_job(self) -> bool:
        """Return whether a client may call `complete_and_take`, which older nodes do not know."""
        return has_rules_of(NEXT_JOB_LEVEL)

    @raises(BadInput, JobLost)
    def complete_and_take(
        self, job_id: int, token: int, queue: str, visibility: float
    ) -> Job | int:
        """Do the same as `complete`, and then as `take` without a wait. An error does neither."""
        if not has_rules_of(NEXT_JOB_LEVEL):
            # An older node changes nothing for an unknown command, so the replicas would differ.
            raise BadInput("nothing was changed: upgrade liferaft on all nodes first")
        # `take` would check these only after the job is completed.
        check_name("the queue's name", queue)
        check_seconds("visibility", visibility, VISIBILITY_MIN)
        self.complete(job_id, token)
        return self.take(queue, visibility)

    @raises(BadInput, JobLost)
    def fail(
        self, job_id: int, token: int, error: str, traceback: str = "", pause: float = 0.0
    ) -> None:
        """End an attempt. The job runs again after its back-off, or becomes a dead letter.

        No worker gets the job for at least `pause` seconds, in which its old worker can exit.
        """
        check_range("pause", pause, 0, BACKOFF_MAX)
        job = self._running(job_id, token)
        # The end of a traceback names the line that has failed.
        self._fail(job, error[:ERROR_CHARACTERS_MAX], traceback[-TRACEBACK_CHARACTERS_MAX:], pause)

    @raises(BadInput, JobLost)
    def give_back(self, job_id: int, token: int, pause: float = 0.0) -> None:
        """Make a running job ready again after `pause` seconds, without counting the attempt."""
        check_range("pause", pause, 0, BACKOFF_MAX)
        job = self._running(job_id, token)
        self._leave(job)
        self._enter(replace(job, attempt=job.attempt - 1), "delayed" if pause else "ready", pause)

    def retry(self, queue: str, job_id: int) -> bool:
        """Give a dead letter all its attempts again; return whether the job was a dead letter."""
        job = table.find(self._jobs, job_id)
        if job is None or job.queue != queue or job.state != "dead":
            return False
        self._leave(job)
        self._enter(replace(job, attempt=0, traceback=""), "ready")
        return True

    def drop(self, queue: str, job_id: int) -> bool:
        """Delete a dead letter; return whether the job was a dead letter."""
        job = table.find(self._jobs, job_id)
        return job is not None and job.state == "dead" and self.delete(queue, job_id)

    def delete(self, queue: str, job_id: int) -> bool:
        """Delete a job in any state, and return whether the queue had it."""
        job = table.find(self._jobs, job_id)
        if job is None or job.queue != queue:
            return False
        self._leave(job)
        table.remove(self._jobs, job_id)
        return True

    def retry_dead(self, queue: str, last_token: int = 0) -> tuple[int, int]:
        """Retry a slice of the dead letters. Return their number, and the next call's `last_token`.

        Repeat the call until the number is 0. `last_token` leaves out the jobs that were taken
        after the first call, so the calls end although retried jobs die again.
        """
        return self._change_dead(self.retry, queue, last_token)

    def drop_dead(self, queue: str, last_token: int = 0) -> tuple[int, int]:
        """Drop a slice of the dead letters. It is used like `retry_dead`."""
        return self._change_dead(self.drop, queue, last_token)

    @query
    def job(self, queue: str, job_id: int) -> Job | None:
        """Return a job in any state, or None if the queue does not have it."""
        job = table.find(self._jobs, job_id)
        return _shown(job) if job is not None and job.queue == queue else None

    @query
    def jobs(self, queue: str, state: State, last: tuple[int, int] | None = None) -> list[Job]:
        """Return a page of the jobs in one state, in the order in which workers would take them.

        For the next page, pass the priority and the id of the last job. The last page is empty.
        """
        # Jobs leave between two pages, so a page starts after a key and not at a position.
        start = (queue, state) if last is None else (queue, state, -last[0], last[1] + 1)
        places = islice(table.rows(self._places, start, (queue, state + "\0")), JOBS_PER_PAGE)
        return [_shown(job) for place in places if (job := table.find(self._jobs, place.id))]

    @query
    def counts(self, queue: str) -> Counts:
        """Return the number of jobs of a queue in each state."""
        counts = {
            state: table.count(self._places, (queue, state), (queue, state + "\0"))
            for state in get_args(State)
        }
        return Counts(queue, idle_workers=len(self._tickets.get(queue, ())), **counts)

    @query
    def queues(self, after_name: str = "") -> list[Counts]:
        """Return a page of the queues that have jobs, in order. The last page is empty."""
        names = islice(_queues_in(self._places, after_name), JOBS_PER_PAGE)
        return list(map(self.counts, names))

    @query
    def status(self) -> list[QueueStatus]:
        """Return up to `QUEUES_MAX` queues that are in use, first those with dead letters."""
        active = [queue for queue, each in self._activity.items() if each.age < ACTIVE_SECONDS]
        sources = _queues_in(self._letters), active, _queues_in(self._places), self._tickets
        names = dict.fromkeys(chain.from_iterable(islice(each, QUEUES_MAX) for each in sources))
        return list(map(self._status_of, islice(names, QUEUES_MAX)))

    @query
    def quota(self) -> Quota:
        """Return the memory that the jobs and their keys may use, and the memory that they use."""
        return replace(self._quota)

    @query
    def dead_usage(self) -> tuple[int, int]:
        """Return the number of the dead letters of all queues, and an estimate of their bytes."""
        count = sum(map(len, self._letters))
        sample = islice(chain.from_iterable(self._letters), 0, None, count // _SAMPLE + 1)
        sizes = [job_bytes(job) for each in sample if (job := table.find(self._jobs, each.id))]
        return count, count * sum(sizes) // max(1, len(sizes))

    @role("admin")
    @raises(BadInput)
    def set_quota(self, limit_bytes: int) -> None:
        """Change the quota. A limit below the present use deletes nothing."""
        self._quota.set_limit(limit_bytes)

    def liferaft_metrics(self) -> Iterator[Gauge]:
        """Report the quota, and one page of queues: their number has no limit."""
        yield from self._quota.gauges()
        page = self.queues()
        for each in page:
            labels = {"queue": each.queue}
            for state in get_args(State):
                count = getattr(each, state)
                yield Gauge("liferaft_queue_jobs", "Jobs.", count, labels | {"state": state})
            age = self._longest_wait(each.queue)
            yield Gauge("liferaft_queue_oldest_job_seconds", "Wait of a ready job.", age, labels)
        yield Gauge("liferaft_queue_keys", "Idempotency keys.", sum(map(len, self._keys)))
        others = table.count(self._places, (page[-1].queue + "\0",)) if page else 0
        yield Gauge("liferaft_queue_unlisted_jobs", "Jobs of queues without metrics.", others)

    def _status_of(self, queue: str) -> QueueStatus:
        counts = self.counts(queue)
        totals = table.find(self._totals, queue) or _Totals(queue)
        activity = self._activity.get(queue, _Activity())
        workers = counts.running + counts.idle_workers
        if not workers and activity.age < _BETWEEN_JOBS_SECONDS:
            workers = 1
        stalled_seconds = min(self._longest_wait(queue), activity.age)
        return QueueStatus(
            counts, workers, totals.retrying, totals.size_bytes, activity.attempts, stalled_seconds
        )

    def _longest_wait(self, queue: str) -> float:
        oldest = next(table.rows(self._ready, (queue,), (queue + "\0",)), None)
        return 0.0 if oldest is None else max(0.0, now() - oldest.since_wall)

    def _check_quota(self, added_bytes: int) -> None:
        if not self._quota.has_space(added_bytes):
            # Keys outlive their jobs, so the quota can be full while all queues are empty.
            jobs = sum(map(len, self._jobs))
            keys = sum(map(len, self._keys))
            advice = f"complete some of the {jobs:,} jobs"
            if self._letters and has_strict_rules():
                letters = sum(map(len, self._letters))
                advice = (
                    f"retry or drop the dead letters ({letters:,} of the {jobs:,} jobs), which"
                    " never expire and which `liferaft queue list` shows, complete other jobs"
                )
            if keys:
                advice += f", wait until the {keys:,} keys of the last 24 hours expire"
            advice += ", or delete jobs that need not run"
            self._quota.check("JobQueue", added_bytes, advice)

    def _count_attempt(self, queue: str) -> None:
        old = self._activity.pop(queue, _Activity())
        self._activity[queue] = _Activity(old.attempts + 1, now())
        if len(self._activity) > QUEUES_MAX:
            del self._activity[next(iter(self._activity))]

    def _count_job(self, job: Job, sign: int) -> None:
        """Add a job to the quota and to the totals of its queue, or with -1 subtract it."""
        added_bytes = sign * job_bytes(job)
        self._quota.used_bytes += added_bytes
        failed_attempts = job.attempt - 1 if job.state == "running" else job.attempt
        is_retrying = failed_attempts > 0 and job.state != "dead"
        old = table.find(self._totals, job.queue) or _Totals(job.queue)
        new = _Totals(job.queue, old.size_bytes + added_bytes, old.retrying + sign * is_retrying)
        if new.size_bytes > 0:
            table.store(self._totals, new)
        else:
            table.remove(self._totals, job.queue)

    def _keep_key(self, queue: str, key: str, job_id: int) -> None:
        self._quota.used_bytes += bytes_of_key(queue, key)
        table.store(self._keys, _Key(queue, key, job_id))
        self._schedule(_Due(monotonic() + KEY_SECONDS, job_id, key, queue))

    def _change_dead(
        self, change: Callable[[str, int], bool], queue: str, last_token: int
    ) -> tuple[int, int]:
        last_token = last_token or self._last_number
        letters = list(islice(table.rows(self._letters, (queue,), (queue, last_token + 1)), _SLICE))
        for letter in letters:
            change(queue, letter.id)
        return len(letters), last_token

    def _next_number(self) -> int:
        """Return a new token or ticket."""
        self._last_number = max(self._last_number + 1, generation())
        return self._last_number

    def _first_ready(self, queue: str) -> Job | None:
        first = next(table.rows(self._places, (queue, "ready"), (queue, "ready\0")), None)
        return None if first is None else table.find(self._jobs, first.id)

    def _running(self, job_id: int, token: int) -> Job:
        job = table.find(self._jobs, job_id)
        if job is None or job.state != "running" or job.token != token:
            raise JobLost(
                f"job {job_id} was deleted, or its visibility timeout has passed. Nothing was"
                " changed: stop the work on it"
            )
        return job

    def _fail(self, job: Job, error: str | None, traceback: str = "", pause: float = 0.0) -> None:
        """End an attempt with the `error` that its worker has reported, or None if it has not."""
        self._leave(job)
        job = replace(job, error=_TOO_LONG if error is None else error, is_suspect=error is None)
        if job.attempt >= job.attempts_max:
            seconds = None if has_strict_rules() else DEAD_SECONDS
            self._enter(self._shortened(replace(job, traceback=traceback)), "dead", seconds)
        else:
            backoff = min(BACKOFF_MAX, job.backoff * 2.0 ** (job.attempt - 1))
            backoff *= 1 + _JITTER * random()
            self._enter(self._shortened(job), "delayed", max(pause, backoff))

    def _shortened(self, job: Job) -> Job:
        """Return a failed job, with only the beginning of its error if the quota has no room.

        A failure cannot be refused, and long errors of many small jobs would multiply the state.
        """
        if self._quota.has_space(job_bytes(job)):
            return job
        return replace(job, error=job.error[:_SHORT_ERROR_CHARACTERS], traceback="")

    def _enter(self, job: Job, state: State, seconds: float | None = None) -> Job:
        """Store a job in a new state, which ends after `seconds` unless it is "ready".

        With None the state has no end, and needs no timer.
        """
        if state == "ready":
            job = replace(job, state=state, due=0.0, ready_wall=now())
            table.store(self._ready, _Ready(job.queue, job.ready_wall, job.id))
        else:
            job = replace(job, state=state, due=0.0 if seconds is None else monotonic() + seconds)
        self._count_job(job, 1)
        table.store(self._jobs, job)
        table.store(self._places, _Place(job.queue, state, -job.priority, job.id))
        if job.unique:
            table.store(self._unique, _Key(job.queue, job.unique, job.id))
        if state == "dead":
            table.store(self._letters, _Letter(job.queue, job.token, job.id))
        if state != "ready":
            if seconds is not None:
                self._schedule(_Due(job.due, job.id))
        elif tickets := self._tickets.get(job.queue):
            self._call(job.queue, next(iter(tickets)))
            # The worker with that ticket may have died while it waited.
            after(_CALL_SECONDS, self._call_more, job.queue, 2)
        return job

    def _leave(self, job: Job) -> None:
        table.remove(self._places, (job.queue, job.state, -job.priority, job.id))
        if job.unique:
            table.remove(self._unique, (job.queue, job.unique))
        if job.state == "dead":
            table.remove(self._letters, (job.queue, job.token))
        if job.state == "ready":
            table.remove(self._ready, (job.queue, job.ready_wall, job.id))
        else:
            table.remove(self._due, (job.due, job.id, ""))
        self._count_job(job, -1)

    def _call(self, queue: str, ticket: int) -> None:
        cancel_timer(self._call, queue, ticket)
        tickets = self._tickets[queue]
        del tickets[ticket]
        if not tickets:
            del self._tickets[queue]
        changed((queue, ticket))

    def _call_more(self, queue: str, count: int) -> None:
        """Call more and more tickets while a job stays ready, because some workers have died."""
        if queue in self._tickets and self._first_ready(queue):
            after(_CALL_SECONDS, self._call_more, queue, min(4 * count, _SLICE))
            for ticket in list(islice(self._tickets[queue], count)):
                self._call(queue, ticket)

    def _schedule(self, due: _Due) -> None:
        table.store(self._due, due)
        # There is only one timer, for the earliest due time.
        if self._due[0][0] is due:
            self._arm()

    def _arm(self) -> None:
        if self._due:
            after(max(0.0, self._due[0][0].at - monotonic()), self._handle_due)

    def _handle_due(self) -> None:
        # The loop changes the table, so it needs a copy of the rows.
        for due in list(islice(table.rows(self._due, (0.0,)), _SLICE)):
            if due.at > monotonic():
                break
            if due.name:
                table.remove(self._due, due.key)
                table.remove(self._keys, (due.queue, due.name))
                self._quota.used_bytes -= bytes_of_key(due.queue, due.name)
                continue
            job = table.find(self._jobs, due.id)
            assert job is not None
            if job.state == "dead" and has_strict_rules():
                # It has died under the rules of 0.1.0, and now lasts like a new dead letter.
                self._leave(job)
                self._enter(job, "dead")
            elif job.state == "dead":
                self.delete(job.queue, job.id)
            elif job.state == "running":
                self._fail(job, None)
            else:
                self._leave(job)
                self._enter(job, "ready")
        self._arm()


def _queues_in(rows: table.Table[_RowT], name: str = "") -> Iterator[str]:
    """Yield the names of the queues after `name` that have such rows, without visiting the rows."""
    while first := next(table.rows(rows, (name + "\0",)), None):
        name = first.queue
        yield name


def _shown(job: Job) -> Job:
    return replace(job, traceback=shown_traceback(job.traceback)) if job.traceback else job


def job_bytes(job: Job) -> int:
    """Return the memory that a job counts for the quota."""
    unique_bytes = bytes_of_key(job.queue, job.unique) if job.unique else 0
    # Three rows name the queue, and after a snapshot each has its own copy.
    texts_bytes = 3 * text_bytes(job.queue) + text_bytes(job.error, job.traceback)
    return _JOB_BYTES + len(job.data) + texts_bytes + unique_bytes


def bytes_of_key(queue: str, name: str) -> int:
    """Return the memory that an idempotency key or a unique key counts for the quota."""
    return _KEY_BYTES + 2 * text_bytes(queue, name)
