"""`Coordination`: sessions, and their claims to names. `Session` is its helper for clients.

Locks, semaphores, elections, registries and barriers are one structure. A session *claims* a name,
and the claims to a name are granted in the order of their arrival, as far as the kind of the claim
allows. Each grant gets a greater fencing token than all earlier ones. When a session is not renewed
in time, a timer removes it with all its claims.

A client may be paused for longer than its session lasts, continue, and still act as the holder. No
lock can prevent that, but the protected resource can: it rejects a token that is smaller than one
that it has seen (`Fence`). See Burrows, "The Chubby lock service" (2006), section 2.4.

A name also has *servers*, to which stubs of "name:NAME" send their calls. Registering one needs a
role. Any client can use any session, so a server has its own lease instead. No method without a
role adds, changes or removes a server, and claims keep it out only by filling the quota.
"""

from dataclasses import dataclass
from itertools import islice
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from liferaft.errors import BadInput, LimitReached, NotYet, QuotaExceeded, Refused
from liferaft.levels import EXACT_REMOVAL_LEVEL
from liferaft.recipes import table
from liferaft.recipes.errors import (
    LockLost,
    NotGranted,
    StaleToken,
    check_limit,
    check_name,
    check_range,
    check_seconds,
)
from liferaft.recipes.quota import MIB, Quota, text_bytes
from liferaft.replicated.object_api import (
    Gauge,
    after,
    cancel_timer,
    changed,
    depends_on,
    generation,
    has_rules_of,
    query,
)
from liferaft.rpc.schema.decorators import raises, role

Kind = Literal["lock", "read", "semaphore", "member", "barrier"]
"""A "lock" has one holder, or any number of holders of the kind "read". A "semaphore" has up to
`size` holders. Every "member" is granted at once. A "barrier" grants `size` claims together."""

TTL_MIN: Final = 0.1
VALUE_CHARACTERS_MAX: Final = 1024
SESSIONS_MAX: Final = 100_000
SESSION_CLAIMS_MAX: Final = 500
"""The end of a session releases all its claims in one step, which must be short."""
NAME_CLAIMS_MAX: Final = 5000
NAMES_PER_PAGE: Final = 500
QUOTA_BYTES: Final = 32 * MIB
"""The default for all claims together."""

_CLAIM_BYTES: Final = 1000
"""The measured memory of the only claim to a name, besides its texts."""


class Claim(Struct, frozen=True, gc=False):
    """A claim to a name. `owner` describes the client, and `token` is 0 while the claim waits.

    The `value` of a "server" is its address. It has no session: `session` and `number` are 0.
    """

    session: int
    number: int
    kind: Literal[Kind, "server"]
    owner: str
    value: str
    token: int = 0


class Claims(Struct, frozen=True):
    """The claims to one name, each list in the order of arrival."""

    name: str
    size: int
    holders: list[Claim]
    waiters: list[Claim]


class _Name(Struct):
    """A name that has claims. They are stored by session and number, and servers by owner."""

    key: str
    kind: Kind
    size: int
    holders: dict[tuple[int, int], Claim] = {}
    waiters: dict[tuple[int, int], Claim] = {}
    servers: dict[str, Claim] = {}


class _SessionRecord(Struct):
    owner: str
    ttl: float
    names: dict[int, str] = {}
    revoked: list[int] = []
    last_number: int = 0


class Coordination:
    """Sessions and their claims. `session` is the result of `open`."""

    liferaft_version = 1

    def __init__(self) -> None:
        self._sessions: dict[int, _SessionRecord] = {}
        self._names: table.Table[_Name] = []
        self._last_token: int = 0
        self._quota: Quota = Quota(QUOTA_BYTES)

    @raises(BadInput, LimitReached)
    def open(self, owner: str, ttl: float) -> int:
        """Open a session that ends `ttl` seconds after its last renewal."""
        check_name("the owner", owner)
        check_seconds("ttl", ttl, TTL_MIN)
        check_limit("sessions", len(self._sessions), SESSIONS_MAX)
        session = self._next_token()
        after(ttl, self.close, session)
        self._sessions[session] = _SessionRecord(owner, ttl)
        return session

    @raises(LockLost)
    def renew(self, session: int) -> list[int]:
        """Extend a session, and return the numbers of its claims that were released by force."""
        found = self._living(session)
        after(found.ttl, self.close, session)
        return list(found.revoked)

    def close(self, session: int) -> None:
        """End a session, and release its claims."""
        if found := self._sessions.get(session):
            cancel_timer(self.close, session)
            # Newer claims go first, so that none is granted by the release of an older one.
            for number in reversed(list(found.names)):
                self._remove(session, number)
            del self._sessions[session]

    @raises(BadInput, LimitReached, QuotaExceeded, LockLost, NotGranted)
    def claim(
        self,
        session: int,
        number: int,
        name: str,
        kind: Kind = "lock",
        size: int = 1,
        value: str = "",
        may_wait: bool = True,
    ) -> int:
        """Claim a name. Return the token, or 0 if the claim waits; see `granted`.

        The client chooses `number`, so it can repeat or release a claim whose outcome is unknown.
        A new claim needs a greater number than the session has claimed or released before, and
        raises `LockLost` otherwise. So a delayed claim cannot take effect after its release.

        Without `may_wait`, a claim that would wait raises `NotGranted` instead.
        """
        check_name("the name", name)
        check_range("size", size, 1, NAME_CLAIMS_MAX if kind in ("semaphore", "barrier") else 1)
        check_range("the length of the value", len(value), 0, VALUE_CHARACTERS_MAX)
        owner = self._living(session)
        # The helper repeats a claim whose outcome is unknown. It keeps its place in the queue.
        if owner.names.get(number) == name:
            return self._claim(session, number).token
        # A delayed claim may arrive after its release. No client would release it again.
        if number <= owner.last_number:
            raise LockLost(f"claim {number} was released or overtaken: claim with a new number")
        # Readers and writers use the same name, so both count as a lock.
        wanted = _Name(name, "lock" if kind == "read" else kind, size)
        found = table.find(self._names, name) or wanted
        if not (found.holders or found.waiters):
            found = replace(wanted, servers=found.servers)  # Servers do not decide the kind.
        if found.kind != wanted.kind or found.size != wanted.size:
            raise BadInput(
                f"{name!r} is in use as {_describe(found)}, not as {_describe(wanted)}. Nothing was"
                " changed: use the same kind and size in all clients, or another name"
            )
        check_limit("claims of this session", len(owner.names), SESSION_CLAIMS_MAX)
        check_limit(f"claims to {name!r}", len(found.holders) + len(found.waiters), NAME_CLAIMS_MAX)
        claim = Claim(session, number, kind, owner.owner, value)
        if not (may_wait or _is_granted_at_once(found, claim)):
            holders = ", ".join(each.owner for each in islice(found.holders.values(), 3))
            reason = "lacks participants" if kind == "barrier" else f"is held by {holders}"
            raise NotGranted(f"{name!r} {reason}")
        self._use(claim_bytes(name, claim))
        owner.last_number = number
        owner.names[number] = name
        found.waiters[session, number] = claim
        table.store(self._names, found)
        self._grant(found)
        return self._claim(session, number).token

    def release(self, session: int, number: int) -> None:
        """Release a claim, whether it is granted, waits, or has not arrived yet."""
        if owner := self._sessions.get(session):
            owner.last_number = max(owner.last_number, number)
            if number in owner.names:
                self._remove(session, number)

    @raises(BadInput, QuotaExceeded, LockLost)
    def proclaim(self, session: int, name: str, token: int, value: str) -> None:
        """Change the value of a granted claim, such as the address of a leader."""
        check_range("the length of the value", len(value), 0, VALUE_CHARACTERS_MAX)
        found = table.find(self._names, name)
        for key, claim in found.holders.items() if found else ():
            if found and claim.session == session and claim.token == token:
                self._use(text_bytes(value) - text_bytes(claim.value))
                found.holders[key] = replace(claim, value=value)
                changed(name)
                return
        raise LockLost(f"token {token} no longer holds {name!r}. Nothing was changed")

    def revoke(self, name: str) -> list[Claim]:
        """Release a name by force, and return the claims that held it.

        Each holder learns this from its next renewal, stops its work and releases the claim. If it
        does not, a timer removes the claim when the holder's last renewal before this call has run
        out. So even a forced release never makes two holders.
        """
        return self._revoke(self.holders(name))

    @query
    def revokes_grants(self) -> bool:
        """Return whether a client may call `revoke_grants`, which older nodes do not know."""
        return has_rules_of(EXACT_REMOVAL_LEVEL)

    def revoke_grants(self, name: str, tokens: set[int]) -> list[Claim]:
        """Do the same as `revoke`, but only for the holders that have one of these tokens."""
        if not has_rules_of(EXACT_REMOVAL_LEVEL):
            # An older node changes nothing for an unknown command, so the replicas would differ.
            raise Refused("nothing was released: upgrade liferaft on all nodes first")
        return self._revoke([each for each in self.holders(name) if each.token in tokens])

    def _revoke(self, claims: list[Claim]) -> list[Claim]:
        holders = [each for each in claims if each.kind != "server"]
        for claim in holders:
            owner = self._sessions[claim.session]
            if claim.number not in owner.revoked:
                # The holder still works. It gets one lease to find out and stop before the next
                # grant.
                after(owner.ttl, self.release, claim.session, claim.number)
                owner.revoked.append(claim.number)
        return holders

    @role("worker", "admin")
    @raises(BadInput, LimitReached, QuotaExceeded)
    def register_server(self, name: str, owner: str, address: str, ttl: float) -> None:
        """Register a server for `ttl` seconds. A further call of this owner only renews it."""
        check_name("the name", name)
        check_name("the owner", owner)
        check_range("the length of the address", len(address), 1, VALUE_CHARACTERS_MAX)
        check_seconds("ttl", ttl, TTL_MIN)
        found = table.find(self._names, name) or _Name(name, "member", 1)
        if owner not in found.servers:
            check_limit(f"servers of {name!r}", len(found.servers), NAME_CLAIMS_MAX)
            claim = Claim(0, 0, "server", owner, address)
            self._use(claim_bytes(name, claim))
            found.servers[owner] = replace(claim, token=self._next_token())
            table.store(self._names, found)
            changed(name)
        after(ttl, self.unregister_server, name, owner)

    @role("worker", "admin")
    def unregister_server(self, name: str, owner: str) -> None:
        """Remove a server, if it is registered."""
        found = table.find(self._names, name)
        if found and (claim := found.servers.pop(owner, None)):
            cancel_timer(self.unregister_server, name, owner)
            self._use(-claim_bytes(name, claim))
            self._forget_if_unused(found)
            changed(name)

    @query
    @raises(LockLost)
    def granted(self, session: int, number: int) -> int:
        """Wait until a claim is granted, and return its token."""
        # Only the grant of this claim wakes the query, however many other claims wait.
        depends_on((session, number))
        token = self._claim(session, number).token
        if not token:
            raise NotYet
        return token

    @query
    def holders(self, name: str) -> list[Claim]:
        """Return the granted claims to a name and then its servers, each the oldest first."""
        depends_on(name)
        found = table.find(self._names, name)
        return [*found.holders.values(), *found.servers.values()] if found else []

    @query
    def is_held(self, name: str, token: int) -> bool:
        """Return whether a claim with this token holds the name."""
        return any(claim.token == token for claim in self.holders(name))

    @query
    def names(self, after_name: str = "") -> list[Claims]:
        """Return a page of the names that have claims, in order. The last page is empty."""
        page: list[Claims] = []
        remaining = NAME_CLAIMS_MAX
        for each in islice(table.rows(self._names, after_name + "\0"), NAMES_PER_PAGE):
            holders = [*each.holders.values(), *each.servers.values()]
            waiters = list(each.waiters.values())
            remaining -= len(holders) + len(waiters)
            if remaining < 0 and page:
                break
            page.append(Claims(each.key, each.size, holders, waiters))
        return page

    @query
    def quota(self) -> Quota:
        """Return the memory that the claims may use, and the memory that they use."""
        return replace(self._quota)

    @role("admin")
    @raises(BadInput)
    def set_quota(self, limit_bytes: int) -> None:
        """Change the quota. A limit below the present use deletes nothing."""
        self._quota.set_limit(limit_bytes)

    def liferaft_metrics(self) -> list[Gauge]:
        """Report the quota."""
        return self._quota.gauges()

    def _use(self, added_bytes: int) -> None:
        self._quota.check("Coordination", added_bytes)
        self._quota.used_bytes += added_bytes

    def _living(self, session: int) -> _SessionRecord:
        # A session from before a restore must end: its client believes in claims that the restored
        # state does not have.
        if session not in self._sessions or session < generation():
            raise LockLost(f"session {session} has ended with all its claims: open a new one")
        return self._sessions[session]

    def _claim(self, session: int, number: int) -> Claim:
        name = self._living(session).names.get(number)
        found = None if name is None else table.find(self._names, name)
        if found is None:
            raise LockLost(f"claim {number} of session {session} was released")
        return found.holders.get((session, number)) or found.waiters[session, number]

    def _remove(self, session: int, number: int) -> None:
        owner = self._sessions[session]
        found = table.find(self._names, owner.names.pop(number))
        assert found is not None
        if number in owner.revoked:
            owner.revoked.remove(number)
            cancel_timer(self.release, session, number)
        if claim := found.holders.pop((session, number), None):
            changed(found.key)
        else:
            claim = found.waiters.pop((session, number))
        self._use(-claim_bytes(found.key, claim))
        changed((session, number))
        self._grant(found)
        self._forget_if_unused(found)

    def _forget_if_unused(self, name: _Name) -> None:
        if not (name.holders or name.waiters or name.servers):
            table.remove(self._names, name.key)

    def _grant(self, name: _Name) -> None:
        """Grant the first waiting claims that fit.

        No claim overtakes another, so readers that keep arriving cannot starve a writer.
        """
        if name.kind == "barrier":
            # The participants pass the barrier as one grant, so they share a token.
            if len(name.waiters) == name.size:
                self._admit(name, list(name.waiters), self._next_token())
            return
        while name.waiters:
            key, first = next(iter(name.waiters.items()))
            if not _fits(name, first):
                break
            self._admit(name, [key], self._next_token())

    def _admit(self, name: _Name, keys: list[tuple[int, int]], token: int) -> None:
        for key in keys:
            name.holders[key] = replace(name.waiters.pop(key), token=token)
        changed(name.key, *keys)

    def _next_token(self) -> int:
        # A restored state has forgotten the tokens that were given out after its backup.
        self._last_token = max(self._last_token + 1, generation())
        return self._last_token


def claim_bytes(name: str, claim: Claim) -> int:
    """Return the memory that a claim counts for the quota."""
    # Both the session and the table of names store the name.
    return _CLAIM_BYTES + text_bytes(name, name, claim.owner, claim.value)


def _fits(name: _Name, claim: Claim) -> bool:
    """Return whether the claim can hold the name together with its present holders."""
    if claim.kind == "member" or len(name.holders) < name.size:
        return True
    # A writer holds the name alone, so the first holder shows the kind of all.
    holder = next(iter(name.holders.values()))
    return claim.kind == "read" and holder.kind == "read"


def _is_granted_at_once(name: _Name, claim: Claim) -> bool:
    if name.kind == "barrier":
        return len(name.waiters) + 1 == name.size
    return not name.waiters and _fits(name, claim)


def _describe(name: _Name) -> str:
    if name.kind in ("semaphore", "barrier"):
        return f"a {name.kind} of size {name.size}"
    return "a lock" if name.kind == "lock" else "a registry"


@dataclass
class Fence:
    """The greatest token that a protected object has seen. Make it an attribute of that object.

    Args:
        greatest: the greatest token so far.
    """

    greatest: int = 0

    def check(self, token: int) -> None:
        """Accept a fencing token, and refuse all older ones from now on.

        Args:
            token: the `token` of the client's grant.

        Raises:
            StaleToken: if a newer token was used before.
        """
        if token < self.greatest:
            raise StaleToken(token, self.greatest)
        self.greatest = token
