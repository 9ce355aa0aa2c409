"""Keeps a test away from the configured cluster while no fixture has taken that one's place."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import NoReturn

from typing_extensions import override

from liferaft.client.client import Client, default_clients
from liferaft.client.process import Process
from liferaft.client.settings import ClientSettings
from liferaft.errors import UsageError


@contextmanager
def standing_in(client: Client) -> Iterator[None]:
    """Let a client take the place of the configured cluster, until a later one does."""
    default_clients.append(client)
    try:
        yield
    finally:
        default_clients.remove(client)


def refusing_cluster() -> AbstractContextManager[None]:
    """Refuse all uses of the configured cluster during a block, unless a fixture replaces it."""
    return standing_in(_RefusingClient())


class _RefusingClient(Client):
    def __init__(self) -> None:
        self.address = "this test"
        self.timeout = ClientSettings.timeout
        self.process = Process()

    @override
    async def aconnect(self, interface: object, name: str = "") -> NoReturn:
        raise UsageError(
            "this test must not reach the configured cluster, and has no other one yet or any more."
            " Nothing was sent. First call `local_actors(...)` or `local_cluster(...)`, or start a"
            " worker in the simulated cluster. A fixture that uses a helper must depend on the one"
            " that makes this call, so tests cannot share it"
        )
