"""Checks the invariants that the parts of an `ActorStore` state in their docstrings."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain, pairwise
from typing import Any

from liferaft.actors.mail import DeadMail, class_of
from liferaft.actors.store.alarms import RetryAlarm, TimerAlarm
from liferaft.actors.store.clients import response_bytes
from liferaft.actors.store.failed import Retry
from liferaft.actors.store.mailboxes import MailboxKey
from liferaft.actors.store.usage import Space, mail_bytes
from liferaft.replicated.state.parts import parts_of, state_attributes
from liferaft.testing.sim.checks.violation import PropertyViolated

_COUNTERS = ("workers", "actors", "mails", "retrying", "dead_letters", "query_bytes")
_SIZES = ("size_bytes", "disk_bytes")


def check_store(node_id: str, store: object) -> None:
    """Raise `PropertyViolated` if a count or an index differs from the items that it describes."""
    for subject, kept, expected in _comparisons(store):
        if kept != expected:
            detail = f"{subject} of {node_id} are {kept} instead of {expected}"
            raise PropertyViolated("bookkeeping of actors", detail)


def unfinished_work(store: object) -> dict[str, object]:
    """Return the parts of the state that must become empty when the clients have stopped."""
    state = state_attributes(store)
    names = (
        "_mailboxes.by_key",
        "_mailboxes.lines",
        "_placement.assignments",
        "_alarms._table",
        "_failed._deleted",
        "_clients._revised",
        "_pages._dropped",
    )
    return {name: state[name] for name in names if state[name]}


def _comparisons(store: object) -> Iterator[tuple[str, object, object]]:
    state = state_attributes(store)
    parts: Mapping[str, Any] = parts_of(store)
    summed = [*parts["_pages"].spaces(), *parts["_failed"].spaces()]
    spaces = [*parts["_rows"].spaces(), *parts["_mailboxes"].spaces(), *summed]
    memory_bytes = sum(parts["_keys"].item_sizes()) + sum(each.memory_bytes for each in spaces)
    disk_bytes = sum(each.disk_bytes for each in spaces)
    yield "the used bytes", state["_ledger.quota"].used_bytes, memory_bytes
    yield "the used bytes on disk", state["_ledger.disk_quota"].used_bytes, disk_bytes
    classes = state["_ledger.classes"]
    counts = {(n, each): getattr(classes[n], each) for n in classes for each in _COUNTERS + _SIZES}
    yield "the counts", Counter(counts), _recount(state) + _bytes_by(class_of, spaces)
    yield "the sums", _bytes_by(str, chain(*state["_ledger.sums"])), _bytes_by(str, summed)

    yield from _page_comparisons(state)

    mailboxes = state["_mailboxes.by_key"]
    waiting_bytes = sum(each.size_bytes for each in mailboxes.values())
    yield "the waiting bytes", state["_ledger.waiting_bytes"], waiting_bytes
    turns = state["_placement.assignments"].values()
    workers = state["_placement.workers"].values()
    places = [
        (key, queue, None) for queue, keys in state["_mailboxes.lines"].items() for key in keys
    ]
    places += [(each.mailbox, None, each.number) for each in turns]
    named = {(each.key, each.queue, each.turn) for each in mailboxes.values()}
    yield "the places of the mailboxes", named, set(places)
    held = {(worker.id, number) for worker in workers for number in worker.turns}
    yield "the turns of the workers", held, {(each.worker, each.number) for each in turns}
    queries = Counter(each.worker for each in turns if each.is_query)
    yield "the running queries", Counter({each.id: each.queries for each in workers}), queries

    waiting = {(actor, each) for actor, ids in state["_clients._waiting"].items() for each in ids}
    waits = {(actor, each.id) for each in state["_clients.by_id"].values() for actor in each.waits}
    yield "the waiting clients", waiting, waits
    for client in state["_clients.by_id"].values():
        yield "the unread bytes", client.unread_bytes, sum(map(response_bytes, client.unread))
    listed = {each.key.actor for each in mailboxes.values() if each.is_listed}
    in_table = [each.key for each in chain(*state["_mailboxes._listed"])]
    yield "the listed actors", {*in_table, *state["_mailboxes._listed_unsorted"]}, listed
    failed = list(chain(*state["_failed._table"]))
    letters = {(each.actor, each.id) for each in chain(*state["_failed._letters"])}
    yield "the dead letters", letters, {each.key for each in failed if isinstance(each, DeadMail)}

    alarms = set(chain(*state["_alarms._table"]))
    needed: set[RetryAlarm | TimerAlarm] = {
        RetryAlarm(each.due, *each.key) for each in failed if isinstance(each, Retry)
    }
    for row in chain(*state["_rows._table"]):
        if row.timers:
            alarm = TimerAlarm(row.timers[0].ready, row.key)
            if alarm in alarms or MailboxKey(row.key) not in mailboxes:
                needed.add(alarm)
    yield "the alarms", alarms, needed

    timers = {row.key: row.timers[0] for row in chain(*state["_rows._table"]) if row.timers}
    for turn in turns:
        if not turn.is_query and (timer := timers.get(turn.mailbox.actor)):
            given = [
                each
                for each in mailboxes[turn.mailbox].mails.values()
                if each.call_id in turn.call_ids and not turn.is_void
            ]
            yield "the mails before a due timer", [e for e in given if e.order > timer.order], []


def _page_comparisons(state: Mapping[str, Any]) -> Iterator[tuple[str, object, object]]:
    pages = list(chain(*state["_pages._table"]))
    overlapping = [
        page.key
        for earlier, page in pairwise(pages)
        if earlier.key >= (page.actor, page.history, page.first)
    ]
    yield "the overlapping pages", overlapping, []
    actors = {row.key for row in chain(*state["_rows._table"]) if row.state is not None}
    orphans = [
        page.key
        for page in pages
        if page.actor not in actors
        if not any(start <= page.key < end for start, end in state["_pages._dropped"].items())
    ]
    yield "the pages without an actor", orphans, []


def _bytes_by(group_of: Callable[[str], str], spaces: Iterable[Space]) -> Counter[tuple[str, str]]:
    counts = Counter[tuple[str, str]]()
    for each in spaces:
        counts[group_of(each.key), "size_bytes"] += each.memory_bytes + each.disk_bytes
        counts[group_of(each.key), "disk_bytes"] += each.disk_bytes
    return counts


def _recount(state: Mapping[str, Any]) -> Counter[tuple[str, str]]:
    counts = Counter[tuple[str, str]]()
    for worker in state["_placement.workers"].values():
        counts.update((name, "workers") for name in worker.classes)
    for row in chain(*state["_rows._table"]):
        counts[class_of(row.key), "actors"] += 1
        counts[class_of(row.key), "retrying"] += len(row.failed_timers())
    for failed in chain(*state["_failed._table"]):
        counter = "retrying" if isinstance(failed, Retry) else "dead_letters"
        counts[class_of(failed.mail.actor), counter] += 1
    for mail in chain(*(each.mails.values() for each in state["_mailboxes.by_key"].values())):
        counts[class_of(mail.actor), "mails"] += 1
        counts[class_of(mail.actor), "retrying"] += mail.is_failing
        if mail.kind == "query":
            counts[class_of(mail.actor), "query_bytes"] += mail_bytes(mail)
    return counts
