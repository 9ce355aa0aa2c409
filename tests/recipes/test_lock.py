"""The lock: acquisition, leases, and the rejection of former holders."""

import pytest

import liferaft
from liferaft.errors import DeadlineExceeded
from liferaft.recipes.lock import Fence, Held, LeaseLock, Lock, LockLost, LockTaken, StaleToken
from liferaft.testing.simulated import SimulatedCluster


class Account:
    """An object that the lock protects."""

    def __init__(self) -> None:
        self._fence: Fence = Fence()
        self._balance: int = 0

    @liferaft.raises(StaleToken)
    def set(self, token: int, balance: int) -> None:
        self._fence.check(token)
        self._balance = balance

    @liferaft.query
    def balance(self) -> int:
        return self._balance


def cluster_of_a_lock() -> SimulatedCluster:
    return SimulatedCluster({"lock": LeaseLock, "account": Account}, seed=3)


def test_only_one_client_holds_the_lock_and_others_learn_its_name() -> None:
    with cluster_of_a_lock() as cluster:
        lock = cluster.stub(Lock, "lock")
        held = cluster.run(lock.acquire("ann", 10.0))
        with pytest.raises(LockTaken, match="ann holds the lock with token 1") as taken:
            cluster.run(cluster.stub(Lock, "lock").acquire("bob", 10.0))

        assert (1, "ann") == (held.token, held.owner)
        assert held == taken.value.held == cluster.run(lock.held())


def test_a_released_lock_is_free_and_its_next_token_is_greater() -> None:
    with cluster_of_a_lock() as cluster:
        lock = cluster.stub(Lock, "lock")
        first = cluster.run(lock.acquire("ann", 10.0))
        released = [cluster.run(lock.release(first.token)) for _ in range(2)]
        free = cluster.run(lock.held())
        second = cluster.run(lock.acquire("bob", 10.0))

        assert [True, False] == released
        assert free is None
        assert first.token < second.token


def test_a_lease_expires_unless_it_is_renewed() -> None:
    with cluster_of_a_lock() as cluster:
        lock, other = cluster.stub(Lock, "lock"), cluster.stub(Lock, "lock")
        held = cluster.run(lock.acquire("ann", 2.0))
        for _ in range(3):
            cluster.sleep(1.5)
            cluster.run(lock.renew(held.token, 2.0))
        with pytest.raises(LockTaken):
            cluster.run(other.acquire("bob", 2.0))
        cluster.sleep(2.5)
        later = cluster.run(other.acquire("bob", 2.0))
        with pytest.raises(LockLost, match="token 1 no longer holds the lock"):
            cluster.run(lock.renew(held.token, 2.0))
        released = cluster.run(lock.release(held.token))

        assert 2 == later.token
        assert not released


def test_an_expired_lease_cannot_be_renewed_even_if_the_lock_is_free() -> None:
    """The former holder may have told others that it has stopped."""
    with cluster_of_a_lock() as cluster:
        lock = cluster.stub(Lock, "lock")
        held = cluster.run(lock.acquire("ann", 1.0))
        cluster.sleep(1.5)
        with pytest.raises(LockLost):
            cluster.run(lock.renew(held.token, 1.0))


def test_a_query_sees_the_end_of_a_lease_without_any_command() -> None:
    with cluster_of_a_lock() as cluster:
        lock = cluster.stub(Lock, "lock")
        cluster.run(lock.acquire("ann", 1.0))
        cluster.sleep(1.1)

        assert cluster.run(lock.held()) is None


def test_trap_48_a_former_holder_cannot_change_the_protected_object() -> None:
    """The holder is paused for longer than its lease, and then continues its work."""
    with cluster_of_a_lock() as cluster:
        lock, account = cluster.stub(Lock, "lock"), cluster.stub(Account, "account")
        ann = cluster.run(lock.acquire("ann", 1.0))
        cluster.sleep(5.0)
        bob = cluster.run(cluster.stub(Lock, "lock").acquire("bob", 1.0))
        cluster.run(cluster.stub(Account, "account").set(bob.token, 200))
        with pytest.raises(StaleToken, match="token 1 is older than token 2"):
            cluster.run(account.set(ann.token, 100))

        assert 200 == cluster.run(account.balance())


def test_tokens_increase_across_leader_crashes() -> None:
    with cluster_of_a_lock() as cluster:
        tokens = []
        for _ in range(4):
            lock = cluster.stub(Lock, "lock")
            held = cluster.run(lock.acquire("ann", 30.0))
            tokens.append(held.token)
            leader = cluster.run(cluster.wait_leader())
            cluster.crash(leader)
            cluster.run(lock.release(held.token))
            cluster.run(cluster.restart(leader))

        assert [1, 2, 3, 4] == tokens


def test_a_resent_acquisition_is_executed_once() -> None:
    """The reply was lost with the leader. The session resends it, so there is no second token."""
    with cluster_of_a_lock() as cluster:
        lock = cluster.stub(Lock, "lock", timeout=20.0)
        leader = cluster.run(cluster.wait_leader())
        cluster.run(lock.held())
        cluster.cut(*((leader, client) for client in cluster.world.client_hosts))
        with pytest.raises(DeadlineExceeded), liferaft.deadline(0.2):
            cluster.run(lock.acquire("ann", 30.0))
        cluster.heal()
        held = cluster.run(lock.held())

        assert held is not None
        assert (1, "ann") == (held.token, held.owner)


@pytest.mark.parametrize("seconds", [0.0, -1.0, float("inf"), float("nan")])
def test_the_lease_must_be_positive_and_finite(seconds: float) -> None:
    with cluster_of_a_lock() as cluster, pytest.raises(ValueError, match="must be a positive"):
        cluster.run(cluster.stub(Lock, "lock").acquire("ann", seconds))


def test_a_fence_accepts_equal_and_greater_tokens() -> None:
    fence = Fence()
    for token in (1, 1, 3, 3):
        fence.check(token)
    with pytest.raises(StaleToken):
        fence.check(2)

    assert 3 == fence.greatest


def test_lock_taken_without_an_owner_name() -> None:
    assert "another client holds the lock with token 7" == str(LockTaken(Held(7, "", 0.0)))
