"""Writes ordinary values, the largest values, and commands that are refused.

Only the releases run this program. The limits are those of limits.md, state.md and types.md.
A few bytes that are subtracted from a limit are those of the encoding. Commands go through the
proxy, which records their replies.
"""

import contextlib
import functools
import sys
from decimal import Decimal
from importlib.metadata import version

from limits import at_most, recipe, refused
from samples import ANN, JAM, KIB, MIB, STANDARD_VALUES, TEA
from warehouse import DAY, Alarms, Cart, Line, Number, OutOfStock, Place, Sum, Tree, Warehouse

import liferaft
from liferaft import BadInput, InvalidArgument, LimitReached, QuotaExceeded, RemoteError, recipes
from liferaft.recipes import Compare, Delete, Put, Run, Transaction
from liferaft.recipes.schedule import Definition

ADDRESS, PROXY = sys.argv[1:]
MAIL_BYTES = 15 if version("liferaft") == "0.1.0" else 38
"""What a message of `Cart.weigh` has besides its goods. Since 0.2.0, that includes its types."""


def nested(levels, wrap, innermost):
    return functools.reduce(lambda inner, _: wrap(inner), range(levels - 1), innermost)


def write_warehouse():
    warehouse = liferaft.connect(Warehouse, PROXY, timeout=100)
    warehouse.order(TEA)
    warehouse.order(JAM, rebate="half", shipping="express")
    warehouse.order_all([TEA, JAM])
    warehouse.count()
    warehouse.register(ANN)
    warehouse.register(None)
    warehouse.charge("Ann", 7)
    warehouse.label(Place(14, 2.5), {"text": "top", "color": "red"})
    for value in STANDARD_VALUES:
        warehouse.keep(value)
    refused(OutOfStock, warehouse.take, "tea")
    refused(KeyError, warehouse.order, TEA, rebate="unknown")

    def plant(trees):
        warehouse.plant(nested(trees, lambda inner: Tree([inner]), Tree()))

    at_most(55, plant, InvalidArgument)
    at_most(27, lambda count: warehouse.calculate(nested(count, Sum, Number(1))), InvalidArgument)
    at_most(111, lambda count: warehouse.keep(nested(count, lambda x: [x], [])), InvalidArgument)
    at_most(64 * MIB - 4 * KIB - 38, lambda size: warehouse.deliver(bytes(size)), InvalidArgument)
    # With the other replies, this one nearly fills the 64 MiB for stored replies.
    warehouse.dispatch(64 * MIB - 64 * KIB)


def write_alarms():
    alarms = liferaft.connect(Alarms, PROXY, timeout=100)
    alarms.arm(0, 1)
    alarms.arm(DAY, 2)
    at_most(64 * KIB - 17, functools.partial(alarms.arm, DAY), RemoteError)
    alarms.snooze()


def write_keys():
    store = recipe("KeyValue", PROXY)
    store.put(b"greeting", b"hello")
    store.put(b"greeting", "Grüße".encode(), ttl=DAY)
    refused(recipes.NoSuchLease, store.put, b"orphan", b"", 12345)
    at_most(4 * KIB, lambda size: store.put(b"k" * size, b""))
    at_most(1536 * KIB, lambda size: store.put(b"large", bytes(size)))
    at_most(50_000, store.keep_history)

    def puts(count, start=0, lease=0):
        return [Put(b"row/%04d" % number, b"", lease) for number in range(start, start + count)]

    at_most(128, lambda count: store.transact(Transaction([], puts(count))))
    compare = Compare(b"greeting", "version", "==", 2)
    at_most(256, lambda count: store.transact(Transaction([compare] * count)))
    lease = store.grant(DAY)
    for start in range(0, 1000, 100):
        store.transact(Transaction([], puts(100, start, lease)))
    refused(LimitReached, store.put, b"row/1000", b"", lease)
    store.put(b"row/1000", b"")

    def delete_rows(count):
        store.transact(Transaction([], [Delete(b"row/", b"row/%04d" % count)]))

    at_most(1000, delete_rows)

    def replace_bytes(size):
        store.put(b"big/z", bytes(size - 15 * MIB - 16 * len(b"big/z")))
        store.transact(Transaction([], [Delete(b"big/", b"big0")]))

    for letter in b"abcdefghijklmno":
        store.put(b"big/%c" % letter, bytes(MIB))
    at_most(16 * MIB, replace_bytes)
    store.compact(2)


def write_jobs():
    with contextlib.closing(recipes.Jobs("orders", Line, cluster=ADDRESS)) as orders:
        orders.put(TEA, key="once")
        orders.put(JAM, priority=1)
        orders.put(TEA, delay=DAY)
    queue = recipe("JobQueue", PROXY)
    at_most(256 * KIB, lambda size: queue.put("large", bytes(size)))
    at_most(256, lambda size: queue.put("q" * size, b"", key="k" * size, unique="u" * size))
    for data in (b"completed", b"dead", b"running"):
        queue.put("work", data, attempts=1)
    completed, dead, running = (queue.take("work", DAY) for _ in range(3))
    queue.complete(completed.id, completed.token)
    queue.fail(dead.id, dead.token, "e" * 5000, "t" * 5000)
    refused(recipes.JobLost, queue.extend, running.id, running.token + 1, DAY)


def write_claims():
    coordination = recipe("Coordination", PROXY)
    holder, waiter = coordination.open("holder", DAY), coordination.open("waiter", DAY)
    coordination.claim(holder, 1, "deploy", value="first")
    refused(recipes.NotGranted, coordination.claim, waiter, 1, "deploy", may_wait=False)
    coordination.claim(waiter, 2, "deploy", value="second")
    for number, kind in enumerate(["read", "semaphore", "member", "barrier"], start=2):
        coordination.claim(holder, number, kind, kind, 2 if kind in ("semaphore", "barrier") else 1)
    at_most(256, lambda size: coordination.claim(holder, 10, "n" * size))
    at_most(1024, lambda size: coordination.claim(holder, 11, "valued", value="v" * size))
    coordination.register_server("shop", "owner", "127.0.0.1:9", DAY)


def write_schedules():
    schedule, daily = recipe("Schedule", PROXY), Definition("@daily", "UTC", "key")
    at_most(256, lambda size: schedule.join("s" * size, daily, "worker", 1_000))
    schedule.join("report", daily, "worker", 1_000)
    claimed = schedule.claim("report", "key", Run(2_000, "worker", 0), 3_000, [])
    schedule.claim("report", "key", Run(2_000, "rival", 0), 3_000, [])
    schedule.finish("report", claimed.token, "r" * 1000)


def write_counts():
    limiter, counter = recipe("RateLimiter", PROXY), recipe("Counter", PROXY)
    at_most(256, lambda size: limiter.take("l" * size, 5, DAY, 3))
    limiter.take("l" * 256, 5, DAY, 3)
    with contextlib.closing(recipes.RateLimit("mail", 1, per=DAY, cluster=ADDRESS)) as mail:
        assert mail.allow("ann")
    counter.add("visits", 42)
    at_most(2**63 - 1, lambda value: counter.add("highest", value))
    counter.set("lowest", -(2**63))
    refused(BadInput, counter.add, "lowest", -1)
    counter.set_quota(0)
    refused(QuotaExceeded, counter.add, "beyond the quota")


def write_actors():
    carts = liferaft.Actors(Cart, cluster=ADDRESS)
    lines = [Line("later", Decimal(number)) for number in range(1001)]
    with liferaft.Worker([Cart], cluster=ADDRESS), liferaft.deadline(100):
        carts["ann"].add(TEA)
        carts["ann"].assign(ANN)
        carts["ann"].note(STANDARD_VALUES)
        refused(OutOfStock, carts["ann"].order, JAM)
        liferaft.send(carts["dead"].order, JAM)
        carts["dead"].note("This call runs after the message has become a dead letter.")
        at_most(256, lambda size: carts["k" * size].add(TEA))
        at_most(MIB - 163, carts["state"].fill, LimitReached)
        at_most(MIB - 5, carts["reply"].fetch, LimitReached)
        record = carts["history"].record
        at_most(MIB - 15, lambda size: record([size]), LimitReached)
        at_most(MIB - 1956, lambda size: record([MIB - 50, MIB - 50, 2000, size]), LimitReached)
        at_most(500, functools.partial(carts["sender"].tell, "told"), LimitReached)
        tell_twice = functools.partial(carts["sender"].tell, "told", 2)
        at_most(MIB // 2 - MAIL_BYTES, tell_twice, LimitReached)
        carts["told"].contents(notes=502)
        carts["timers"].add_later(lines[:500])
        carts["timers"].add_later(lines[500:1000])
        refused(LimitReached, carts["timers"].add_later, lines[1000:])
        carts["snoozing"].snooze(JAM)
    # No worker runs these messages.
    liferaft.send(carts["waiting"].add, TEA)
    assert liferaft.send_once("i" * 256, carts["waiting"].add, JAM)
    liferaft.send(carts["waiting"].assign, ANN)
    liferaft.send(carts["waiting"].note, STANDARD_VALUES)
    at_most(MIB - MAIL_BYTES, lambda size: liferaft.send(carts["waiting"].weigh, bytes(size)))
    carts.close()


write_warehouse()
write_alarms()
write_keys()
write_jobs()
write_claims()
write_schedules()
write_counts()
write_actors()
