"""Warnings about actors, queues, quotas and backups, for the status commands and the dashboard.

A warning is a `Problem` of an application. It does not change the health of the nodes. It has names
and counts, but no text of a method's error, because that can contain data.
"""

import asyncio
import shlex
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from contextlib import suppress
from typing import Any, Final, Protocol

from msgspec.structs import replace

from liferaft.actors.mail import VALUE_BYTES_MAX, VOLUME_IS_FULL
from liferaft.actors.status import ActorClassStatus, ActorsStatus, quota_bytes
from liferaft.cluster.status.report import NodeStatus, Problem
from liferaft.errors import InterfaceMismatch, LiferaftError, Unreachable
from liferaft.recipes.queue import JobQueue, QueueStatus
from liferaft.recipes.quota import Quota, QuotaKind
from liferaft.replicated.object_api import query
from liferaft.rpc.runtime.typed_calls import acall
from liferaft.rpc.schema.interface import narrowed

STUCK_SECONDS: Final = 60.0
"""A method that has run for this long causes a warning, and so do mail and jobs that wait."""

FULL_SHARE: Final = 0.9
"""A quota refuses a call that does not fit, so the use of a full one stays below its limit."""

DEAD_SHARE: Final = 0.25
"""Dead letters never expire, so the warning about their share of the quota comes early."""

FAILURES_MIN: Final = 3
"""Fewer failed calls say too little about a class, even if it has had no others."""

QUERIES: Final = {
    "Coordination": ("quota",),
    "KeyValue": ("quota",),
    "JobQueue": ("status", "quota", "dead_usage"),
    "Counter": ("quota",),
    "ActorStore": ("status", "quota", "disk_quota"),
}
"""The recipes that have a quota, each with the only methods that `read_warnings` calls."""


class _Queries(Protocol):
    """The `QUERIES` as the recipes declare them, so that a status need not import their code.

    `JobQueue` is imported anyway, for `QueueStatus`.
    """

    @query
    def status(self, class_name: str = "") -> ActorsStatus: ...

    @query
    def quota(self) -> Quota: ...

    @query
    def disk_quota(self) -> Quota: ...


def warning_queries(recipe: str) -> type[object]:
    """Return an interface with only those methods of a recipe that `read_warnings` calls."""
    return narrowed(JobQueue if recipe == "JobQueue" else _Queries, recipe, QUERIES[recipe])


async def read_warnings(
    hosted: Collection[str], stub_of: Callable[[str], Awaitable[Any]]
) -> list[Problem]:
    """Ask the recipes among the `hosted` objects. A recipe that fails to answer is a warning."""

    async def read(name: str) -> list[Problem]:
        try:
            stub = await stub_of(name)
            status = await acall(stub.status) if name == "ActorStore" else None
            quota = await acall(stub.quota)
            warnings = list(quota_warnings(name, quota, "memory", status))
            if status is not None:
                warnings += quota_warnings(name, await acall(stub.disk_quota), "disk", status)
                warnings += actor_warnings(status)
            elif name == "JobQueue":
                warnings = await _filled_by_dead_letters(stub, quota) or warnings
                warnings += queue_warnings(await acall(stub.status))
        except InterfaceMismatch:
            return []  # A user's class has the name of a recipe, such as Counter.
        except LiferaftError as error:
            text = f"the warnings of {name} could not be read"
            # The text of `Unreachable` advises to start a cluster, but this one has just answered.
            cause = "no node could be reached in time" if type(error) is Unreachable else str(error)
            return [Problem("not_read", facts={"recipe": name}, text=text, cause=cause)]
        return warnings

    names = [name for name in QUERIES if name in hosted]
    warnings = [each for found in await asyncio.gather(*map(read, names)) for each in found]
    # The dashboard shows the first few, so those that concern all classes or queues come first.
    return sorted(warnings, key=lambda each: ("queue" in each.facts, "class" in each.facts))


def backup_warnings(statuses: Iterable[NodeStatus]) -> Iterator[Problem]:
    """Yield a warning for each node that keeps fewer backups than it should."""
    for status in statuses:
        if status.backups is not None and (count := status.backups.deleted_for_space):
            yield Problem(
                "backups_deleted",
                node=status.node_id,
                facts={"directory": status.backups.directory, "count": count},
                text=f"it has deleted old backups because their volume lacks space: {count:,}",
                action=(
                    "enlarge the volume, or move --backup-directory. Otherwise lower --backup-keep,"
                    " which deletes the oldest backups"
                ),
                section="a-disk-is-full-or-slow",
            )


def quota_warnings(
    recipe: str, quota: Quota, kind: QuotaKind = "memory", actors: ActorsStatus | None = None
) -> Iterator[Problem]:
    """Yield a warning if a quota of a recipe is full or nearly full.

    For a quota of the `actors`, it names the class that uses most.
    """
    if quota.used_bytes >= FULL_SHARE * quota.limit_bytes:
        warning = _quota_warning(recipe, quota, kind)
        if actors is not None and actors.classes:
            class_bytes, name = max((quota_bytes(each, kind), each.name) for each in actors.classes)
            warning = replace(
                warning,
                cause=f"{warning.cause}; {name} uses {class_bytes:,} bytes",
                action=(
                    f"if each node has free space, raise the quota with `{warning.command}`."
                    " Otherwise shrink or delete large actors whose data you no longer need"
                ),
                command=f"{_command('keys', name)} --largest --by {kind}",
            )
        yield warning


def _quota_warning(recipe: str, quota: Quota, kind: QuotaKind) -> Problem:
    used_bytes = quota.used_bytes
    limit_bytes = quota.limit_bytes
    level = "full" if used_bytes >= limit_bytes else "nearly full"
    if used_bytes < FULL_SHARE * limit_bytes:
        level = "filling up"
    option = " --disk" if kind == "disk" else ""
    return Problem(
        "quota_full",
        facts={
            "recipe": recipe,
            "quota": kind,
            "used_bytes": used_bytes,
            "limit_bytes": limit_bytes,
        },
        text=f"the {kind} quota of {recipe} is {level}",
        cause=f"it uses {used_bytes:,} of {limit_bytes:,} bytes, and refuses what does not fit",
        action="raise the quota if each node has free space, or delete data you no longer need",
        command=f"liferaft quota {recipe} SIZE{option}",
        section="a-quota-is-full",
    )


async def _filled_by_dead_letters(stub: JobQueue, quota: Quota) -> list[Problem]:
    """Return the warning about the quota of `JobQueue` if dead letters use much of it."""
    count = dead_bytes = 0
    if quota.used_bytes >= DEAD_SHARE * quota.limit_bytes:
        with suppress(InterfaceMismatch):  # A node of 0.1.0 lacks this query.
            count, dead_bytes = await acall(stub.dead_usage)
    if not count or dead_bytes < DEAD_SHARE * quota.limit_bytes:
        return []
    warning = _quota_warning("JobQueue", quota, "memory")
    cause = f"{warning.cause}; about {dead_bytes:,} are in {_letters(count)}, and none expires"
    action = (
        "correct the cause of the dead letters and run `liferaft queue retry NAME --all`, or delete"
        " them for good with `liferaft queue drop NAME --all`. If each node has free space, you can"
        f" also raise the quota with `{warning.command}`"
    )
    return [replace(warning, cause=cause, action=action, command="liferaft queue list")]


def queue_warnings(queues: Iterable[QueueStatus]) -> Iterator[Problem]:
    """Yield a warning for each queue that has dead letters, and for each that lacks a worker."""
    for each in queues:
        name = each.counts.queue
        if count := each.counts.dead:
            # Without "--", the command would take such a name for an option.
            arguments = ["--", name] if name.startswith("-") else [name]
            yield Problem(
                "dead_jobs",
                facts={"queue": name, "count": count},
                text=f"the queue {name} has {_letters(count)}",
                action="correct the cause, and then retry each letter. A dropped one never runs",
                command=shlex.join(["liferaft", "queue", "dead", *arguments]),
                section="jobs-fail-or-a-schedule-is-overdue",
            )
        if not each.workers and each.stalled_seconds >= STUCK_SECONDS:
            work = shlex.join(["liferaft", "queue", "work", name, "--", "COMMAND"])
            yield Problem(
                "jobs_wait",
                facts={"queue": name, "count": each.counts.ready},
                text=f"jobs of the queue {name} have waited for {each.stalled_seconds:,.0f} s",
                cause="it has no worker",
                action=f"start a worker with `Jobs.work` or `{work}`",
                section="jobs-wait",
            )


def actor_warnings(status: ActorsStatus) -> Iterator[Problem]:
    """Yield at most one warning of each kind for each class."""
    if status.is_volume_full:
        yield Problem(
            "volume_full",
            text="commands that grow an actor are refused",
            cause=VOLUME_IS_FULL,
            action=(
                "free space on the nodes that lack it. If only the leader does, transfer the"
                " leadership. Otherwise delete actors whose data you no longer need. Growth"
                " continues by itself once the nodes have more free space than their reserve"
            ),
            section="actors-cannot-grow",
        )
    for check in (
        _failing_calls,
        _waiting_mail,
        _dead_letters,
        _failing_actors,
        _stuck_method,
        _large_actor,
    ):
        for stats in status.classes:
            yield from check(stats, status)


def _failing_calls(stats: ActorClassStatus, _: ActorsStatus) -> Iterator[Problem]:
    count = stats.recent_failures
    calls = stats.recent_calls
    if count >= FAILURES_MIN and count > calls / 2:
        yield Problem(
            "calls_failing",
            facts={"class": stats.name, "count": count, "calls": calls},
            text=f"calls of {stats.name} are failing: {count} of the last {calls}",
            action=(
                "read the error (the workers' logs have its traceback), and correct its cause or"
                " undo the last deployment. If callers expect the exception, declare it with"
                " @liferaft.raises. The warning can stay for a minute after the last failure"
            ),
            command=_command("status", stats.name),
            section="calls-of-actors-fail",
        )


def _waiting_mail(stats: ActorClassStatus, _: ActorsStatus) -> Iterator[Problem]:
    name = stats.name
    if not stats.workers and (stats.mails or stats.retrying):
        yield Problem(
            "no_worker",
            facts={"class": name},
            text=f"no worker runs {name}, so its mail waits",
            action="start a worker",
            command=shlex.join(["liferaft", "worker", f"MODULE:{name}"]),
            section="mail-of-actors-waits",
        )
    elif stats.waiting_seconds >= STUCK_SECONDS:
        yield Problem(
            "mail_waits",
            facts={"class": name},
            text=f"mail of {name} has waited for {stats.waiting_seconds:,.0f} s",
            action="check whether its workers or one actor are busy, or the workers are too old",
            command=_command("status", name),
            section="mail-of-actors-waits",
        )


def _dead_letters(stats: ActorClassStatus, _: ActorsStatus) -> Iterator[Problem]:
    if count := stats.dead_letters:
        yield Problem(
            "dead_letters",
            facts={"class": stats.name, "count": count},
            text=f"{stats.name} has {_letters(count)}",
            action="correct the cause, and then retry each letter. A dropped one never runs",
            command=_command("dead", stats.name),
            section="actors-have-dead-letters",
        )


def _failing_actors(stats: ActorClassStatus, status: ActorsStatus) -> Iterator[Problem]:
    if count := stats.retrying:
        mails = "mail is" if count == 1 else "mails are"
        # The store keeps only the text of an error, so a missing method counts like any other.
        own = (each for each in status.failing if each.class_name == stats.name)
        methods = sorted({each.method for each in own if each.next_wall is not None})
        # A client can choose the name of a message's method.
        named = f" ({', '.join(f'{each!r:.80}' for each in methods)})" if methods else ""
        yield Problem(
            "actors_failing",
            facts={"class": stats.name, "count": count, "methods": methods},
            text=f"actors of {stats.name} are failing: {count:,} {mails} being retried{named}",
            action=(
                "read the errors, and correct their cause. If a deployment has renamed or removed"
                " the method, put it back until its messages and timers have run. Let it check the"
                " state first: a timer that was cancelled only under the new name still runs"
            ),
            command=_command("status", stats.name),
            section="actors-are-failing",
        )


def _stuck_method(stats: ActorClassStatus, status: ActorsStatus) -> Iterator[Problem]:
    name = stats.name
    longest = next((each for each in status.running if each.class_name == name), None)
    if longest is not None and longest.seconds >= STUCK_SECONDS:
        subject = f"{name}[{longest.key!r}].{longest.method}"
        yield Problem(
            "method_stuck",
            facts={"class": name, "key": longest.key, "worker": longest.worker},
            text=f"{subject} has run for {longest.seconds:,.0f} s on {longest.worker}",
            action=(
                "if it is stuck, end the worker with `kill -9`; "
                "start it with --time-limit and --processes 2. Its unfinished methods can then run"
                " again, and repeat their effects outside of the cluster"
            ),
            section="a-method-of-an-actor-is-stuck",
        )


def _large_actor(stats: ActorClassStatus, status: ActorsStatus) -> Iterator[Problem]:
    name = stats.name
    if largest := next((each for each in status.large if each.class_name == name), None):
        percent = 100 * largest.size_bytes // VALUE_BYTES_MAX
        yield Problem(
            "actor_large",
            facts={"class": name, "key": largest.key, "size_bytes": largest.size_bytes},
            text=f"{name}[{largest.key!r}] is near its size limit, at {percent} %",
            action="keep a growing list in a liferaft.History, spread the data over more actors,"
            " or remove data that you no longer need",
            command=_command("status", name),
            section="an-actor-is-near-its-size-limit",
        )


def _letters(count: int) -> str:
    return f"{count:,} dead {'letter' if count == 1 else 'letters'}"


def _command(action: str, class_name: str) -> str:
    return shlex.join(["liferaft", "actors", action, class_name])
