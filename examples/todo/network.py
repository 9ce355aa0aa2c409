"""A bad network for the clients of the to-do list."""

from random import Random

from liferaft import Leak, LeakySocket, SystemNetwork
from liferaft.types import Address, Transport

LEAK = Leak(loss=0.1, duplicate=0.1, delay_max=0.01)
"""A tenth of the messages is lost, a tenth arrives twice, and each is delayed by up to 10 ms."""


class BadNetwork(SystemNetwork):
    """Makes ordinary TCP connections, and wraps each of them in a `LeakySocket`."""

    async def connect(self, address: Address) -> Transport:
        """Return a connection that has the faults of `LEAK` in both directions."""
        connection = await super().connect(address)
        return LeakySocket(connection, Random(), outgoing=LEAK, incoming=LEAK)
