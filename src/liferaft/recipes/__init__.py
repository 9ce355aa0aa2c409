"""Locks, elections, a key-value store, queues, schedules, rate limits and counters.

Each recipe is an ordinary replicated class that uses only the public API, and a helper for its
clients. `liferaft up` and `liferaft node` host the classes. Each helper also has a form for
asyncio, such as `AsyncSession`.

    module         class          helper      use
    coordination   Coordination   Session     locks, semaphores, elections, registries, barriers
    kv             KeyValue       Store       keys with revisions, transactions, leases, watches
    queue          JobQueue       Jobs        jobs with priorities, retries and dead letters
    schedule       Schedule       Cron        a function that runs on one of several machines
    limiter        RateLimiter    RateLimit   one rate limit for many processes
    counter        Counter        Counters    named integers

The helpers are in the package `helpers`. `classes` lists the classes that a node hosts, `errors`
has the exceptions, `table` the sorted tables that hold large states, and `todo` the to-do list of
the documentation. Read `counter` first: it is the shortest.
"""

import importlib
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from liferaft.recipes.classes import CLASSES
    from liferaft.recipes.coordination import Claim, Coordination, Fence
    from liferaft.recipes.counter import Counter
    from liferaft.recipes.errors import (
        BadInput,
        Compacted,
        FutureRevision,
        JobLost,
        LeaseLost,
        LimitReached,
        LockLost,
        Lost,
        NoSuchKey,
        NoSuchLease,
        NotGranted,
        RecipeError,
        StaleToken,
    )
    from liferaft.recipes.helpers.counters import AsyncCounters, Counters
    from liferaft.recipes.helpers.cron import AsyncCron, Cron, Firing
    from liferaft.recipes.helpers.grant import Grant
    from liferaft.recipes.helpers.jobs import AsyncJobs, Jobs, Task
    from liferaft.recipes.helpers.rate_limit import AsyncRateLimit, RateLimit
    from liferaft.recipes.helpers.session import AsyncSession, Session
    from liferaft.recipes.helpers.store import AsyncStore, Change, Store
    from liferaft.recipes.kv import (
        Compare,
        Delete,
        Entry,
        KeyValue,
        Outcome,
        Put,
        Range,
        Transaction,
        end_of,
    )
    from liferaft.recipes.limiter import RateLimiter
    from liferaft.recipes.queue import Job, JobQueue
    from liferaft.recipes.schedule import Schedule

__all__ = [
    "CLASSES",
    "AsyncCounters",
    "AsyncCron",
    "AsyncJobs",
    "AsyncRateLimit",
    "AsyncSession",
    "AsyncStore",
    "BadInput",
    "Change",
    "Claim",
    "Compacted",
    "Compare",
    "Coordination",
    "Counter",
    "Counters",
    "Cron",
    "Delete",
    "Entry",
    "Fence",
    "Firing",
    "FutureRevision",
    "Grant",
    "Job",
    "JobLost",
    "JobQueue",
    "Jobs",
    "KeyValue",
    "LeaseLost",
    "LimitReached",
    "LockLost",
    "Lost",
    "NoSuchKey",
    "NoSuchLease",
    "NotGranted",
    "Outcome",
    "Put",
    "Range",
    "RateLimit",
    "RateLimiter",
    "RecipeError",
    "Schedule",
    "Session",
    "StaleToken",
    "Store",
    "Task",
    "Transaction",
    "end_of",
]

_MODULES: Final = {
    "classes": ("CLASSES",),
    "coordination": ("Claim", "Coordination", "Fence"),
    "counter": ("Counter",),
    "helpers.grant": ("Grant",),
    "helpers.counters": ("AsyncCounters", "Counters"),
    "helpers.cron": ("AsyncCron", "Cron", "Firing"),
    "helpers.jobs": ("AsyncJobs", "Jobs", "Task"),
    "helpers.rate_limit": ("AsyncRateLimit", "RateLimit"),
    "helpers.session": ("AsyncSession", "Session"),
    "helpers.store": ("AsyncStore", "Change", "Store"),
    "kv": (
        "Compare",
        "Delete",
        "Entry",
        "KeyValue",
        "Outcome",
        "Put",
        "Range",
        "Transaction",
        "end_of",
    ),
    "limiter": ("RateLimiter",),
    "queue": ("Job", "JobQueue"),
    "schedule": ("Schedule",),
}


def __getattr__(name: str) -> Any:
    # Import each name on first use, so that a program loads only the recipes that it uses.
    if name not in __all__:
        raise AttributeError(f"module 'liferaft.recipes' has no attribute {name!r}")
    module = next((module for module, names in _MODULES.items() if name in names), "errors")
    return getattr(importlib.import_module(f"{__name__}.{module}"), name)


def __dir__() -> list[str]:
    return list(__all__)
