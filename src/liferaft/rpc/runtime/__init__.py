"""Runs `rpc.protocol` with asyncio and threads, for both ends of a connection.

Making calls:

- `stub`: the objects whose methods a user calls
- `bridge`: the background event loop for code that blocks
- `interception`: interceptors around calls, and the interface of all connections
- `driver`: `CallDriver` makes calls over one connection at a time
- `callbacks`: the calls of a server to objects of its clients

Serving calls:

- `object_dispatcher`: `ObjectDispatcher` serves the calls of one object
- `workers`: runs methods as tasks or on threads
- `threads`: thread pools; one thread and context for a generator

Both:

- `references`: objects passed by reference, and their reference counts
- `streams`: arguments and results that are iterators
"""
