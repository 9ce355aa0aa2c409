"""Checks that the running total of a recipe's quota equals a recount of its items."""

from collections.abc import Iterator, Mapping
from itertools import chain
from typing import Any

from liferaft.recipes import coordination, counter, kv, queue
from liferaft.recipes.coordination import Coordination
from liferaft.recipes.counter import Counter
from liferaft.recipes.kv import KeyValue
from liferaft.recipes.queue import JobQueue
from liferaft.testing.sim.checks.violation import PropertyViolated


def check_quotas(node_id: str, objects: Mapping[str, object]) -> None:
    """Raise `PropertyViolated` if a recipe of this node has miscounted its memory."""
    for name, instance in objects.items():
        if (quota := vars(instance).get("_quota")) is not None:
            recount = sum(_item_sizes(instance, vars(instance)))
            if recount != quota.used_bytes:
                detail = f"{name} of {node_id} counts {quota.used_bytes} bytes instead of {recount}"
                raise PropertyViolated("quota", detail)


def _item_sizes(instance: object, state: Mapping[str, Any]) -> Iterator[int]:
    match instance:
        case JobQueue():
            yield from map(queue.job_bytes, chain(*state["_jobs"]))
            yield from (queue.bytes_of_key(key.queue, key.name) for key in chain(*state["_keys"]))
        case KeyValue():
            yield from map(kv.entry_bytes, chain(*state["_entries"]))
        case Counter():
            yield from (counter.count_bytes(each.key) for each in chain(*state["_counts"]))
        case Coordination():
            for name in chain(*state["_names"]):
                for claim in (name.holders | name.waiters | name.servers).values():
                    yield coordination.claim_bytes(name.key, claim)
