"""Replicated objects that are ready to use, and examples of how to write one.

Each is an ordinary class that uses only the public API. Start nodes with
`liferaft node --object lock=liferaft.recipes.lock:LeaseLock`, and connect with the interface.

    kv     KeyValue: a dictionary with keys and values of bytes
    lock   Lock, implemented by LeaseLock: leases and fencing tokens
    todo   Todo, implemented by TodoList: the example of the documentation
"""
