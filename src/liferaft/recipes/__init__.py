"""Locks, elections, a key-value store, queues, schedules, rate limits and counters.

Each recipe is an ordinary replicated class, and a helper for its clients. `liferaft up` and
`liferaft node` host the classes. Each helper also has a form for asyncio, such as `AsyncSession`.
Of the classes, only `KeyValue` has a public name; `liferaft.RECIPES` has all of them, for tests
and embedded nodes.

    module         class          helper      use
    coordination   Coordination   Session     locks, semaphores, elections, registries, barriers
    kv             KeyValue       Store       keys with revisions, transactions, leases, watches
    queue          JobQueue       Jobs        jobs with priorities, retries and dead letters
    schedule       Schedule       Cron        a function that runs on one of several machines
    limiter        RateLimiter    RateLimit   one rate limit for many processes
    counter        Counter        Counters    named integers

The helpers are in the package `helpers`. `errors` has the exceptions, `table` the sorted tables
that hold large states, `quota` the limit on their memory, and `todo` the to-do list of the
documentation. `job_json` shows a job as JSON. `registry` finds servers by name, on `Coordination`.
`kv_watchers` wakes the watchers of `kv`, and `key_ranges` finds those of a key.
`liferaft.node.catalog` lists the classes. Read `counter` first: it is the shortest.
"""

import importlib
from typing import TYPE_CHECKING, Any, Final

# Type checkers read the imports, in which `X as X` marks a name as exported. At run time, the
# table takes their place. A test compares the two.
if TYPE_CHECKING:
    from liferaft.recipes.coordination import Claims as Claims
    from liferaft.recipes.coordination import Fence as Fence
    from liferaft.recipes.errors import Compacted as Compacted
    from liferaft.recipes.errors import FutureRevision as FutureRevision
    from liferaft.recipes.errors import JobLost as JobLost
    from liferaft.recipes.errors import LeaseLost as LeaseLost
    from liferaft.recipes.errors import LockLost as LockLost
    from liferaft.recipes.errors import Lost as Lost
    from liferaft.recipes.errors import NoSuchKey as NoSuchKey
    from liferaft.recipes.errors import NoSuchLease as NoSuchLease
    from liferaft.recipes.errors import NotGranted as NotGranted
    from liferaft.recipes.errors import StaleToken as StaleToken
    from liferaft.recipes.errors import TimeLimitExceeded as TimeLimitExceeded
    from liferaft.recipes.helpers.counters import AsyncCounters as AsyncCounters
    from liferaft.recipes.helpers.counters import Counters as Counters
    from liferaft.recipes.helpers.cron import AsyncCron as AsyncCron
    from liferaft.recipes.helpers.cron import Cron as Cron
    from liferaft.recipes.helpers.cron import Firing as Firing
    from liferaft.recipes.helpers.grant import Grant as Grant
    from liferaft.recipes.helpers.jobs import AsyncJobs as AsyncJobs
    from liferaft.recipes.helpers.jobs import Jobs as Jobs
    from liferaft.recipes.helpers.jobs import Task as Task
    from liferaft.recipes.helpers.lock import AsyncLock as AsyncLock
    from liferaft.recipes.helpers.lock import Lock as Lock
    from liferaft.recipes.helpers.rate_limit import AsyncRateLimit as AsyncRateLimit
    from liferaft.recipes.helpers.rate_limit import RateLimit as RateLimit
    from liferaft.recipes.helpers.session import AsyncSession as AsyncSession
    from liferaft.recipes.helpers.session import Session as Session
    from liferaft.recipes.helpers.store import AsyncStore as AsyncStore
    from liferaft.recipes.helpers.store import Change as Change
    from liferaft.recipes.helpers.store import Store as Store
    from liferaft.recipes.kv import Compare as Compare
    from liferaft.recipes.kv import Delete as Delete
    from liferaft.recipes.kv import Entry as Entry
    from liferaft.recipes.kv import KeyValue as KeyValue
    from liferaft.recipes.kv import Operation as Operation
    from liferaft.recipes.kv import Outcome as Outcome
    from liferaft.recipes.kv import Page as Page
    from liferaft.recipes.kv import Put as Put
    from liferaft.recipes.kv import Range as Range
    from liferaft.recipes.kv import Transaction as Transaction
    from liferaft.recipes.kv import end_of as end_of
    from liferaft.recipes.queue import Job as Job
    from liferaft.recipes.schedule import Run as Run
else:
    _NAMES: Final = {
        "liferaft.recipes.coordination": "Claims Fence",
        "liferaft.recipes.errors": """
            Compacted FutureRevision JobLost LeaseLost LockLost Lost NoSuchKey NoSuchLease
            NotGranted StaleToken TimeLimitExceeded
        """,
        "liferaft.recipes.helpers.counters": "AsyncCounters Counters",
        "liferaft.recipes.helpers.cron": "AsyncCron Cron Firing",
        "liferaft.recipes.helpers.grant": "Grant",
        "liferaft.recipes.helpers.jobs": "AsyncJobs Jobs Task",
        "liferaft.recipes.helpers.lock": "AsyncLock Lock",
        "liferaft.recipes.helpers.rate_limit": "AsyncRateLimit RateLimit",
        "liferaft.recipes.helpers.session": "AsyncSession Session",
        "liferaft.recipes.helpers.store": "AsyncStore Change Store",
        "liferaft.recipes.kv": """
            Compare Delete Entry KeyValue Operation Outcome Page Put Range Transaction end_of
        """,
        "liferaft.recipes.queue": "Job",
        "liferaft.recipes.schedule": "Run",
    }
    _MODULES: Final = {name: module for module, names in _NAMES.items() for name in names.split()}
    __all__ = sorted(_MODULES)  # noqa: PLE0605 - it is a list

    def __getattr__(name: str) -> Any:
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        value = getattr(importlib.import_module(_MODULES[name]), name)
        globals()[name] = value
        return value

    def __dir__() -> list[str]:
        return list(__all__)
