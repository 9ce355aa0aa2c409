"""Prints all that queries show of the cluster's state, except the values that change with time.

Only the releases run this program, against nodes of all versions.
"""

import json
import sys

from limits import recipe
from msgspec.structs import replace
from warehouse import Alarms, Cart, Warehouse, summary

import liferaft

(ADDRESS,) = sys.argv[1:]


def keys():
    store = recipe("KeyValue", ADDRESS)
    status = store.status()
    yield "status", status
    yield "quota", store.quota()
    yield "first keys", store.range(b"\0", b"\xff")
    yield "last keys", store.range(b"h", b"\xff")
    yield "oldest keys", store.range(b"\0", b"\xff", revision=status.oldest)
    yield "leases", [replace(store.lease(each), seconds_left=0) for each in store.leases()[:10]]


def jobs():
    queue = recipe("JobQueue", ADDRESS)
    yield "quota", queue.quota()
    for counts in queue.queues():
        yield counts.queue, counts
        for state in ("ready", "delayed", "running", "dead"):
            yield f"{counts.queue} {state}", queue.jobs(counts.queue, state)


def claims():
    coordination = recipe("Coordination", ADDRESS)
    yield "quota", coordination.quota()
    yield "names", coordination.names()


def schedules():
    schedule = recipe("Schedule", ADDRESS)
    yield "all", [replace(each, is_overdue=False) for each in schedule.schedules()]
    yield "runs", schedule.runs("report")


def counters():
    counter = recipe("Counter", ADDRESS)
    yield "quota", counter.quota()
    for name in ("visits", "highest", "lowest", "beyond the quota"):
        yield name, counter.get(name)


def actors():
    store, carts = recipe("ActorStore", ADDRESS), liferaft.Actors(Cart, cluster=ADDRESS)
    yield "quotas", (store.quota().limit_bytes, store.disk_quota().limit_bytes)
    yield "classes", len(carts.status().classes)
    yield "dead letters", list(carts.dead_letters())
    for key in carts.keys(with_mail=True):
        state = carts.state(key)
        yield f"{key} attributes", state.attributes
        if key != "snoozing":  # Its timer becomes due at any moment.
            yield f"{key} mails", state.mails
            yield f"{key} timers", [(each.method, each.arguments) for each in state.timers]
    carts.close()


def own_classes():
    yield from liferaft.connect(Warehouse, ADDRESS).contents().items()
    yield "alarms", liferaft.connect(Alarms, ADDRESS).contents()


parts = (own_classes, keys, jobs, claims, schedules, counters, actors)
with liferaft.deadline(120):
    state = {f"{part.__name__}: {name}": summary(value) for part in parts for name, value in part()}
json.dump(state, sys.stdout)
