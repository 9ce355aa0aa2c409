"""A node's end of the lines for commands and queries, frame by frame."""

import asyncio

import msgspec

from liferaft.rpc.transport.address import Address
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import encode
from tests.replicated.serving.test_dispatcher import RawClient, adding, running, simulated


async def attached(world, *, is_for_commands):
    line = RawClient()
    line.transport = await world.network.host("stranger").connect(Address("memory", "n1"))
    line.transport.start(line)
    await line.say(wire.Hello("liferaft", 1, line.session))
    (answer,) = await line.say(wire.Attach("TodoList", False, is_for_commands))
    assert isinstance(answer, wire.Attached)
    return line


@simulated
async def test_a_command_on_a_line_has_a_number_of_the_session():
    world = await running(1)
    main = RawClient()
    await main.bind(world, "n1")
    line = await attached(world, is_for_commands=True)
    first = await line.say(adding(1))
    copy = await main.say(adding(1))
    await world.stop()

    assert [wire.Reply] == [type(frame) for frame in first]
    assert first == copy


@simulated
async def test_a_line_ignores_only_the_copy_of_a_command_that_is_open_on_the_main_connection():
    world = await running(1)
    main = RawClient()
    await main.bind(world, "n1")
    commands = await attached(world, is_for_commands=True)
    queries = await attached(world, is_for_commands=False)
    clients = main, commands, queries
    calls = adding(1), adding(1), wire.Call(1, 0, "TodoList", "items", None, msgspec.Raw(b"\x90"))
    served = world.nodes["n1"].server.connections.open
    for client, connection, call in zip(clients, served, calls, strict=True):
        client.heard.clear()
        connection.frames_received([encode(call)])
    await asyncio.sleep(1.0)
    heard = [[type(frame) for frame in client.heard] for client in clients]
    await world.stop()

    assert [[wire.Reply], [], [wire.Reply]] == heard
