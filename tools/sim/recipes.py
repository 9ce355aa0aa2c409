"""The workloads of the recipes, for `python -m tools.sim --recipe`.

Three client machines run the helpers that ship, while the nodes have their usual faults. In
addition, the machines are paused for longer than their leases, and their wall clocks jump. Each
recipe has a `Scenario`: what a machine does, and what must hold.

A lease excludes a second holder only if the clocks run at about the same speed. So the checks that
depend on this are left out once a node's clock has run at a wild rate. Tokens must rise anyway.
"""

import asyncio
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import AsyncExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import combinations, groupby, pairwise
from typing import Final, TypeVar, get_args

from typing_extensions import override

from liferaft.errors import BadInput
from liferaft.recipes import counter
from liferaft.recipes.coordination import Coordination
from liferaft.recipes.errors import Compacted, Lost, NotGranted
from liferaft.recipes.helpers.base import TEMPORARY, persist
from liferaft.recipes.helpers.counters import AsyncCounters
from liferaft.recipes.helpers.cron import AsyncCron, Firing, Missed
from liferaft.recipes.helpers.grant import Grant
from liferaft.recipes.helpers.jobs import AsyncJobs, Task
from liferaft.recipes.helpers.lock import AsyncLock
from liferaft.recipes.helpers.rate_limit import AsyncRateLimit
from liferaft.recipes.helpers.session import AsyncSession
from liferaft.recipes.helpers.store import AsyncStore
from liferaft.recipes.kv import KeyValue, Put
from liferaft.recipes.limiter import RateLimiter
from liferaft.recipes.queue import JobQueue
from liferaft.recipes.schedule import ANSWER_WAIT, RUNS_KEPT, Run, Schedule
from liferaft.rpc.runtime.typed_calls import acall
from liferaft.testing.sim.checks.violation import PropertyViolated
from liferaft.testing.sim.client import SimulatedClient
from liferaft.testing.sim.environment.loop import WALL_START, running_loop
from liferaft.testing.sim.workloads import WorkloadClient
from liferaft.testing.sim.world import World
from tools.sim.actors import ActorCalls
from tools.sim.checks.actors import check_store
from tools.sim.checks.quotas import check_quotas
from tools.sim.options import Recipe
from tools.sim.scenario import Scenario, pause_client
from tools.sim.world import OwnWorld

ItemT = TypeVar("ItemT")

CLAIM_ERRORS: Final[tuple[type[Exception], ...]] = (Lost, NotGranted, *TEMPORARY)
MACHINES: Final = 3
LEASE: Final = 1.5
"""Seconds. Elections and pauses are sometimes shorter than this, and sometimes longer."""

FAULT_PROBABILITY: Final = 0.006
"""The probability that a step pauses a client machine, and that it sets the machine's clock."""


class Locks(Scenario):
    """Locks, a semaphore and an election, with timeouts and forced releases."""

    hosted = Coordination

    def __init__(self, world: OwnWorld, stack: AsyncExitStack, outcomes: Counter[str]) -> None:
        super().__init__(world, stack, outcomes)
        self._holders: list[tuple[str, str, Grant]] = []
        self._tokens: set[int] = {0}
        self._locks: dict[object, AsyncLock] = {}

    @override
    async def run(self, client: SimulatedClient) -> None:
        session = await self._stack.enter_async_context(AsyncSession(client, ttl=LEASE))
        await session.register("machines", client.machine.name)
        async with asyncio.TaskGroup() as tasks:
            for _ in range(2):
                tasks.create_task(self._claim_forever(session, client))

    async def _claim_forever(self, session: AsyncSession, client: SimulatedClient) -> None:
        while True:
            await self._work()
            try:
                await self._claim(session, client)
            except CLAIM_ERRORS as error:
                self._outcomes[f"claims with {type(error).__name__}"] += 1

    async def _claim(self, session: AsyncSession, client: SimulatedClient) -> None:
        kind = self._random.choice(("write", "read", "semaphore", "leader") * 6 + ("force",))
        timeout = self._random.choice((None, None, 0, self._random.expovariate(20)))
        name, greatest = "lock" if kind in ("read", "write") else kind, max(self._tokens)

        async def hold(grant: Grant) -> None:
            self._require(grant.token > greatest, "falling token", f"{grant} follows {greatest}")
            self._require(grant.token not in self._tokens, "falling token", f"{grant} repeats")
            self._tokens.add(grant.token)
            kinds = [k for n, k, other in self._holders if n == name and not other.is_lost]
            may_share = {*kinds, kind} == {"read"} or len(kinds) < 1 + (kind == "semaphore")
            self._require(
                may_share or not self._are_clocks_sound, "two holders", f"{grant}, {kinds}"
            )
            self._outcomes["grants"] += 1
            with _listed(self._holders, (name, kind, grant)):
                if self._random.random() < 0.03:  # Random pauses rarely hit a holder.
                    pause_client(self._world, client, self._random.uniform(0.5, 2) * LEASE)
                await self._work()

        if kind == "force":
            await session.force_release("lock")
        elif kind == "leader":
            await session.lead(name, hold, timeout=timeout)
        elif self._random.random() < 0.6:
            async with self._lock(session, kind, timeout) as grant:
                await hold(grant)
        elif await (lock := self._lock(session, kind, None)).acquire(timeout=timeout):
            try:
                lock.grant.check()
                await hold(lock.grant)
            finally:
                # `LockLost` must not replace the cancellation at the end of the run.
                with suppress(Lost):
                    await lock.release()

    def _lock(self, session: AsyncSession, kind: str, timeout: float | None) -> AsyncLock:
        """Return a stored lock, which both tasks of a machine use."""
        if kind == "semaphore":
            lock = session.semaphore(kind, 2, timeout=timeout)
        else:
            lock = (session.read_lock if kind == "read" else session.write_lock)(
                "lock", timeout=timeout
            )
        return lock if timeout else self._locks.setdefault((session, kind, timeout), lock)

    @override
    async def check_end(self, judge: SimulatedClient) -> None:
        # The sessions are still renewed, so a claim that was not released would stay for ever.
        async with AsyncSession(judge) as session:
            for name in ("lock", "semaphore", "leader"):
                async for holders in session.watch(name):
                    if not holders:
                        break


class Keys(Scenario):
    """Writes, leases and compactions, and watchers that compare their events with reads."""

    hosted = KeyValue

    def __init__(self, world: OwnWorld, stack: AsyncExitStack, outcomes: Counter[str]) -> None:
        super().__init__(world, stack, outcomes)
        self._revisions: dict[int, dict[str, str | None]] = {}

    @override
    async def run(self, client: SimulatedClient) -> None:
        store = await self._stack.enter_async_context(AsyncStore(client))
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch_forever(store))
            tasks.create_task(self._change_quota_forever(client, 1000))
            while True:
                await self._work()
                with suppress(Lost, BadInput, *TEMPORARY), self._counting_refusals():
                    await self._write(store, client.process.new_name())

    async def _write(self, store: AsyncStore, value: str) -> None:
        key, other = self._random.sample("abcdef", 2)
        draw = self._random.random()
        if draw < 0.5:
            ttl = self._random.choice((None, None, 0.2, 1000))
            self._note(await store.put(key, value, ttl=ttl), {key: value})
        elif draw < 0.7:
            puts = [Put(each.encode(), value.encode()) for each in (key, other)]
            self._note((await store.transact([], puts)).revision, {key: value, other: value})
        elif draw < 0.85:
            await store.delete(key)
        elif draw < 0.9:
            await store.compact(max(1, (await store.status()).revision - 2))
        else:
            async with store.lease(LEASE) as lease:
                self._note(await store.put(key, value, lease=lease), {key: value})
                await self._work()

    async def _watch_forever(self, store: AsyncStore) -> None:
        while True:
            with suppress(Compacted, *TEMPORARY):
                await self._watch(store)

    async def _watch(self, store: AsyncStore) -> None:
        revision = (await store.status()).revision
        state: dict[str, str | None] = {k: v async for k, v in store.items("", revision=revision)}
        events: dict[str, str | None] = {}
        async for change in store.watch("", revision=revision + 1):
            is_next = change.revision == revision + 1
            is_same = change.revision == revision and events and change.key not in events
            self._require(is_next or is_same, "gap in a watch", f"{change} follows {revision}")
            if is_next and events:
                self._note(revision, events)
                state |= events
                if self._random.random() < 0.2:
                    read = {k: v async for k, v in store.items("", revision=revision)}
                    watched = {key: value for key, value in state.items() if value is not None}
                    self._require(read == watched, "gap in a watch", f"{watched} instead of {read}")
                events = {}
            revision, events[change.key] = change.revision, change.value
            self._outcomes["events"] += 1

    def _note(self, revision: int, changes: dict[str, str | None]) -> None:
        known = self._revisions.setdefault(revision, changes)
        self._require(known == changes, "gap in a watch", f"{revision} is {known} and {changes}")

    @override
    async def check_end(self, judge: SimulatedClient) -> None:
        async with AsyncStore(judge) as store:
            status = await persist(store.status)
        # Six keys have a lease each, and each machine has those of its last `LEASE` seconds.
        self._require(status.leases <= 6 + 5 * MACHINES, "leaked lease", f"{status}")
        revision = status.revision
        self._require(revision >= max(self._revisions, default=0), "lost write", "revisions fell")


class Queue(Scenario):
    """Producers that repeat their calls, workers that sometimes fail, and dead letters."""

    hosted = JobQueue

    def __init__(self, world: OwnWorld, stack: AsyncExitStack, outcomes: Counter[str]) -> None:
        super().__init__(world, stack, outcomes)
        self._ids: dict[str, int] = {}
        self._last_unique: dict[str | None, int] = {}
        self._keys: dict[int, str] = {}
        self._begun: set[int] = set()
        self._done: set[int] = set()
        self._running: list[Task] = []

    @override
    async def run(self, client: SimulatedClient) -> None:
        jobs = AsyncJobs("jobs", cluster=client, visibility=LEASE)
        await self._stack.enter_async_context(jobs)
        time_limit = self._random.choice((None, 0.15, 1.1 * LEASE))
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(jobs.work(self._handle, concurrency=2, time_limit=time_limit))
            tasks.create_task(self._change_quota_forever(client, 10_000))
            tasks.create_task(self._clear_forever(jobs, client))
            while True:
                await asyncio.sleep(self._random.expovariate(4))
                # After a burst, workers take their next jobs with the command of a completion.
                for _ in range(self._random.choice((1, 1, 8))):
                    with self._counting_refusals():
                        await self._put(jobs, client.process.new_name())

    async def _put(self, jobs: AsyncJobs, name: str) -> None:
        unique, attempts = self._random.choice((None, None, "a", "b")), self._random.choice((1, 3))
        # Without a delay, an idle worker frees a unique key before the next `put`.
        delay = self._random.choice((0, 0.5, 1) if unique else (0, 0, 0.5))
        priority = self._random.randrange(3)
        begun, previous = set(self._begun), self._last_unique.get(unique)

        async def put() -> int:
            return await jobs.put(
                name,
                key=name,
                unique=unique,
                priority=priority,
                delay=delay,
                attempts=attempts,
                backoff=0.1,
            )

        job_id = await persist(put)
        self._require(job_id not in begun, "lost job", f"{name} got job {job_id}, which had begun")
        self._note(name, job_id)
        is_known = job_id in self._keys
        # Two calls may get the same job only if they have the same unique key.
        key = self._keys.setdefault(job_id, unique or name)
        self._require(key == (unique or name), "lost job", f"{name} got the job of {key}")
        if is_known:
            self._outcomes["duplicates"] += 1
            return
        if unique:
            self._last_unique[unique] = job_id
            earlier = await persist(lambda: jobs.job(previous)) if previous else None
            self._require(not earlier or earlier.token, "job twice", f"{name} and {earlier} wait")

    async def _clear_forever(self, jobs: AsyncJobs, client: SimulatedClient) -> None:
        while True:
            await asyncio.sleep(self._random.expovariate(0.5))
            with suppress(*CLAIM_ERRORS), self._counting_refusals():
                count = await jobs.retry_dead()
                self._outcomes["retried jobs"] += count
                # Only a queue that no other call changes has a known number of dead letters.
                async with AsyncJobs(client.process.new_name(), cluster=client) as own:
                    await self._clear(own)

    async def _clear(self, jobs: AsyncJobs) -> None:
        for _ in range(self._random.randint(1, 3)):
            await jobs.put("doomed", attempts=1)
            with suppress(ZeroDivisionError):
                async with jobs.take(timeout=0):
                    raise ZeroDivisionError
        before, is_retry = await jobs.counts(), self._random.random() < 0.5
        count = await (jobs.retry_dead() if is_retry else jobs.drop_dead())
        after = await jobs.counts()
        # A job whose failure was not confirmed can die at any time.
        is_exact = (count, after.dead, after.ready) == (before.dead, 0, before.dead * is_retry)
        self._require(is_exact or before.running, "dead letters", f"{before}, {count}, {after}")
        self._outcomes["cleared jobs"] += count

    def _note(self, name: str, job_id: int) -> None:
        self._require(self._ids.setdefault(name, job_id) == job_id, "job twice", f"{name}")

    async def _handle(self, task: Task) -> None:
        self._note(task.value, task.id)
        self._begun.add(task.id)
        others = [each for each in self._running if each.id == task.id and not each.is_lost]
        self._require(not (others and self._are_clocks_sound), "two holders", f"{task}, {others}")
        with _listed(self._running, task):
            # Some jobs take longer than the visibility timeout.
            await asyncio.sleep(self._random.choice((0.01, 0.05, 0.1, 0.1, 0.2, 1.2 * LEASE)))
        if self._random.random() < 0.2:
            raise self._random.choice((OSError("the job has failed"), SystemExit(2)))
        self._done.add(task.id)
        self._outcomes["jobs"] += 1

    @override
    async def check_end(self, judge: SimulatedClient) -> None:
        async with AsyncJobs("jobs", cluster=judge) as jobs:
            while (left := await persist(jobs.counts)).ready + left.delayed + left.running:
                with suppress(NotGranted, Lost, *TEMPORARY):
                    async with jobs.take(timeout=0.5) as task:
                        self._done.add(task.id)
            dead = {job.id async for job in jobs.jobs("dead")}
        lost = set(self._ids.values()) - self._done - dead
        self._require(not lost, "lost job", f"{sorted(lost)} were neither done nor kept")


@dataclass(frozen=True)
class _Fired:
    """A run: its worker's definition as a place in `Runs.DEFINITIONS`, and when it began."""

    time_wall: int
    token: int
    definition: int
    at: float


class Runs(Scenario):
    """A schedule whose workers restart with other definitions, and sometimes have a long run."""

    hosted = Schedule
    DEFINITIONS: Final = (
        (4, "UTC", ("*/4 * * * * *", "0-59/4 * * * * *")),
        (1, "UTC", ("* * * * * *", "*/1 * * * * *")),
        (1, "Europe/Berlin", ("* * * * * *",)),
        (2, "UTC", ("*/2 * * * * *",)),
    )
    """The seconds between two runs, the time zone, and spellings of the expression."""

    def __init__(self, world: OwnWorld, stack: AsyncExitStack, outcomes: Counter[str]) -> None:
        super().__init__(world, stack, outcomes)
        self._fired: list[_Fired] = []
        self._first = self._random.randrange(len(self.DEFINITIONS))
        self._deployed_at: dict[int, float] = {}

    @override
    async def run(self, client: SimulatedClient) -> None:
        definition = self._first
        while True:
            self._deployed_at.setdefault(definition, running_loop().true_time)
            cron = await self._stack.enter_async_context(self._cron(client, definition))
            with suppress(TimeoutError):
                async with asyncio.timeout(self._random.uniform(1, 8)):
                    time_limit = self._random.choice((None, 2.0))
                    await cron.run(partial(self._fire, definition), time_limit=time_limit)
            self._outcomes["restarts of workers"] += 1
            definition = self._random.choice((self._first, *range(len(self.DEFINITIONS))))

    def _cron(self, client: SimulatedClient, definition: int) -> AsyncCron:
        _, zone, spellings = self.DEFINITIONS[definition]
        missed: Missed = self._random.choice(get_args(Missed))
        expression = self._random.choice(spellings)
        return AsyncCron("s", expression, cluster=client, time_zone=zone, missed=missed)

    async def _fire(self, definition: int, firing: Firing) -> None:
        wall, now = int(firing.time.timestamp()), running_loop().true_time
        is_new = all(each.time_wall != wall for each in self._fired)
        self._require(is_new, "run time twice", f"{firing.time}")
        if not any(count for name, count in self._world.counts.items() if "clock" in name):
            is_later = wall > WALL_START + self._deployed_at[definition] - 1
            self._require(is_later, "run before its definition", f"{firing.time}")
        self._fired.append(_Fired(wall, firing.token, definition, now))
        self._outcomes["runs"] += 1
        await asyncio.sleep(self._random.choice((0, 0, 0, self._random.uniform(0, 8))))
        await self._work()

    @override
    async def check_end(self, judge: SimulatedClient) -> None:
        fired = sorted(self._fired, key=lambda each: each.time_wall)
        tokens = [each.token for each in fired]
        self._require(tokens == sorted(set(tokens)), "falling token", f"the runs have {tokens}")
        async with self._cron(judge, self._first) as cron:
            history = await persist(cron.history)
            self._outcomes["skipped run times"] += sum(not each.token for each in history)
            if self._are_clocks_sound:
                self._check_changes(fired)
                self._check_history(history)
                # This check takes longer than the rest of the run.
                if self._random.randrange(4) == 0:
                    await self._check_rollback(cron, judge)

    def _check_changes(self, fired: list[_Fired]) -> None:
        """Check that a definition returns only after the wait for an answer."""
        first_runs = [next(runs) for _, runs in groupby(fired, lambda each: each.definition)]
        for first, second, third in combinations(first_runs, 3):
            both = max(self._deployed_at[each.definition] for each in (first, second))
            is_early = first.definition == third.definition and third.at < both + 0.8 * ANSWER_WAIT
            is_flip = is_early and second.definition != first.definition
            self._require(not is_flip, "definition flips", f"{first}, {second}, {third}")

    def _check_history(self, history: list[Run]) -> None:
        """Check that the history has each run time between two runs, and no run as skipped."""
        skips = [each for each in history if not each.token]
        skipped = {
            wall
            for each in skips
            for wall in range(each.time_wall, max(each.time_wall, each.until_wall) + 1)
        }
        both = skipped & {each.time_wall for each in self._fired}
        self._require(not both, "skipped run", f"{sorted(both)} were run, but count as skipped")
        fired = {each.token: each for each in self._fired}
        kept_from = skips[0].time_wall if len(skips) == RUNS_KEPT else 0
        for first, second in pairwise(fired.get(each.token) for each in history if each.token):
            # If they are further apart, another definition may have been in force between them.
            if first and second and abs(second.at - first.at) < ANSWER_WAIT / 2:
                step = self.DEFINITIONS[first.definition][0]
                lost = set(range(first.time_wall + step, second.time_wall, step)) - skipped
                is_lost = first.definition == second.definition and max(lost, default=0) > kept_from
                self._require(not is_lost, "silent skip", f"{sorted(lost)[-5:]} are not recorded")

    async def _check_rollback(self, cron: AsyncCron, judge: SimulatedClient) -> None:
        """Check that the first definition returns when only its worker is left."""
        with suppress(TimeoutError):
            async with asyncio.timeout(1.5 * ANSWER_WAIT):
                await cron.run(lambda _: asyncio.sleep(ANSWER_WAIT))
        stub = await judge.aconnect(Schedule, "Schedule")
        self._stack.push_async_callback(judge.aclose, stub)
        status = await persist(lambda: acall(stub.status, "s"))
        _, zone, spellings = self.DEFINITIONS[self._first]
        stored = status and (status.definition.expression, status.definition.time_zone)
        is_back = stored in [(each, zone) for each in spellings]
        self._require(is_back, "no rollback", f"{stored} is in force without a worker")


class Permits(Scenario):
    """Machines that want more permits than the limit has."""

    hosted = RateLimiter

    def __init__(self, world: OwnWorld, stack: AsyncExitStack, outcomes: Counter[str]) -> None:
        super().__init__(world, stack, outcomes)
        # Single permits, shares, and shares whose permits have slots in common.
        self._limit, self._per = self._random.choice(((3, 0.5), (10, 2.0), (20, 1.0), (60, 1.0)))
        self._times: list[float] = []

    @override
    async def run(self, client: SimulatedClient) -> None:
        limit = AsyncRateLimit("api", self._limit, per=self._per, cluster=client)
        await self._stack.enter_async_context(limit)
        while True:
            # After a rest, the window is empty, and a late permit would be one too many.
            is_resting = self._random.random() < 0.5 / self._limit
            await asyncio.sleep(
                self._random.expovariate((1 if is_resting else 2 * self._limit) / self._per)
            )
            with suppress(NotGranted, *TEMPORARY):
                if self._random.random() < 0.1:
                    await limit.acquire(timeout=self._random.choice((None, 0, 0.2)))
                elif not await limit.allow():
                    continue
                self._note_permit()

    def _note_permit(self) -> None:
        self._times.append(running_loop().true_time)
        self._outcomes["permits"] += 1
        if len(self._times) > self._limit and self._are_clocks_sound:
            seconds = self._times[-1] - self._times[-1 - self._limit]
            detail = f"{self._limit + 1} permits in {seconds:.3f} s, with a period of {self._per} s"
            # A leader's clock may be 10 % fast.
            self._require(1.1 * seconds >= self._per, "rate limit", detail)

    @override
    async def check_end(self, judge: SimulatedClient) -> None:
        # No fault may block the window for ever.
        async with AsyncRateLimit("api", self._limit, per=self._per, cluster=judge) as limit:
            await limit.acquire()


class Counts(Scenario):
    """Machines that add to one counter."""

    hosted = counter.Counter

    def __init__(self, world: OwnWorld, stack: AsyncExitStack, outcomes: Counter[str]) -> None:
        super().__init__(world, stack, outcomes)
        self._calls = 0
        self._results: set[int] = set()

    @override
    async def run(self, client: SimulatedClient) -> None:
        counters = await self._stack.enter_async_context(AsyncCounters(client))
        while True:
            await self._work()
            self._calls += 1
            with suppress(*TEMPORARY):
                value = await counters.add("visits")
                is_new = value not in self._results and value <= self._calls
                self._require(is_new, "exactly once", f"call {self._calls} has counted {value}")
                self._results.add(value)
                self._outcomes["counts"] += 1

    @override
    async def check_end(self, judge: SimulatedClient) -> None:
        async with AsyncCounters(judge) as counters:
            value = await persist(lambda: counters.get("visits"))
        is_exact = max(self._results, default=0) <= value <= self._calls
        self._require(is_exact, "exactly once", f"{self._calls} calls have counted {value}")


SCENARIOS: Final[Mapping[Recipe, type[Scenario]]] = {
    "coordination": Locks,
    "kv": Keys,
    "queue": Queue,
    "schedule": Runs,
    "limiter": Permits,
    "counter": Counts,
    "actors": ActorCalls,
}


class RecipeWorkload:
    """Implements `Workload` for one recipe, or for "all". Its steps only inject client faults."""

    def __init__(self, recipe: Recipe, seed: int) -> None:
        self._seed = seed
        self._kinds = list(SCENARIOS.values()) if recipe == "all" else [SCENARIOS[recipe]]
        self._scenarios: list[Scenario] = []
        self._machines: list[SimulatedClient] = []
        self._tasks: list[asyncio.Task[None]] = []
        self._stack = AsyncExitStack()
        self._outcomes: Counter[str] = Counter()

    def objects(self) -> Mapping[str, object]:
        """Return the objects that a node serves."""
        return {kind.hosted.__name__: kind.make_hosted(self._seed) for kind in self._kinds}

    async def step(self, client: WorkloadClient) -> None:
        """Start the machines at the first step. Then sometimes pause one, or set its clock."""
        if not self._machines:
            self._start(client.world)
        draw = client.random
        chosen = draw.choice(self._machines)
        if draw.random() < FAULT_PROBABILITY:
            pause_client(client.world, chosen, draw.uniform(0, 2 * LEASE))
        if draw.random() < FAULT_PROBABILITY:
            client.world.counts["wall clock jump of a client"] += 1
            chosen.machine.clock.wall_error = draw.choice((-3600, -2, 0, 0, 2, 3600))

    def check_now(self, world: World) -> None:
        """Recount the quotas. The scenarios check each result when it arrives."""
        for node_id, objects in world.instances.items():
            check_quotas(node_id, objects)
            if store := objects.get("ActorStore"):
                check_store(node_id, store)

    async def check_end(self, judge: WorkloadClient, world: World) -> None:
        """Stop the machines, and let each scenario check its results."""
        del judge  # each scenario gets its own client
        for each in self._machines:
            running_loop().resume(each.machine)
        for task in self._tasks:
            task.cancel()
        for outcome in await asyncio.gather(*self._tasks, return_exceptions=True):
            if isinstance(outcome, Exception):
                raise PropertyViolated("workload", f"a helper raised {outcome!r}") from outcome
        for scenario in self._scenarios:
            await scenario.check_end(SimulatedClient(world, f"judge of {type(scenario).__name__}"))
        self.check_now(world)
        await self._stack.aclose()

    def outcomes(self) -> Mapping[str, int]:
        """Return the numbers of grants, events, jobs and other results."""
        return dict(sorted(self._outcomes.items()))

    def _start(self, world: World) -> None:
        assert isinstance(world, OwnWorld)
        self._scenarios = [kind(world, self._stack, self._outcomes) for kind in self._kinds]
        self._machines = [SimulatedClient(world, f"machine-{n + 1}", 3.0) for n in range(MACHINES)]
        self._tasks = [
            asyncio.create_task(scenario.run(client), context=client.machine.context)
            for client in self._machines
            for scenario in self._scenarios
        ]


@contextmanager
def _listed(items: list[ItemT], item: ItemT) -> Iterator[None]:
    items.append(item)
    try:
        yield
    finally:
        items.remove(item)
