"""Changing the network faults of a process from outside."""

import asyncio

from liferaft.node.network_control import ConnectionController
from liferaft.rpc.transport.address import parse_address
from liferaft.rpc.transport.leaky import Leak, LeakyNetwork
from tools.memory_network import MemoryNetwork


async def leaks_after(controller: ConnectionController, network: LeakyNetwork) -> tuple[Leak, Leak]:
    """Return the faults that apply to an existing connection."""
    return (network.transports[0].outgoing, network.transports[0].incoming)


async def connected_network() -> LeakyNetwork:
    memory = MemoryNetwork()
    address = parse_address("memory:peer")
    await memory.listen(address, lambda transport: None)
    network = LeakyNetwork(memory, seed=1)
    await network.connect(address)
    return network


async def test_a_new_leak_applies_to_outgoing_frames() -> None:
    network = await connected_network()
    controller = ConnectionController(network)
    leak = Leak(loss=0.5, delay_max=0.2, duplicate=0.3, reorder=0.4, bytes_per_second=5.0)
    await controller.set_leak(leak)

    assert (leak, Leak()) == await leaks_after(controller, network)


async def test_a_cut_applies_in_both_directions_and_can_be_healed() -> None:
    network = await connected_network()
    controller = ConnectionController(network)
    await controller.cut()
    cut = await leaks_after(controller, network)
    await controller.heal()
    healed = await leaks_after(controller, network)

    assert ((True, True), (False, False)) == (
        tuple(leak.is_cut for leak in cut),
        tuple(leak.is_cut for leak in healed),
    )


async def test_a_new_leak_does_not_heal_a_cut() -> None:
    network = await connected_network()
    controller = ConnectionController(network)
    await controller.cut()
    await controller.set_leak(Leak())

    assert [True, True] == [leak.is_cut for leak in await leaks_after(controller, network)]


async def test_a_cut_from_one_peer_applies_to_the_connection_to_it_and_survives_a_new_leak() -> (
    None
):
    network = await connected_network()
    controller = ConnectionController(network)
    await controller.cut(peers=["memory:somebody-else"])
    spared = await leaks_after(controller, network)
    await controller.cut(peers=["memory:peer"], incoming=False)
    await controller.set_leak(Leak())
    cut = await leaks_after(controller, network)
    await controller.heal()
    healed = await leaks_after(controller, network)

    assert [(False, False), (True, False), (False, False)] == [
        tuple(leak.is_cut for leak in leaks) for leaks in (spared, cut, healed)
    ]


async def test_a_reset_breaks_all_connections_and_allows_new_ones() -> None:
    network = await connected_network()
    (transport,) = network.transports
    await ConnectionController(network).reset()
    await asyncio.wait_for(transport.wait_closed(), 10.0)

    assert () == network.transports
    await network.connect(parse_address("memory:peer"))
    assert 1 == len(network.transports)
