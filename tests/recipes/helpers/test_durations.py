"""A duration that is not a number gets an error that names it, in the helpers and elsewhere."""

import inspect

import pytest

import liferaft
from liferaft.interceptors import retry
from liferaft.node.local_cluster import LocalCluster
from liferaft.recipes import AsyncCron, AsyncJobs, AsyncRateLimit, AsyncSession, AsyncStore
from liferaft.recipes.counter import Counter
from liferaft.testing import ManualClock
from liferaft.testing.simulated import SimulatedCluster

# A false value must not pass for "no timeout".
WRONG = ["60", ""]


class Idle:
    def rest(self) -> None: ...


async def nothing(_): ...


async def assert_refused(uses):
    for name, use in uses:
        for seconds in WRONG:
            with pytest.raises(liferaft.LiferaftError, match=f"{name}.*(seconds|float)"):  # noqa: PT012
                if inspect.isawaitable(result := use(seconds)):
                    await result


@pytest.mark.slow
def test_each_helper_names_the_argument():
    async def check():
        client = cluster.client()
        async with (
            AsyncSession(client) as session,
            AsyncStore(client) as store,
            AsyncJobs("q", cluster=client) as jobs,
            AsyncRateLimit("r", 5, cluster=client) as limit,
            AsyncCron("c", "@daily", cluster=client) as cron,
            session.lock("held") as grant,
        ):
            await assert_refused(
                [
                    ("ttl", lambda s: AsyncSession(client, ttl=s)),
                    ("timeout", lambda s: session.lock("a", timeout=s).__aenter__()),
                    ("timeout", lambda s: session.lock("a").acquire(timeout=s)),
                    ("timeout", lambda s: session.lead("a", nothing, timeout=s)),
                    ("timeout", lambda s: session.register("a", timeout=s)),
                    ("timeout", lambda s: session.barrier("a", 2, timeout=s)),
                    ("timeout", grant.wait_lost),
                    ("ttl", lambda s: store.put("k", "v", ttl=s)),
                    ("ttl", lambda s: store.lease(s).__aenter__()),
                    ("ttl", store.create_lease),
                    ("visibility", lambda s: AsyncJobs("q", cluster=client, visibility=s)),
                    ("delay", lambda s: jobs.put(1, delay=s)),
                    ("backoff", lambda s: jobs.put(1, backoff=s)),
                    ("timeout", lambda s: jobs.take(timeout=s).__aenter__()),
                    ("time_limit", lambda s: jobs.work(nothing, time_limit=s)),
                    ("time_limit", lambda s: cron.run(nothing, time_limit=s)),
                    ("per", lambda s: AsyncRateLimit("r", 5, per=s, cluster=client)),
                    ("timeout", lambda s: limit.acquire(timeout=s)),
                    ("timeout", cluster.wait_leader),
                    ("timeout", cluster.wait_equal),
                ]
            )

    with SimulatedCluster(liferaft.RECIPES, checks_class=False) as cluster:
        cluster.run(check)
        with pytest.raises(liferaft.ConfigurationError, match="number of seconds"):
            cluster.sleep(WRONG[0])


@pytest.mark.slow
async def test_other_functions_name_the_argument(local_actors):
    node = liferaft.Node(Counter, data=":memory:")
    local = LocalCluster(1, objects=())
    await assert_refused(
        [
            ("time_limit", lambda s: liferaft.Worker([Idle], time_limit=s)),
            ("backoff", lambda s: retry(backoff=s)),
            ("backoff_max", lambda s: retry(backoff_max=s)),
            ("timeout", node.wait_leader),
            ("timeout", node.await_leader),
            ("timeout", local.wait_leader),
            ("timeout", local.stop),
            ("advance", ManualClock(Counter()).advance),
            ("advance", local_actors(Idle).aadvance),
        ]
    )
