"""The worker: runs the methods of actors, as an ordinary client of the cluster.

A *mail* is a call, query, message or timer of an actor. The store gives a worker a *turn*, which is
the right to run the next mails of one actor. The worker sends back a *report* with the outcome of
each mail. A turn takes one of the worker's *slots*, which limit how many turns run at a time. The
worker keeps its turns only while it renews its *lease*.

    store --> exchange --> held_turns --> runner --> turn
          <--          <-- outbox <------------------

    worker       `Worker`, the public class
    life_cycle   one run of a worker: leads it through its phases, and handles stops and signals
    exchange     all calls of the store: registers, takes turns, reports, and renews the lease
    held_turns   the turns of the present lease and the free slots; lists what ends a turn
    runner       runs the methods of a turn on a thread or on the application's event loop
    hang_watch   notices that the application's event loop is blocked
    turn         loads the actor, calls each method, and undoes those that fail
    pages        reads and caches the pages of histories
    outbox       the reports that wait to be sent to the store
    headroom     the bytes that commands may still add to the store

Apart from the methods themselves, all of this runs on liferaft's background loop.
"""
