"""Fills each table of the recipes to the limit that limits.md states.

Only the releases run this program. The last call that fits and the first one that does not go
through the proxy, which records their replies.
"""

import asyncio
import contextlib
import functools
import sys

from limits import recipe, refused
from samples import KIB, MIB, TEA
from warehouse import DAY, Alarms, Cart

import liferaft
from liferaft import LimitReached, QuotaExceeded, RemoteError
from liferaft.recipes.schedule import Definition

ADDRESS, PROXY = sys.argv[1:]


async def call_all(function, arguments):
    for start in range(0, len(arguments), 2000):
        await asyncio.gather(*(function(*each) for each in arguments[start : start + 2000]))


def fill(name, method, arguments):
    """Call a method with each of the arguments. The table must be full before the last call."""
    *most, last, beyond = arguments
    recorded = getattr(recipe(name, PROXY), method)

    async def call_most():
        direct = await liferaft.aconnect(liferaft.RECIPES[name], ADDRESS, name=name, timeout=100)
        await call_all(functools.partial(liferaft.acall, getattr(direct, method)), most)
        await liferaft.aclose(direct)

    asyncio.run(call_most())
    recorded(*last)
    refused(LimitReached, recorded, *beyond)


def fill_quota(put, size):
    """Put values of a falling size, until not one more byte fits."""
    for number in range(1000):
        try:
            put(b"%03d" % number, bytes(size))
        except QuotaExceeded:
            if not size:
                return
            size //= 2
    raise AssertionError("the quota is larger than expected")


def fill_timers():
    """Arm timers until one is refused. The object counts those that fitted."""
    alarms = liferaft.connect(Alarms, PROXY, timeout=100)
    refused(RemoteError, alarms.arm_many, 4200, 64 * KIB - 20)
    alarms.cancel_all(64 * KIB - 20)
    # A command that armed them all would block the node for too long.
    refused(RemoteError, lambda: [alarms.arm_many(20_000) for _ in range(51)])


def fill_claims():
    coordination = recipe("Coordination", ADDRESS)
    greedy = coordination.open("greedy", DAY)
    fill("Coordination", "claim", [(greedy, n, f"lock {n}") for n in range(1, 502)])
    rivals = [coordination.open("rival", DAY) for _ in range(11)]
    claims = [(session, n, "popular") for session in rivals for n in range(1, 501)]
    fill("Coordination", "claim", claims[:5001])
    fill("Coordination", "open", [("owner", DAY)] * (100_001 - 12))


async def add_workers():
    """Workers expire after five seconds, so on a slow machine the last one may fit too."""
    add = recipe("ActorStore", PROXY).add_worker
    calls = [liferaft.acall(add, f"worker {number}", {}) for number in range(1001)]
    *fitting, _ = await asyncio.gather(*calls, return_exceptions=True)
    assert all(isinstance(each, int) for each in fitting)


def fill_actors():
    carts = liferaft.Actors(Cart, cluster=ADDRESS)
    asyncio.run(call_all(liferaft.asend, [(carts["busy"].add, TEA)] * 10_000))
    refused(liferaft.Overloaded, liferaft.send, carts["busy"].add, TEA)
    carts.close()
    for number in range(2, 82):
        with contextlib.closing(liferaft.Actors(Cart, cluster=ADDRESS, name=f"C{number}")) as other:
            if number <= 80:
                liferaft.send(other["ann"].add, TEA)
            else:
                refused(LimitReached, liferaft.send, other["ann"].add, TEA)


with liferaft.deadline(100):
    fill_actors()
fill("ActorStore", "add_client", [()] * 10_001)
asyncio.run(add_workers())
fill_claims()
fill("KeyValue", "grant", [(DAY,)] * 100_001)
fill("RateLimiter", "take", [(f"key {n}", 1, DAY) for n in range(100_001)])
daily = Definition("@daily", "UTC", "key")
fill("Schedule", "join", [(f"schedule {n}", daily, "worker", 1_000) for n in range(10_001)])
fill_quota(recipe("KeyValue", PROXY).put, MIB)
queue = recipe("JobQueue", PROXY)
fill_quota(lambda _, data: queue.put("full", data), 256 * KIB)
fill_timers()
