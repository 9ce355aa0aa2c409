"""Random faults for tests: lossy connections, network interruptions and server restarts."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from random import Random
from typing import Final

from liferaft.errors import (
    ConnectionLost,
    DeadlineExceeded,
    NoSuchObject,
    OutcomeUnknown,
    SessionExpired,
    StubClosed,
    Unreachable,
)
from liferaft.rpc.server.callee_stub import CalleeStub
from liferaft.rpc.transport.leaky import Leak, LeakyNetwork
from tools.memory_network import MemoryNetwork

EXPECTED_ERRORS: Final = (
    ConnectionLost,
    DeadlineExceeded,
    NoSuchObject,
    OutcomeUnknown,
    SessionExpired,
    StubClosed,
    Unreachable,
)
"""The errors that a call may raise during these faults. `InvalidArgument` is not among them."""
QUIET: Final = 100.0
"""A duration in seconds that exceeds every lease."""


def leaky(inside: MemoryNetwork, seed: int, random: Random) -> LeakyNetwork:
    """Return a network that loses, repeats and delays frames with random probabilities."""
    leak = Leak(
        loss=random.choice((0.0, 0.1, 0.3)),
        duplicate=random.choice((0.0, 0.2)),
        delay_max=random.choice((0.0, 0.02, 0.3)),
    )
    return LeakyNetwork(inside, seed=seed, outgoing=leak, incoming=leak)


@contextlib.asynccontextmanager
async def random_faults(
    network: LeakyNetwork,
    server: CalleeStub,
    random: Random,
    *,
    pause: float,
    before_restart: Callable[[], None] = lambda: None,
) -> AsyncIterator[None]:
    """Interrupt the network or restart the server about every `pause` seconds; then repair all."""
    failure = asyncio.create_task(_inject_faults(network, server, random, pause, before_restart))
    try:
        yield
    finally:
        failure.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await failure
        network.heal_all()
        if not server.is_running:
            await server.astart()


async def _inject_faults(
    network: LeakyNetwork,
    server: CalleeStub,
    random: Random,
    pause: float,
    before_restart: Callable[[], None],
) -> None:
    while True:
        await asyncio.sleep(random.expovariate(1 / pause))
        if random.random() < 0.5:
            before_restart()
            await server.astop()
            await asyncio.sleep(random.choice((0.0, 0.5, 5.0)))
            await server.astart()
        else:
            outgoing, incoming = random.choice(((True, True), (True, False), (False, True)))
            network.cut_all(outgoing=outgoing, incoming=incoming)
            await asyncio.sleep(random.choice((0.5, 5.0, 40.0, QUIET)))
            network.heal_all()
