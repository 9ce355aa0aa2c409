"""The options for address, TLS and token that all commands share."""

from dataclasses import asdict, dataclass
from typing import Final

from cyclopts import Parameter

from liferaft.client.client import Client
from liferaft.client.settings import ClientSettings


@Parameter(name="*", group="Connection options")
@dataclass(frozen=True, kw_only=True)
class ConnectionOptions(ClientSettings):
    """The options of all commands that connect to a server. `main` adds the configured values."""

    config: str = ""
    """Configuration file (TOML), whose keys are the names of these options; by default
    liferaft.toml."""

    def client(self) -> Client:
        """Return a client with these settings."""
        return Client(**asdict(self))


UNSET: Final = ConnectionOptions()
"""cyclopts requires a default for a group of options. It is never used: `main` adds an address."""
