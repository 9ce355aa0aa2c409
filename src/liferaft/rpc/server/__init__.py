"""The server: accepts connections and serves objects.

- `callee_stub`: `CalleeStub` serves one or more objects; this is what `liferaft.serve` returns
- `server`: `Server` accepts connections and limits them; a `ServedConnection` is one connection
- `direct_calls`: lets a worker thread read and answer quick blocking calls itself
- `access`: tokens and their roles
- `directory`: tells clients which objects the server has, and their interfaces
"""
