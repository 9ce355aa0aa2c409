"""`Deletions`: deletes actors at the request of a client or an operator.

This is the only place that drops waiting messages after their senders were told that they are
stored. An actor that deletes itself keeps its waiting messages; see `reports`.
"""

from itertools import islice
from typing import Final

from liferaft.actors.mail import MailError
from liferaft.actors.status import Deleted
from liferaft.actors.store.clients import Clients
from liferaft.actors.store.failed import FailedMail
from liferaft.actors.store.mailboxes import Mailbox, Mailboxes
from liferaft.actors.store.overview import Overview
from liferaft.actors.store.pages import Pages
from liferaft.actors.store.placement import Placement
from liferaft.actors.store.rows import Row, Rows
from liferaft.actors.store.sweep import SLICE
from liferaft.replicated.state.parts import StatePart

_DELETED: Final = MailError("deleted", "the actor was deleted. Nothing was executed")
_DELETED_IN_TURN: Final = MailError("unknown", "the actor was deleted while a worker had the call")


class Deletions(StatePart):
    """Removes an actor from all parts of the store.

    Invariant: each dropped mail is counted in the returned `Deleted`. If a caller waits for the
    mail, that caller gets an error.
    """

    def __init__(
        self,
        clients: Clients,
        rows: Rows,
        pages: Pages,
        mailboxes: Mailboxes,
        failed: FailedMail,
        placement: Placement,
        overview: Overview,
    ) -> None:
        self._clients = clients
        self._rows = rows
        self._pages = pages
        self._mailboxes = mailboxes
        self._failed = failed
        self._placement = placement
        self._overview = overview

    def delete_actor(self, actor: str) -> Deleted:
        """Delete an actor with its timers, its mail and its dead letters."""
        row = self._rows.read(actor)
        mailbox = self._mailboxes.of_actor(actor)
        deleted = Deleted(
            actors=1 if row.exists else 0,
            timers=len(row.timers),
            mails=len(mailbox.mails) if mailbox else 0,
            failed=self._failed.delete_all(actor),
        )
        if row.exists:
            self._mailboxes.write_row(Row(actor))
            self._pages.drop_all(actor)
        if mailbox is not None:
            self._drop_all(mailbox)
        return deleted

    def delete_slice(self, class_name: str) -> Deleted:
        """Delete some actors and waiting queries of a class that has no worker."""
        queues = self._mailboxes.lines
        own = [each for each in queues if each.class_name == class_name and each.kind == "query"]
        queries = list(islice((key for each in own for key in queues[each]), SLICE))
        for key in queries:
            assert key.query_id is not None
            query = self._mailboxes.take(self._mailboxes.by_key[key], key.query_id)
            self._clients.respond(query, _DELETED)
        deleted = Deleted(mails=len(queries))
        names = self._overview.actor_names(f"{class_name}/", after="", with_mail=True)
        for actor in list(islice(names, SLICE)):
            deleted += self.delete_actor(actor)
            if deleted.timers + deleted.mails + deleted.failed >= 4 * SLICE:
                break
        return deleted

    def _drop_all(self, mailbox: Mailbox) -> None:
        given: set[str] = set()
        if turn := self._placement.turn_of(mailbox):
            turn.is_void = True
            given = set(turn.call_ids)
        for mail in mailbox.mails.values():
            may_have_run = mail.attempts or mail.call_id in given
            self._clients.respond(mail, _DELETED_IN_TURN if may_have_run else _DELETED)
        self._mailboxes.empty(mailbox)
