"""The client's connections to servers.

- `stub_creator`: `CallerStubCreator` makes connected stubs; `liferaft.connect` uses it
- `router`: `Router` decides which connection takes a call: failover and load balancing
- `avoidance`: keeps balanced calls away from servers at which calls time out
- `connection`: `ClientConnection` connects to one of several addresses and reconnects
- `thread_calls`: starts the calls of blocking stubs, which a thread may also send itself
- `addresses`: which address to try next, and when
- `attempts`: attempts to connect, which continue while further ones begin
- `download`: reads a remote file with several calls in flight
- `inquiry`: finds the new leader of a cluster while the current server is silent
- `retry_policy`: which failed calls are repeated, and after which pause
- `watch`: iterates over the results of a query of a replicated object
"""
