"""The worker: runs the methods of actors, as an ordinary client of the cluster.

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
    outbox       the reports that wait for a commit, or for the relay of a direct query
    room         the bytes that commands may still add to the store

Apart from the methods themselves, all of this runs on liferaft's background loop.
"""
