"""`ActorStore`: the replicated class that holds the states and the mail of all actors.

    client ---submit--> mailbox ---turns--> worker
           <--answers--         <--commit--

The store never runs an actor's code. It gives a mailbox to one worker at a time, as a *turn*, and
accepts reports only for a turn that still exists. So safety depends on no clock.

`actor_store` has the commands, the queries and the timers. The state is in its parts. Each part
changes only its own data and the totals in the ledger, and calls only parts below it in this list:

    deletions     deletes actors and classes from outside
    overview      computes the status and the metrics, and lists keys
    direct        reads for the queries that bypass the log, and adds them to the status
    admission     accepts or refuses the requests of clients
    idempotency   the keys of `send_once`
    reports       applies the reports that pass `report_check`, and decides when a turn ends
    placement     the workers and their turns; chooses the worker for a mailbox
    failed        counts the attempts of a mail; the messages in their back-off; the dead letters
    mailboxes     the mail that waits or runs, and the lines in which mailboxes wait for a worker
    pages         the older items of histories
    rows          the state and the timers of each actor
    clients       the clients, with their unread answers and their waits for a change
    alarms        the times at which timers and repetitions are due
    ledger        the totals of all parts: the quotas, the figures of each class, and the last id
    recent        how the last calls of a class have ended

Clients and workers have `leases`. Each command does a bounded amount of work, and leaves the rest
to the `sweep`. docs/development/actors.md lists the rules, each with the failure that it prevents.
"""

from liferaft.actors.store.actor_store import ActorStore

__all__ = ["ActorStore"]
