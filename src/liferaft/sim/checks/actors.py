"""Checks the bookkeeping of an `ActorStore`."""

from collections import Counter
from itertools import chain

from liferaft.actors.mail import class_of, mail_bytes
from liferaft.sim.checks.violation import PropertyViolated

_COUNTERS = ("actors", "mails", "retrying", "dead_letters", "query_bytes")


def check_counters(node_id: str, store: object) -> None:
    """Raise `PropertyViolated` unless the counters of classes and workers equal a recount."""
    state = vars(store)
    counted, recount = Counter[tuple[object, object]](), Counter[tuple[object, object]]()
    for name, each in state["_classes"].items():
        counted.update({(name, counter): getattr(each, counter) for counter in _COUNTERS})
    for worker in state["_workers"].values():
        counted.update({(worker.id, kind): count for kind, count in enumerate(worker.busy)})
    recount.update((turn.worker, int(turn.is_query)) for turn in state["_turns"].values())
    recount.update((class_of(row.key), "actors") for row in chain(*state["_rows"]))
    for timer in chain(*(row.timers for row in chain(*state["_rows"]))):
        recount[class_of(timer.actor), "retrying"] += bool(timer.failures)
    for mail in chain(*state["_failed"]):
        recount[class_of(mail.actor), "retrying" if mail.due else "dead_letters"] += 1
    for mail in chain(*(each.mails.values() for each in state["_mailboxes"].values())):
        recount[class_of(mail.actor), "mails"] += 1
        recount[class_of(mail.actor), "query_bytes"] += mail_bytes(mail) * (mail.kind == "query")
    counted.subtract(recount)
    if wrong := {key: excess for key, excess in counted.items() if excess}:
        raise PropertyViolated("counters of actors", f"those of {node_id} are off by {wrong}")


def unfinished_work(store: object) -> dict[str, object]:
    """Return the parts of the state that must become empty when the clients have stopped."""
    names = "_mailboxes", "_lines", "_turns", "_alarms", "_deleted"
    return {name: part for name in names if (part := vars(store)[name])}
