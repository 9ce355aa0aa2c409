"""Rejects the invalid reports of a faulty worker, before they change anything in the store.

A correct worker enforces the same limits itself, with better error messages, so its reports always
pass. The worker relies on this when it omits a state that a later report in the same commit
replaces: if that later report were rejected, the earlier change would be lost.
"""

from collections.abc import Collection

from liferaft.actors.mail import (
    MESSAGE_PREFIX,
    MESSAGES_MAX,
    PAGES_BYTES_MAX,
    PAGES_MAX,
    TIMER_PREFIX,
    TIMERS_MAX,
    VALUE_BYTES_MAX,
    Done,
    Mail,
    MailEffects,
    NoResultYet,
    SentMail,
    check_actor,
)
from liferaft.errors import BadInput
from liferaft.recipes.errors import check_name, check_range, check_seconds


def check_done(report: Done, mail: Mail) -> None:
    """Raise `BadInput` unless the answer and the state fit the mail."""
    if mail.kind == "query":
        if report.state is not None or report.effects is not None:
            raise BadInput("a query has changed its actor")
    elif report.state is not None:
        check_range("the size of the state", len(report.state), 1, VALUE_BYTES_MAX)
        if isinstance(report.answer, NoResultYet):
            raise BadInput("a command has no result")


def check_effects(effects: MailEffects, mail: Mail, timer_ids: Collection[str]) -> None:
    """Raise `BadInput` unless a mail can have these effects in an actor with these timers."""
    check_range("the number of mails", len(effects.messages) + len(effects.timers), 0, MESSAGES_MAX)
    _check_sent(effects.messages, MESSAGE_PREFIX)
    if effects.is_deleted:
        # The actor has deleted itself, so its new timers are never stored, and need no check.
        return
    _check_sent(effects.timers, TIMER_PREFIX)
    if any(each.actor != mail.actor for each in effects.timers):
        raise BadInput("a timer belongs to another actor")
    new = {each.call_id for each in effects.timers}
    if len(new) < len(effects.timers) or not new.isdisjoint(timer_ids):
        raise BadInput("two timers have the same call id")
    kept = set(timer_ids) - {mail.call_id, *effects.cancelled}
    check_range("the number of timers", len(kept) + len(new), 0, TIMERS_MAX)


def check_pages(report: Done, effects: MailEffects) -> None:
    """Raise `BadInput` unless a report can add and drop these pages."""
    check_range("the number of pages", len(effects.pages) + len(effects.drops), 0, PAGES_MAX)
    size_bytes = sum(len(each.body) for each in effects.pages)
    check_range("the size of the pages", size_bytes, 0, PAGES_BYTES_MAX)
    for page in effects.pages:
        check_range("the size of a page", len(page.body), 1, VALUE_BYTES_MAX)
        check_range("the first index of a page", page.first, 0, page.last)
        # Deleting an actor must delete all of its pages. The deletion would miss a page whose
        # history has the id of a future turn, and a page of an actor that has no state.
        if not (0, 0) <= page.history < (report.turn + 1, 0):
            raise BadInput("no turn so far can have begun the history of a page")
        if report.state is None:
            raise BadInput("a page has no state")


def _check_sent(mails: Collection[SentMail], prefix: str) -> None:
    size_bytes = sum(len(each.arguments) for each in mails)
    check_range("the size of the arguments", size_bytes, 0, VALUE_BYTES_MAX)
    for mail in mails:
        check_actor(mail.actor)
        check_name("the name of the method", mail.method)
        check_name("a call id", mail.call_id)
        if mail.trace is not None:
            check_name("the trace", mail.trace)
        check_seconds("the delay", mail.delay)
        if not mail.call_id.startswith(prefix):
            raise BadInput(f"a call id does not begin with {prefix}")
