"""The client's connections to servers.

- `stub_creator`: `CallerStubCreator` makes connected stubs; `liferaft.connect` uses it
- `router`: `Router` decides which connection takes a call: failover and load balancing
- `avoidance`: keeps balanced calls away from servers at which calls time out
- `connection`: `ClientConnection` connects to one of several addresses and reconnects
- `lines`: opens and closes the additional connections for plain calls, and keeps calls in order
- `line_calls`: the frames of a line, and the hand-over of a call to the main connection
- `thread_calls`: the calls of blocking stubs, on a line or through the event loop
- `command_calls`: the commands of a blocking stub on a line, with numbers that the session lends
- `task_calls`: the awaited calls on a line
- `addresses`: which address to try next, and when
- `attempts`: attempts to connect, which continue while further ones begin
- `download`: reads a remote file with several calls in flight
- `inquiry`: finds the new leader of a cluster while the current server is silent
- `retry_policy`: which failed calls are repeated, and after which pause
- `watch`: iterates over the results of a query of a replicated object
"""
