"""Writes in each way until its input ends, and then checks that each write took effect once.

For each line of its input, it makes one whole round of writes, and prints the version of the worker
that ran its actor. Any error ends the program: an upgrade may only delay a call.
"""

import queue
import sys
import threading
from contextlib import ExitStack, closing

from journal import Diary, Journal

import liferaft
from liferaft import recipes

NAME, ADDRESS = sys.argv[1:]

stack = ExitStack()
journal = liferaft.connect(Journal, ADDRESS, timeout=60)
diaries = stack.enter_context(closing(liferaft.Actors(Diary, cluster=ADDRESS)))
store = stack.enter_context(closing(recipes.Store(ADDRESS)))
counters = stack.enter_context(closing(recipes.Counters(ADDRESS)))
jobs = stack.enter_context(closing(recipes.Jobs("keys", str, cluster=ADDRESS)))
session = stack.enter_context(recipes.Session(ADDRESS, ttl=120))


def write(number):
    assert number + 1 == journal.append(NAME, number)
    with session.lock("total"):
        store.put("total", str(int(store.get("total") or 0) + 1))
    assert number + 1 == counters.add(NAME)
    jobs.put(f"done/{NAME}/{number:06}")
    liferaft.send(diaries[f"{NAME} messages"].append, number)
    return diaries[f"{NAME} calls"].append_twice(number)


def check(count):
    numbers = list(range(count))
    assert numbers == journal.numbers(NAME)
    assert numbers == diaries[f"{NAME} messages"].numbers(count)
    assert sorted(2 * numbers) == sorted(diaries[f"{NAME} calls"].numbers(2 * count))
    for _ in liferaft.watch(liferaft.connect(recipes.KeyValue, ADDRESS, timeout=60).status):
        if count == len(list(store.items(f"done/{NAME}/"))):
            break


def read_input():
    for line in sys.stdin:
        requests.put(line)
    requests.put(None)


requests = queue.SimpleQueue()
threading.Thread(target=read_input, daemon=True).start()
count = 0
with stack:
    while (request := "" if requests.empty() else requests.get()) is not None:
        with liferaft.deadline(60):
            worker_version = write(count)
        count += 1
        if request:
            print(worker_version, flush=True)
    with liferaft.deadline(60):
        check(count)
print(count)
