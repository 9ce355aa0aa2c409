"""`Session` and `AsyncSession`: locks, semaphores, elections, registries and barriers.

The helper opens a session of `Coordination`, and renews it. If the session is lost, all its grants
are lost. The helper then opens a new one for the claims that wait, for registrations, and for later
calls. One helper is enough for a process.
"""

import asyncio
import itertools
import os
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TypeVar

from typing_extensions import override

from liferaft.client.client import stand_in_for
from liferaft.recipes.coordination import TTL_MIN, Claim, Claims, Coordination, Kind
from liferaft.recipes.errors import LockLost, check_duration, check_name
from liferaft.recipes.helpers.base import (
    TEMPORARY,
    AsyncHelper,
    Cluster,
    call_handler,
    log,
    pause_after,
    persist,
)
from liferaft.recipes.helpers.blocking import (
    Blocking,
    blocking,
    blocking_context,
    blocking_iterator,
)
from liferaft.recipes.helpers.candidacy import Candidacy, inside_election
from liferaft.recipes.helpers.grant import Grant, Renewal, State, guarded_by, lose
from liferaft.recipes.helpers.lock import AsyncLock, Lock, current_owner, owned_by_thread
from liferaft.rpc.client.watch import watch
from liferaft.rpc.runtime.typed_calls import acall
from liferaft.system.durations import Duration, seconds_of
from liferaft.system.iteration import never_cut_short

ResultT = TypeVar("ResultT")


@dataclass
class _Open:
    """One session in the cluster, with its claims by number."""

    id: int
    stub: Coordination
    renewal: Renewal = field(init=False)
    claims: "dict[int, _Held]" = field(default_factory=dict)


class _Held(Grant):
    def __init__(self, session: _Open, number: int, name: str, kind: Kind) -> None:
        super().__init__(0, session.renewal, f"the claim to {name!r}", LockLost)
        self.session = session
        self.number = number
        self.name = name
        self.kind: Kind = kind
        self.acquirer: object = None
        """The task or thread that has called `acquire`, or None for a block."""
        self.owner: object = None
        """The task or thread that has taken the lock, in either way."""
        self.reentries = 0
        self.has_warned = False


class AsyncSession(AsyncHelper[Coordination]):
    """Locks, semaphores, elections, registries and barriers for asyncio.

    If a grant is lost, the body of its `async with` is cancelled, and the statement raises
    `LockLost`.

    The helper connects at its first call. Its methods can also raise the errors of any remote call,
    such as `Unreachable` or `CommandTimedOut`: see docs/explanation/delivery.md.

    Args:
        cluster: the addresses of the nodes, or a `liferaft.Client`; by default the configured ones.
        ttl: seconds after which the cluster ends the session without a renewal. It is the longest
            wait for a lock whose holder has died.
        on_state: called on the event loop with each new `state`. It must not block.

    Raises:
        BadInput: if `ttl` is out of range. The least is 0.1.
        ConfigurationError: if a setting of the client is invalid.
    """

    def __init__(
        self,
        cluster: Cluster = "",
        *,
        ttl: Duration = 15.0,
        on_state: Callable[[State], object] | None = None,
    ) -> None:
        ttl = check_duration("ttl", ttl, TTL_MIN)
        super().__init__(Coordination, cluster)
        self._ttl = ttl
        self._on_state = on_state
        self._session: _Open | None = None
        self._abandoned: _Open | None = None
        self._opening = asyncio.Lock()
        self._numbers = itertools.count(1)
        self._reentrant: dict[tuple[str, object], _Held] = {}
        self._registrations: dict[str, asyncio.Task[None]] = {}

    @override
    def _reset(self) -> None:
        # The work of an ended loop is over, but that loop could not send its last releases.
        is_abandoned = self._pid == os.getpid() and not self._is_closed
        self._abandoned = (self._session or self._abandoned) if is_abandoned else None
        super()._reset()
        self._session = None
        self._opening = asyncio.Lock()
        self._reentrant = {}
        self._registrations = {}

    @override
    def _change_cluster(self) -> None:
        super()._change_cluster()
        self._abandoned = None  # In this cluster, its id may be that of another client's session.

    @property
    def state(self) -> State:
        """The state of the session, which is "lost" before the first claim.

        In the state "suspended", a renewal is overdue, but the grants are still valid.
        """
        return "lost" if self._session is None else self._session.renewal.state

    @override
    async def close(self) -> None:
        """End the session, which releases all its claims at once.

        If another task or thread still holds a grant, that grant is lost. The session then runs out
        instead, so that the work has the time to stop.
        """
        self._adopt_loop()
        if self._abandoned is not None and not self._is_closed:
            await self._deliver(self._close_abandoned)
        session, self._session = self._session, None
        self._is_closed = True
        for task in self._registrations.values():
            task.cancel()
        try:
            if session is not None and self._stub is not None and session.renewal.seconds_left:
                session.renewal.stop()
                # A claim that waits (token 0) and a registration protect no work, so they are no
                # reason to keep the session. Nor is a lock that the closing task has acquired.
                if not any(
                    held.token and held.kind != "member" and held.acquirer != current_owner()
                    for held in session.claims.values()
                ):
                    await self._deliver(partial(acall, self._stub.close, session.id), 0)
        finally:
            await super().close()

    # Locks.

    def lock(
        self,
        name: str,
        *,
        timeout: Duration | None = None,
        value: str = "",
        reentrant: bool = False,
    ) -> AsyncLock:
        """Make a lock that has one holder. Clients get it in the order in which they asked.

        Args:
            name: the name of the lock, of 1 to 256 characters.
            timeout: seconds to wait for each grant, after which a `with` statement raises
                `NotGranted`. With 0 it does not wait, and None sets no limit.
            value: up to 1,024 characters, which `members` shows to other clients.
            reentrant: whether a task or thread that already holds the lock in this way gets the
                same grant again, instead of waiting for itself. Do not use it if the thread or task
                serves other requests while it holds the lock, because they would get the lock too.

        Returns:
            The lock, which is not held yet. Take it in a `with` statement, or with `acquire`.
        """
        return self._lock(name, "lock", 1, value, timeout, is_reentrant=reentrant)

    def write_lock(self, name: str, *, timeout: Duration | None = None) -> AsyncLock:
        """Make a lock for one writer. This is `lock`, under the name that fits `read_lock`.

        Args:
            name: the name of the lock, of 1 to 256 characters.
            timeout: seconds to wait for each grant, after which a `with` statement raises
                `NotGranted`. With 0 it does not wait, and None sets no limit.

        Returns:
            The lock, which is not held yet. Take it in a `with` statement, or with `acquire`.
        """
        return self.lock(name, timeout=timeout)

    def read_lock(self, name: str, *, timeout: Duration | None = None) -> AsyncLock:
        """Make a lock that readers hold together. A reader waits behind an earlier writer.

        Args:
            name: the name of the lock, of 1 to 256 characters.
            timeout: seconds to wait for each grant, after which a `with` statement raises
                `NotGranted`. With 0 it does not wait, and None sets no limit.

        Returns:
            The lock, which is not held yet. Take it in a `with` statement, or with `acquire`.
        """
        return self._lock(name, "read", 1, "", timeout)

    def semaphore(self, name: str, size: int, *, timeout: Duration | None = None) -> AsyncLock:
        """Make a lock that a limited number of clients hold together.

        Args:
            name: the name of the semaphore, of 1 to 256 characters.
            size: the number of places, up to 5,000. Taking one raises `BadInput` if other clients
                use another size.
            timeout: seconds to wait for each place, as in `lock`.

        Returns:
            The lock, which is not held yet. Take it in a `with` statement, or with `acquire`.
        """
        return self._lock(name, "semaphore", size, "", timeout)

    def _lock(
        self,
        name: str,
        kind: Kind,
        size: int,
        value: str,
        timeout: Duration | None,
        *,
        is_reentrant: bool = False,
    ) -> AsyncLock:
        async def take(seconds: float | None, acquirer: object) -> Grant:
            self._check_open()
            owner = acquirer or current_owner()
            key = name, owner
            if is_reentrant and (held := self._reentrant.get(key)):
                held.check()
                held.reentries += 1
                return held
            if kind == "lock" and seconds != 0:
                self._warn_if_held_by(owner, name)
            held = await self._acquire(name, kind, size, value, seconds)
            held.owner = owner
            held.acquirer = acquirer
            if is_reentrant:
                self._reentrant[key] = held
            return held

        return AsyncLock(name, timeout, take, self._give_back)

    def _warn_if_held_by(self, owner: object, name: str) -> None:
        # This is no error, because another thread or task may release the lock.
        for held in list(self._session.claims.values()) if self._session else ():
            is_own = held.name == name and held.kind == "lock" and held.owner == owner
            if is_own and not (held.is_lost or held.has_warned):
                held.has_warned = True
                log.warning(
                    "this thread or task waits for the lock %r, which it has taken itself. If it"
                    " took the lock for another request, use `async def` and AsyncSession: with"
                    " `reentrant=True`, requests would lose updates. For nested blocks, see"
                    " docs/guides/recipes/locks-elections-and-registries.md",
                    name,
                )

    async def _give_back(self, held: Grant) -> None:
        assert isinstance(held, _Held)
        if held.reentries:
            held.reentries -= 1
        else:
            self._reentrant = {k: each for k, each in self._reentrant.items() if each is not held}
            await self._release(held)

    # Elections.

    async def lead(
        self,
        name: str,
        function: Callable[[Grant], Awaitable[ResultT]],
        *,
        value: str = "",
        timeout: Duration | None = None,
    ) -> ResultT:
        """Become the leader, await `function(grant)`, resign, and return the function's result.

        If the leadership is lost, the function is cancelled, and the client stands for election
        again. The function runs in a task of its own, so it does not hold its caller's reentrant
        locks.

        If a worker of this process stops for SIGTERM, the client leaves the election, and this call
        is cancelled when the worker has ended.

        Args:
            name: the name of the election.
            function: the leader's work. It gets the `Grant`, and begins anew after each election
                that this client wins.
            value: up to 1,024 characters, such as an address, which `leader` shows to other
                clients.
            timeout: seconds to wait in each election. With 0 the call does not wait. With None it
                waits without a limit, also through outages.

        Returns:
            The result of the function. If it fails, its exception is raised.

        Raises:
            NotGranted: if this client is not elected within `timeout`.
            BadInput: if an argument is out of range, or the name is in use with another kind or
                size.
            LimitReached: if the session, the name or the quota has no room for another claim.
        """
        stand_in = stand_in_for(self._given)
        candidacy = Candidacy(name)
        with candidacy.observing():
            while True:
                grant = await candidacy.win(partial(self._acquire, name, "lock", 1, value, timeout))
                try:
                    async with guarded_by(grant):
                        result: ResultT = await call_handler(function, grant, is_attempt=False)
                        return result
                except LockLost:
                    if not grant.is_lost:
                        raise  # The function has lost another lock.
                    if stand_in_for(self._given) is not stand_in:
                        raise  # A test has begun or ended: this would be another cluster.
                    if not candidacy.has_signal:
                        log.warning("lost the leadership of %r; standing for election again", name)
                finally:
                    await self._release(grant)

    async def leader(self, name: str) -> Claim | None:
        """Look up the present leader of an election.

        Args:
            name: the name of the election.

        Returns:
            The leader's claim with its `value`, or None if there is no leader.

        Raises:
            BadInput: if the name is empty, or has more than 256 characters.
        """
        return next((each for each in await self.members(name) if each.kind != "server"), None)

    async def proclaim(self, grant: Grant, value: str) -> None:
        """Change the value that other clients see for a grant.

        Args:
            grant: a lock or a leadership of this session.
            value: up to 1,024 characters.

        Raises:
            LockLost: if the grant is lost.
            BadInput: if the value is too long.
            QuotaExceeded: if the quota has no room for a longer value.
        """
        grant.check()
        assert isinstance(grant, _Held), "the grant must come from a session"
        stub = await self._connected()
        await acall(stub.proclaim, grant.session.id, grant.name, grant.token, value)

    # Registries.

    async def register(
        self, name: str, value: str = "", *, timeout: Duration | None = None
    ) -> None:
        """Be one of the `members` of `name` until `unregister` or `close`.

        After a lost session the helper registers again. A second call replaces the registration.

        Args:
            name: the name of the registry.
            value: up to 1,024 characters, such as an address, which `members` shows.
            timeout: seconds to wait for the cluster. With 0 the call makes one attempt, and None
                sets no limit.

        Raises:
            NotGranted: if the cluster was reached, but has not registered the client within
                `timeout`.
            BadInput: if an argument is out of range, or the name is in use with another kind or
                size.
            LimitReached: if the session, the name or the quota has no room for another claim.
        """

        async def stay(held: _Held) -> None:
            try:
                while True:
                    with suppress(LockLost):
                        async with guarded_by(held):
                            await asyncio.Event().wait()
                    # The session may still live, as after a forced release. The old claim would
                    # then stay until the cluster's timer removes it.
                    await self._release(held)
                    held = await self._acquire(name, "member", 1, value, None)
            finally:
                await self._release(held)

        # Claim before the old registration ends, so that the member is never missing.
        held = await self._acquire(name, "member", 1, value, timeout)
        old = self._registrations.get(name)
        self._registrations[name] = self._start(stay(held))
        await _stop(old)

    async def unregister(self, name: str) -> None:
        """End the registration under this name, if there is one.

        Args:
            name: the name that was passed to `register`.
        """
        self._adopt_loop()
        await _stop(self._registrations.pop(name, None))

    async def members(self, name: str) -> list[Claim]:
        """List the members of a registry, or the holders of any other name.

        Args:
            name: the name of a registry, a lock, a semaphore or an election.

        Returns:
            Their claims, the oldest first. Waiting clients are left out. Servers that are
            registered under the name come last, with the `kind` "server".

        Raises:
            BadInput: if the name is empty, or has more than 256 characters.
        """
        check_name("the name", name)
        return await acall((await self._connected()).holders, name)

    @never_cut_short
    async def watch(self, name: str) -> AsyncGenerator[list[Claim], None]:
        """Follow the `members` of a name, also through outages.

        Args:
            name: the name of a registry, a lock, a semaphore or an election.

        Yields:
            The present members, and then all members after each change. A brief state may be
            skipped.

        Raises:
            BadInput: if the name is empty, or has more than 256 characters.
        """
        check_name("the name", name)
        changes = watch((await self._connected(None)).holders, name)
        while True:
            yield await persist(changes.__anext__)

    # Barriers.

    async def barrier(self, name: str, size: int, *, timeout: Duration | None = None) -> None:
        """Wait until `size` clients wait here. A client whose session has ended does not count.

        Args:
            name: the name of the barrier.
            size: the number of clients that pass together, up to 5,000.
            timeout: seconds to wait for the others. With 0 the call does not wait. With None it
                waits without a limit, also through outages.

        Raises:
            NotGranted: if too few clients have come within `timeout`.
            BadInput: if an argument is out of range, or the name is in use with another kind or
                size.
            LimitReached: if the session, the name or the quota has no room for another claim.
        """
        await self._release(await self._acquire(name, "barrier", size, "", timeout))

    @asynccontextmanager
    async def double_barrier(
        self, name: str, size: int, *, timeout: Duration | None = None
    ) -> AsyncIterator[Grant]:
        """Enter as with `barrier`. At the end, wait until the others have left or have died.

        Args:
            name: the name of the barrier.
            size: the number of clients that enter together, up to 5,000.
            timeout: seconds for each of the two waits. With 0 the call does not wait. With None it
                waits without a limit, also through outages.

        Returns:
            A context manager that gives the `Grant`. All participants have the same token.

        Raises:
            NotGranted: if the others have not come, or have not left, within `timeout`.
            LockLost: if the grant is lost during the block.
            BadInput: if an argument is out of range, or the name is in use with another kind or
                size.
            LimitReached: if the session, the name or the quota has no room for another claim.
        """
        timeout = seconds_of(timeout)
        async with self._lock(name, "barrier", size, "", timeout) as grant:
            yield grant
        # The participants of one passage share a token, so it is held until the last has left.
        async with self._waiting_for(f"the end of {name!r}", timeout) as stub:
            changes = watch(stub.is_held, name, grant.token)
            while timeout != 0 and await persist(changes.__anext__):
                pass

    # For resources and operators.

    async def is_held(self, name: str, token: int) -> bool:
        """Ask the cluster whether a fencing token is still valid.

        Args:
            name: the name of the lock, semaphore or election.
            token: the `token` of any client's grant.

        Returns:
            Whether this token holds the name now.
        """
        return await acall((await self._connected()).is_held, name, token)

    async def claims(self) -> list[Claims]:
        """List the claims of all clients, as `liferaft locks` does.

        Returns:
            Each name that is in use, with its holders and waiters.
        """
        stub = await self._connected()
        found: list[Claims] = []
        while page := await acall(stub.names, found[-1].name if found else ""):
            found += page
        return found

    async def force_release(self, name: str) -> list[Claim]:
        """Take a name from its holders, and wait until they are gone.

        That takes up to their `ttl`, so that they can stop their work first.

        Args:
            name: the name of a registry, a lock, a semaphore or an election.

        Returns:
            The claims that have ended; none if the name was free.
        """
        stub = await self._connected()
        revoked = await acall(stub.revoke, name)
        # The name may never be free, because a waiter gets it at once. So wait for these tokens.
        tokens = {claim.token for claim in revoked}
        changes = watch(stub.holders, name)
        while tokens.intersection(claim.token for claim in await persist(changes.__anext__)):
            pass
        return revoked

    # Claims.

    async def _acquire(
        self, name: str, kind: Kind, size: int, value: str, timeout: Duration | None
    ) -> _Held:
        timeout = seconds_of(timeout)
        async with self._waiting_for(repr(name), timeout) as stub:
            while True:
                try:
                    held = _Held(await self._open(stub), next(self._numbers), name, kind)
                    await self._claim(stub, held, size, value, may_wait=timeout != 0)
                except LockLost:
                    continue  # The session was lost during the wait: claim again.
                except TEMPORARY as error:
                    if timeout == 0:
                        raise
                    await pause_after(error)
                else:
                    return held

    async def _claim(
        self, stub: Coordination, held: _Held, size: int, value: str, *, may_wait: bool
    ) -> None:
        identity = held.session.id, held.number
        held.session.claims[held.number] = held
        arguments = *identity, held.name, held.kind, size, value, may_wait
        try:
            async with guarded_by(held):
                # Repeating is safe: a claim with the same number keeps its place in the queue.
                held.token = await persist(lambda: acall(stub.claim, *arguments))
                if not held.token:
                    held.token = await persist(watch(stub.granted, *identity).__anext__)
        except BaseException:
            # Without a release, a cancelled claim could be granted, and would then hold the name
            # until the session ends.
            await self._release(held)
            raise

    async def _release(self, held: _Held) -> None:
        # The holder must see the loss before the cluster can grant the name to another client.
        lose(held)
        stub = held.session.stub
        session = held.session
        # Another stub means that the claim belongs to the parent process, or to an ended loop.
        self._adopt_loop()
        if session.claims.pop(held.number, None) and stub is self._stub and not self._is_closed:
            await self._deliver(partial(acall, stub.release, session.id, held.number))

    # The session.

    async def _open(self, stub: Coordination) -> _Open:
        # Concurrent claims must share one session, because `close` ends only the current one.
        async with self._opening:
            self._check_open()
            await self._close_abandoned()
            if self._session is None or not self._session.renewal.seconds_left:
                if self._session is not None:
                    # After a pause, the old renewal may not have noticed its end yet. Its loss must
                    # be reported before the new session is "connected".
                    self._session.renewal.set_state("lost")
                process = self._client.process
                began = process.monotonic()
                ttl = process.lease_seconds(self._ttl)
                opened = await acall(stub.open, process.new_name(), ttl)
                session = _Open(opened, stub)
                session.renewal = self._keep(self._ttl, began, partial(self._renew, stub, session))
                session.renewal.on_state = partial(self._report, session)
                self._session = session
                self._report(session, "connected")
            return self._session

    async def _close_abandoned(self) -> None:
        if (session := self._abandoned) is not None:
            await acall((await self._connected()).close, session.id)
            self._abandoned = None

    async def _renew(self, stub: Coordination, session: _Open) -> None:
        # The reply lists the claims that were released by force. The session itself continues.
        for number in await acall(stub.renew, session.id):
            if number in session.claims:
                lose(session.claims[number])

    def _report(self, session: _Open, state: State) -> None:
        if state != "connected" and not (self._is_closed or session.renewal.task.cancelling()):
            log.warning("session %d is %s", session.id, state)
        if self._on_state is not None:
            # A separate callback keeps an exception of the user's function out of the renewal.
            asyncio.get_running_loop().call_soon(self._on_state, state)


async def _stop(task: asyncio.Task[None] | None) -> None:
    if task is not None:
        await asyncio.sleep(0)  # A task that has not started would skip its cleanup.
        task.cancel()
        await asyncio.wait([task])


class Session(Blocking[AsyncSession]):
    """Locks, semaphores, elections, registries and barriers for blocking code.

    Blocking code cannot be cancelled, so it must call `grant.check()` or `grant.wait_lost(seconds)`
    between its steps. If the grant was lost in a `with` block, the statement raises `LockLost` at
    its end. Threads can share a session.

    The helper connects at its first call. Its methods can also raise the errors of any remote call,
    such as `Unreachable` or `CommandTimedOut`: see docs/explanation/delivery.md.

    Args:
        cluster: the addresses of the nodes, or a `liferaft.Client`; by default the configured ones.
        ttl: seconds after which the cluster ends the session without a renewal. It is the longest
            wait for a lock whose holder has died.
        on_state: called on the event loop with each new `state`. It must not block.

    Raises:
        BadInput: if `ttl` is out of range. The least is 0.1.
        ConfigurationError: if a setting of the client is invalid.
    """

    def __init__(
        self,
        cluster: Cluster = "",
        *,
        ttl: Duration = 15.0,
        on_state: Callable[[State], object] | None = None,
    ) -> None:
        super().__init__(partial(AsyncSession, cluster, ttl=ttl, on_state=on_state))

    @property
    def state(self) -> State:
        """The state of the session; see `AsyncSession.state`."""
        return self._helper.state

    def lead(
        self,
        name: str,
        function: Callable[[Grant], ResultT],
        *,
        value: str = "",
        timeout: Duration | None = None,
    ) -> ResultT:
        """Become the leader, call `function(grant)`, resign, and return the function's result.

        When `grant.is_lost` becomes true, the function must return or raise `LockLost`. The client
        then stands for election again.

        If a worker of this process stops for SIGTERM, the client leaves the election, and this call
        raises `SystemExit` when the worker has ended.

        Args:
            name: the name of the election.
            function: the leader's work. It gets the `Grant`, and begins anew after each election
                that this client wins.
            value: up to 1,024 characters, such as an address, which `leader` shows to other
                clients.
            timeout: seconds to wait in each election. With 0 the call does not wait. With None it
                waits without a limit, also through outages.

        Returns:
            The result of the function. If it fails, its exception is raised.

        Raises:
            NotGranted: if this client is not elected within `timeout`.
            BadInput: if an argument is out of range, or the name is in use with another kind or
                size.
            LimitReached: if the session, the name or the quota has no room for another claim.
        """
        with inside_election(name):  # The function runs on this thread, and in its context.
            return self._call_back(
                lambda session, call: session.lead(name, call, value=value, timeout=timeout),
                function,
            )

    @override
    def close(self) -> None:
        """End the session, which releases all its claims at once.

        If another thread still holds a grant, that grant is lost. The session then runs out
        instead, so that the work has the time to stop.
        """
        with owned_by_thread():
            super().close()

    def lock(
        self,
        name: str,
        *,
        timeout: Duration | None = None,
        value: str = "",
        reentrant: bool = False,
    ) -> Lock:
        """Make a lock that has one holder. Clients get it in the order in which they asked.

        Args:
            name: the name of the lock, of 1 to 256 characters.
            timeout: seconds to wait for each grant, after which a `with` statement raises
                `NotGranted`. With 0 it does not wait, and None sets no limit.
            value: up to 1,024 characters, which `members` shows to other clients.
            reentrant: whether a task or thread that already holds the lock in this way gets the
                same grant again, instead of waiting for itself. Do not use it if the thread or task
                serves other requests while it holds the lock, because they would get the lock too.

        Returns:
            The lock, which is not held yet. Take it in a `with` statement, or with `acquire`.
        """
        return Lock(
            self,
            partial(
                AsyncSession.lock, name=name, timeout=timeout, value=value, reentrant=reentrant
            ),
        )

    def write_lock(self, name: str, *, timeout: Duration | None = None) -> Lock:
        """Make a lock for one writer. This is `lock`, under the name that fits `read_lock`.

        Args:
            name: the name of the lock, of 1 to 256 characters.
            timeout: seconds to wait for each grant, after which a `with` statement raises
                `NotGranted`. With 0 it does not wait, and None sets no limit.

        Returns:
            The lock, which is not held yet. Take it in a `with` statement, or with `acquire`.
        """
        return self.lock(name, timeout=timeout)

    def read_lock(self, name: str, *, timeout: Duration | None = None) -> Lock:
        """Make a lock that readers hold together. A reader waits behind an earlier writer.

        Args:
            name: the name of the lock, of 1 to 256 characters.
            timeout: seconds to wait for each grant, after which a `with` statement raises
                `NotGranted`. With 0 it does not wait, and None sets no limit.

        Returns:
            The lock, which is not held yet. Take it in a `with` statement, or with `acquire`.
        """
        return Lock(self, partial(AsyncSession.read_lock, name=name, timeout=timeout))

    def semaphore(self, name: str, size: int, *, timeout: Duration | None = None) -> Lock:
        """Make a lock that a limited number of clients hold together.

        Args:
            name: the name of the semaphore, of 1 to 256 characters.
            size: the number of places, up to 5,000. Taking one raises `BadInput` if other clients
                use another size.
            timeout: seconds to wait for each place, as in `lock`.

        Returns:
            The lock, which is not held yet. Take it in a `with` statement, or with `acquire`.
        """
        return Lock(self, partial(AsyncSession.semaphore, name=name, size=size, timeout=timeout))

    leader = blocking(AsyncSession.leader)
    proclaim = blocking(AsyncSession.proclaim)
    register = blocking(AsyncSession.register)
    unregister = blocking(AsyncSession.unregister)
    members = blocking(AsyncSession.members)
    watch = blocking_iterator(AsyncSession.watch)
    barrier = blocking(AsyncSession.barrier)
    double_barrier = blocking_context(AsyncSession.double_barrier)
    is_held = blocking(AsyncSession.is_held)
    claims = blocking(AsyncSession.claims)
    force_release = blocking(AsyncSession.force_release)
