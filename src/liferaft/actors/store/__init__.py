"""`ActorStore`: the replicated class that holds the states and the mail of all actors.

    client ---submit--> mailbox ---turns--> worker
           <--answers--         <--commit--

A *mail* is a call, query, message or timer that has not finished. The store never runs an actor's
code. It gives a mailbox to one worker at a time, as a *turn*, and the worker sends a *report* with
the outcome of each mail. The store accepts reports only for a turn that still exists. So a worker
that has lost its turn cannot change the actor, whatever its clock shows.

`actor_store` has the commands, the queries and the timers. The state is in its parts. Each part
changes only its own data and the totals in `usage`, and calls only parts below it in this list:

    deletions       deletes actors and classes at the request of a client or an operator
    known_classes   the modules, initial values and limits of each class; refuses a namesake
    overview        computes the status and the metrics, and lists keys
    details         removes the traceback from an answer for a client that may not read it
    direct          reads the store for queries that bypass the log, and counts them in the status
    admission       accepts or refuses the requests of clients
    idempotency     the keys of `send_once`
    reports         applies the reports that pass `report_check`, and decides when a turn ends
    placement       the workers and their turns; chooses the worker for a mailbox
    failed          counts the attempts of a mail, schedules its retries, and keeps the dead letters
    mailboxes       the mail that waits or runs, and the ready queues of the waiting mailboxes
    pages           the older items of histories
    rows            the state and the timers of each actor
    clients         the clients, with their unread answers and their waits for a change
    alarms          the times at which timers and retries are due
    usage           the totals of all parts: the quotas, the stats of each class, and the last id
    schema_history  the stored names, types and versions of a class; refuses code that lacks one
    stored_types    finds out whether a new type can read the values of a stored one
    recent          how the last calls of a class have ended

Clients and workers must renew their `leases`, or the store removes them. A command blocks its node
while it runs, so it does only a bounded part of a long task, called a *slice*. A timer, the
`sweep`, does the rest.

docs/development/actors.md lists the rules, each with the failure that it prevents.
"""

from liferaft.actors.store.actor_store import ActorStore

__all__ = ["ActorStore"]
