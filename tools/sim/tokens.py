"""Tokens for the nodes of a simulation. A node reads them from real files."""

from pathlib import Path
from random import Random
from typing import Final

import msgspec
from msgspec.structs import replace

from liferaft.cluster.config import NodeConfig
from liferaft.raft.types import NodeId
from liferaft.rpc.server.access import TokenEntry, token_digest

NODES_MAX: Final = 99
"""A run gives each new machine a new name, from n1 on."""

CLIENT_TOKEN: Final = "the token of the clients"  # noqa: S105 - only for simulations


def has_tokens(seed: int) -> bool:
    """Return whether the nodes of a run have tokens. They do in about a third of the seeds."""
    return Random(f"{seed} tokens").random() < 1 / 3


def with_tokens(config: NodeConfig, folder: Path) -> NodeConfig:
    """Return the settings of a node that has its own token, and accepts those of all others."""
    accepted = folder / "tokens.json"
    if not accepted.exists():
        nodes = [f"n{number + 1}" for number in range(NODES_MAX)]
        entries = [TokenEntry(each, ("peer",), token_digest(_token_of(each))) for each in nodes]
        entries.append(TokenEntry("client", ("admin", "worker"), token_digest(CLIENT_TOKEN)))
        accepted.write_bytes(msgspec.json.encode(entries))
    own = folder / config.node_id
    own.write_text(_token_of(config.node_id))
    return replace(config, tokens=str(accepted), token=str(own))


def _token_of(node_id: NodeId) -> str:
    return f"the token of the node {node_id}"
