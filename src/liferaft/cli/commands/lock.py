"""`liferaft lock`, `elect` and `locks`: run a command under a lock, and list or release locks."""

import asyncio
from typing import Final

from cyclopts import App

from liferaft.cli import guard
from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.guarded_command import Runner
from liferaft.cli.output import Json, printable, report, table
from liferaft.errors import ConfigurationError
from liferaft.recipes.coordination import Claim, Claims
from liferaft.recipes.errors import LockLost
from liferaft.recipes.helpers.base import log
from liferaft.recipes.helpers.session import AsyncSession

RESTART_PAUSE: Final = 1.0
"""Seconds before `elect` stands for election again, so that a failing command cannot spin."""


def lock(
    name: str,
    /,
    *command: str,
    wait: float | None = None,
    ttl: float = 15.0,
    shared: bool = False,
    size: int | None = None,
    connection: ConnectionOptions = UNSET,
) -> int:
    """Run a command while holding a lock: `liferaft lock deploy -- ./deploy.sh`.

    The command gets the fencing token in LIFERAFT_FENCING_TOKEN, and the signals that this process
    receives. It is stopped, with all its child processes, if the lock is lost or this process is
    killed. Only a command that ends with status 0 may leave processes running. The exit status is
    that of the command, 75 if the lock was not free in time, and 76 if it was lost.

    Parameters
    ----------
    name
        Name of the lock.
    command
        The command and its arguments, after --.
    wait
        Seconds to wait for the lock; with 0, do not wait. By default there is no limit.
    ttl
        Seconds after which the lock is released if this machine fails.
    shared
        Take a read lock, which other readers can hold at the same time.
    size
        Take one of this many places of a semaphore.
    """
    if shared and size is not None:
        raise ConfigurationError("--shared and --size exclude each other: remove one")
    runner = Runner(command, connection, ttl, may_leave=True)

    async def work() -> int:
        async with AsyncSession(connection.client(), ttl=ttl) as session:
            if size is not None:
                holding = session.semaphore(name, size, timeout=wait)
            else:
                holding = (session.read_lock if shared else session.lock)(name, timeout=wait)
            async with holding as grant:
                return await runner.run(grant.token, grant)

    return runner.main(work)


def elect(
    name: str,
    /,
    *command: str,
    value: str = "",
    ttl: float = 15.0,
    connection: ConnectionOptions = UNSET,
) -> int:
    """Keep a command running on one machine: `liferaft elect scheduler -- celery beat`.

    Start this on several machines. The leader runs the command as `liferaft lock` does. When the
    command ends or the leadership is lost, all its processes are stopped, the next machine takes
    over, and this one becomes a candidate again. SIGTERM or Ctrl-C ends it.

    Parameters
    ----------
    name
        Name of the election.
    command
        The command and its arguments, after --.
    value
        Text that other clients see for this leader, such as its address.
    ttl
        Seconds after which another machine takes over if this one fails.
    """
    runner = Runner(command, connection, ttl)

    async def work() -> int:
        async with AsyncSession(connection.client(), ttl=ttl) as session:
            while True:
                try:
                    async with session.lock(name, value=value) as grant:
                        status = await runner.run(grant.token, grant)
                except LockLost:
                    status = guard.LOST
                # A command that cannot be started would win the election and fail again and again.
                if runner.is_stopping or status in (guard.NOT_FOUND, guard.CANNOT_EXECUTE):
                    return status
                reason = "was stopped" if status == guard.LOST else f"ended with status {status}"
                log.warning("the command %s; standing for election again", reason)
                await asyncio.sleep(RESTART_PAUSE)

    return runner.main(work)


locks = App(name="locks", help="List the holders and waiters of all locks, or release a lock.")


@locks.command(name="list")
def show(*, connection: ConnectionOptions = UNSET, json: Json = False) -> int:
    """List the locks, semaphores, elections, registries and barriers, with holders and waiters."""

    async def read() -> list[Claims]:
        async with AsyncSession(connection.client()) as session:
            return await session.claims()

    names = asyncio.run(read())
    rows = [
        (each.name, _kind(claim, each.size), claim.token or "waits", claim.owner, claim.value)
        for each in names
        for claim in (*each.holders, *each.waiters)
    ]
    head = ("NAME", "KIND", "TOKEN", "OWNER", "VALUE")
    report(json, names, table([head, *rows]) if rows else "no lock is held")
    return ExitStatus.OK


locks.default(show)


@locks.command
def release(name: str, /, *, connection: ConnectionOptions = UNSET, json: Json = False) -> int:
    """Take a lock from its holders, so that the next waiter gets it.

    The holders learn this from their next renewal, and stop their work first. So the command can
    take as long as their --ttl. The exit status is 1 if the lock had no holder.

    Parameters
    ----------
    name
        Name of the lock.
    """

    async def revoke() -> list[Claim]:
        async with AsyncSession(connection.client()) as session:
            return await session.force_release(name)

    claims = asyncio.run(revoke())
    owners = printable(", ".join(claim.owner for claim in claims))
    report(json, claims, f"{name} was taken from {owners}" if claims else f"{name} has no holder")
    return ExitStatus.OK if claims else ExitStatus.NEGATIVE


def _kind(claim: Claim, size: int) -> str:
    return f"{claim.kind} of {size}" if claim.kind in ("semaphore", "barrier") else claim.kind
