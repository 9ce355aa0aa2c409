"""Calls between two processes: everything that the client and the server have in common.

The client calls the server's object, and the server calls the functions and objects that the client
passed by reference. So both ends use the same classes to make calls and to serve them. In these
modules, "client" is the end that makes a call, and "server" the end that serves it.

The protocol itself does no I/O and has no clock (import-linter checks this):

- `core`: `RpcProtocol`, one end of a conversation. Every received frame goes through it
- `outgoing`: calls that this end makes: handshake, numbering, resending, deadlines
- `incoming`: calls that this end serves: duplicate detection and stored replies
- `stream_delivery`: order, resending and flow control of the chunks of streams
- `retransmission`: when a frame counts as lost
- `dispatch`: the interface between a connection and the object that serves its calls

Classes that run the protocol on an asyncio event loop:

- `driver`: `CallDriver` makes calls over one connection at a time
- `object_dispatcher`: `ObjectDispatcher` serves the calls of one object
- `workers`: runs methods as tasks or on threads
- `threads`: thread pools; one thread and context for a generator
- `call_chain`: which running calls have caused a call
- `callbacks`: the calls of a server to objects of its clients
- `references`: objects passed by reference, and their reference counts
- `streams`: arguments and results that are iterators
- `stub`: the objects whose methods a user calls
- `bridge`: the background event loop for code that blocks
- `interception`: interceptors around calls, and the interface of all connections

For users: `deadline`, `cancellation`, and `reads` (how up to date the reads of a cluster are).
"""
