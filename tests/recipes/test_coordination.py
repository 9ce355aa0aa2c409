"""`Coordination`: the order of grants, tokens, sessions and bad input."""

import pytest

import liferaft
from liferaft.errors import BadInput, LimitReached, Refused
from liferaft.levels import LEVEL, STRICT_LEVEL
from liferaft.recipes import Fence, LockLost, NotGranted, StaleToken
from liferaft.recipes.coordination import NAMES_PER_PAGE, SESSION_CLAIMS_MAX, Coordination, Kind
from liferaft.testing.clock import ManualClock
from tests.recipes.harness import BAD_SECONDS, refused


class Lab:
    """One session for each owner, and each of its claims has the number 1."""

    def __init__(self) -> None:
        self.object = Coordination()
        self.clock = ManualClock(self.object)
        self.stub = self.clock.stub
        self.sessions: dict[str, int] = {}

    def claim(self, owner: str, kind: Kind = "lock", size: int = 1, ttl: float = 10) -> int:
        self.sessions[owner] = self.stub.open(owner, ttl)
        return self.stub.claim(self.sessions[owner], 1, "name", kind, size)

    def release(self, owner: str) -> None:
        self.stub.release(self.sessions[owner], 1)

    @property
    def holders(self) -> str:
        return "".join(claim.owner for claim in self.stub.holders("name"))


@pytest.fixture
def lab() -> Lab:
    return Lab()


def test_a_lock_is_granted_in_the_order_of_arrival_with_rising_tokens(lab: Lab) -> None:
    assert [True, False, False] == [bool(lab.claim(owner)) for owner in "abc"]
    with pytest.raises(liferaft.NotYet):
        lab.stub.granted(lab.sessions["b"], 1)
    tokens = []
    for owner in "abc":
        assert owner == lab.holders
        tokens.append(lab.stub.granted(lab.sessions[owner], 1))
        lab.release(owner)

    assert sorted(set(tokens)) == tokens
    assert [] == lab.stub.names()


def test_readers_share_a_lock_and_do_not_overtake_a_writer(lab: Lab) -> None:
    for owner, kind in zip("abWcd", ("read", "read", "lock", "read", "read"), strict=True):
        lab.claim(owner, "read" if kind == "read" else "lock")
    seen = [lab.holders]
    for owner in "abW":
        lab.release(owner)
        seen.append(lab.holders)

    assert ["ab", "b", "W", "cd"] == seen


def test_a_writer_that_gives_up_lets_the_readers_behind_it_in(lab: Lab) -> None:
    lab.claim("a", "read")
    lab.claim("W")
    lab.claim("b", "read")
    lab.release("W")

    assert "ab" == lab.holders


def test_a_semaphore_has_one_size_while_it_is_in_use(lab: Lab) -> None:
    for owner in "abc":
        lab.claim(owner, "semaphore", 2)
    session = lab.stub.open("d", 10)
    with refused(lab.object, BadInput, "in use as a semaphore of size 2, not as a semaphore of"):
        lab.stub.claim(session, 1, "name", "semaphore", 3)
    with refused(lab.object, BadInput, "not as a lock"):
        lab.stub.claim(session, 1, "name")

    assert "ab" == lab.holders


def test_a_barrier_does_not_count_an_expired_session(lab: Lab) -> None:
    lab.claim("a", "barrier", 3, ttl=1)
    lab.claim("b", "barrier", 3)
    lab.clock.advance(2)
    lab.claim("c", "barrier", 3)
    assert "" == lab.holders
    lab.claim("d", "barrier", 3)

    assert "bcd" == lab.holders


def test_a_session_ends_with_its_claims_unless_it_is_renewed(lab: Lab) -> None:
    lab.claim("a", ttl=2)
    lab.claim("b", ttl=60)
    for _ in range(3):
        lab.clock.advance(1.9)
        lab.stub.renew(lab.sessions["a"])
    assert "a" == lab.holders
    lab.clock.advance(2)

    assert "b" == lab.holders
    with pytest.raises(LockLost, match="has ended"):
        lab.stub.renew(lab.sessions["a"])


def test_a_repeated_claim_keeps_its_place_and_a_late_one_has_no_effect(lab: Lab) -> None:
    token = lab.claim("a")
    assert token == lab.stub.claim(lab.sessions["a"], 1, "name")
    lab.stub.release(lab.sessions["a"], 2)

    with refused(lab.object, LockLost, "released or overtaken"):
        lab.stub.claim(lab.sessions["a"], 2, "other")


def test_a_claim_that_may_not_wait_names_the_holder(lab: Lab) -> None:
    lab.claim("ann")
    session = lab.stub.open("bob", 10)

    with refused(lab.object, NotGranted, "'name' is held by ann"):
        lab.stub.claim(session, 1, "name", may_wait=False)


def test_a_forced_release_takes_effect_only_after_the_holder_must_know(lab: Lab) -> None:
    lab.claim("a", ttl=10)
    lab.claim("b", ttl=60)
    assert ["a"] == [claim.owner for claim in lab.stub.revoke("name")]
    lab.clock.advance(9)
    assert ([1], "a") == (lab.stub.renew(lab.sessions["a"]), lab.holders)
    lab.clock.advance(1)

    assert ([], "b") == (lab.stub.renew(lab.sessions["a"]), lab.holders)


@pytest.mark.parametrize(("rules", "is_offered"), [(STRICT_LEVEL, False), (LEVEL, True)])
def test_a_release_of_some_grants_is_offered_only_if_all_nodes_know_it(lab, rules, is_offered):
    lab.clock._queries.rules = rules

    assert is_offered == lab.stub.revokes_grants()


def test_a_release_of_some_grants_changes_nothing_beside_older_nodes(lab):
    token = lab.claim("a")
    lab.clock._commands.rules = STRICT_LEVEL

    with pytest.raises(Refused, match="nothing was released"):
        lab.stub.revoke_grants("name", {token})

    assert [] == lab.stub.renew(lab.sessions["a"])


def test_a_forced_release_of_some_grants_leaves_the_other_holders(lab: Lab) -> None:
    first, second, _ = (lab.claim(owner, "semaphore", 3) for owner in "abc")
    lab.release("a")

    assert [] == lab.stub.revoke_grants("name", {first})
    assert ["b"] == [claim.owner for claim in lab.stub.revoke_grants("name", {first, second})]
    assert [1] == lab.stub.renew(lab.sessions["b"])
    assert [] == lab.stub.renew(lab.sessions["c"])


def test_names_are_listed_in_pages_and_a_session_has_a_limit(lab: Lab) -> None:
    for owner in "ab":
        session = lab.stub.open(owner, 10)
        for number in range(1, SESSION_CLAIMS_MAX + 1):
            lab.stub.claim(session, number, f"{owner}{number}")
    with pytest.raises(LimitReached):
        lab.stub.claim(session, 10**6, "one more")
    first = lab.stub.names()

    assert [NAMES_PER_PAGE] * 2 == [len(first), len(lab.stub.names(first[-1].name))]
    lab.clock.advance(10)
    assert ([], 0) == (lab.stub.names(), lab.clock.pending_timers)


@pytest.mark.parametrize("ttl", [0.0, *BAD_SECONDS])
def test_a_bad_ttl_is_refused(lab: Lab, ttl: float) -> None:
    with refused(lab.object, BadInput, "ttl is"):
        lab.stub.open("a", ttl)


@pytest.mark.parametrize(
    ("name", "size", "value"), [("", 1, ""), ("n" * 257, 1, ""), ("n", 0, ""), ("n", 1, "v" * 1025)]
)
def test_a_bad_claim_is_refused(lab: Lab, name: str, size: int, value: str) -> None:
    session = lab.stub.open("a", 10)
    with refused(lab.object, BadInput):
        lab.stub.claim(session, 1, name, "semaphore", size, value)


def test_trap_47_a_former_holder_cannot_change_the_protected_object(lab: Lab) -> None:
    fence, paused = Fence(), lab.claim("a", ttl=1)
    lab.clock.advance(5)
    token = lab.claim("b")
    fence.check(token)
    fence.check(token)

    with pytest.raises(StaleToken, match=f"token {paused} is older than token {token}"):
        fence.check(paused)


def test_a_server_stays_while_it_renews_and_then_leaves_nothing(lab: Lab) -> None:
    for owner in "ab":
        lab.stub.register_server("name", owner, "host:1", 10)
    lab.clock.advance(6)
    lab.stub.register_server("name", "a", "host:1", 10)
    assert ["a", "b"] == [each.owner for each in lab.stub.names()[0].holders]
    lab.clock.advance(6)
    assert "a" == lab.holders
    lab.stub.unregister_server("name", "a")

    assert ([], 0) == (lab.stub.names(), lab.stub.quota().used_bytes)


def test_claims_neither_keep_out_nor_change_nor_remove_a_server(lab: Lab) -> None:
    lab.claim("a")
    lab.stub.register_server("name", "s", "host:1", 100)
    server = lab.stub.holders("name")[-1]
    with pytest.raises(LockLost):
        lab.stub.proclaim(server.session, "name", server.token, "other:1")
    lab.stub.release(server.session, server.number)
    lab.stub.close(server.session)
    assert ["a"] == [each.owner for each in lab.stub.revoke("name")]
    lab.clock.advance(20)

    assert [server] == lab.stub.holders("name")
    assert lab.claim("b", "semaphore", 2)
