"""The client's connections to servers.

- `stub_creator`: `CallerStubCreator` makes connected stubs; `liferaft.connect` uses it
- `connection`: `ClientConnection` connects to one of several addresses and reconnects.
  `FailoverConnection` moves to another server when the current one stops
- `addresses`: which address to try next, and when
- `balancing`: distributes calls over several servers
- `inquiry`: finds the new leader of a cluster while the current server is silent
- `watch`: iterates over the results of a query of a replicated object
"""
