"""Keeps a cluster's replies stored, and asks for them again later.

A node forgets a reply when the client acknowledges it. A proxy removes these acknowledgements, so
that each command of a real client can be repeated with its session and its number.
"""

import asyncio
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import dataclass, field

import msgspec

from tests.releases.conversation import TIMEOUT, connected, receive, send

# The kinds of frames in docs/reference/wire.md.
HELLO, BIND, BOUND, UNBOUND, CALL, REPLY, FAILURE, PING = 1, 3, 4, 5, 6, 7, 8, 13
MEMBERS = 17
ACKED_BELOW_PLACE = {CALL: 2, PING: 1}
IS_RESUMED_PLACE = 3


@dataclass
class Session:
    """The frames of one stub. The calls and their answers are kept by their numbers."""

    hello: bytes = b""
    bind: bytes = b""
    calls: dict[int, bytes] = field(default_factory=dict)
    answers: dict[int, bytes] = field(default_factory=dict)

    def note(self, frame):
        kind = field_of(frame, 0)
        if kind == HELLO:
            self.hello = frame
        elif kind == BIND:
            self.bind = with_field(frame, IS_RESUMED_PLACE, True)
        elif kind == CALL:
            self.calls[field_of(frame, 1)] = frame
        elif kind in (REPLY, FAILURE):
            self.answers[field_of(frame, 1)] = frame


def field_of(frame, place):
    return msgspec.msgpack.decode(msgspec.msgpack.decode(frame, type=list[msgspec.Raw])[place])


def with_field(frame, place, value):
    fields = msgspec.msgpack.decode(frame, type=list[msgspec.Raw])
    fields[place] = value
    return msgspec.msgpack.encode(fields)


@asynccontextmanager
async def recording(node):
    """Yield the address of a proxy for a node, and the list of the sessions that it has seen."""
    sessions = {}

    async def forward(session, frames, writer):
        # Either side may drop a connection, also within a frame. The client then opens another one.
        with suppress(ConnectionError, asyncio.IncompleteReadError):
            async for frame in frames:
                if field_of(frame, 0) == MEMBERS:
                    continue  # With the node's own address, a client would leave a slow proxy.
                place = ACKED_BELOW_PLACE.get(field_of(frame, 0))
                passed = frame if place is None else with_field(frame, place, 1)
                session.note(passed)
                send(writer, passed)
        writer.close()

    async def relay(reader, writer):
        async with aclosing(receive(reader)) as calls, connected(node) as far:
            hello = await anext(calls)
            session = sessions.setdefault(field_of(hello, 3), Session(hello))
            send(far[1], hello)
            await asyncio.gather(
                forward(session, calls, far[1]), forward(session, receive(far[0]), writer)
            )

    async with asyncio.TaskGroup() as relays:
        server = await asyncio.start_server(
            lambda *ends: relays.create_task(relay(*ends)), "127.0.0.1", 0
        )
        async with server:
            yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}", sessions.values()


async def repeat(session, node):
    """Send the calls of a session again, and return their answers by number."""

    async def next_of(*kinds):
        async with asyncio.timeout(TIMEOUT):
            async for frame in frames:
                if field_of(frame, 0) in kinds:
                    return frame
        raise AssertionError("the node has closed the connection")

    answers = {}
    async with connected(node) as (reader, writer), aclosing(receive(reader)) as frames:
        send(writer, session.hello)
        send(writer, session.bind)
        bound = await next_of(BOUND, UNBOUND)
        assert BOUND == field_of(bound, 0), msgspec.msgpack.decode(bound)
        for number, call in session.calls.items():
            send(writer, call)
            answers[number] = await next_of(REPLY, FAILURE)
    return answers


def meanings(session, answers):
    """Return what a program can rely on in each answer, by a readable name of its call."""
    found = {}
    for number, answer in answers.items():
        call = session.calls[number]
        name = f"call {number}, {field_of(call, 3)}.{field_of(call, 4)}"
        if field_of(answer, 0) == REPLY:
            found[name] = answer
        else:
            _, _, kind, type_name, message, _, fields, *_ = msgspec.msgpack.decode(answer)
            # A release may reword liferaft's errors, but not those of the user's class.
            is_from_program = type_name.rpartition(".")[2] in ("OutOfStock", "KeyError")
            found[name] = (kind, type_name, *([message, fields] if is_from_program else []))
    return found
