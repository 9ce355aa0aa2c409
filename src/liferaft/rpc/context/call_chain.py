"""The call chain: the ids of the running calls that caused the current call.

A method that makes a call sends the chain in the call's metadata, and the next method passes it on.
So a process recognizes a call that one of its own running calls has caused, even through callbacks
or other servers:

- A nested call must not wait for a worker thread, because the calls that occupy the threads may be
  waiting for it (`workers.Workers`).
- A callback runs in the context of the call that passed it (`references.Target`).

A call adds its id to the chain only if it occupies a worker thread, runs on a serial object,
or passes references.
"""

import secrets
from collections.abc import Mapping
from contextvars import ContextVar
from typing import Final

Chain = tuple[str, ...]

KEY: Final = "liferaft.chain"
"""The metadata key of the call chain. Its value is the ids, separated by commas, the outermost call
first."""
CHARACTERS_MAX: Final = 512
"""A received call chain is truncated to this many characters, which keeps about the last 30 ids."""

current: Final[ContextVar[Chain]] = ContextVar("liferaft_call_chain", default=())
"""The chain that is sent with calls from this context."""


def new_id() -> str:
    """Return an id that differs from those of other processes."""
    return secrets.token_urlsafe(6)


def added_to(metadata: Mapping[str, str] | None, chain: Chain) -> dict[str, str]:
    """Return a copy of the metadata with `chain` added under `KEY`."""
    return {**(metadata or {}), KEY: ",".join(chain)}


def take_from(metadata: dict[str, str] | None) -> Chain:
    """Remove the chain from the metadata of a received call, and return it."""
    text = metadata.pop(KEY, "") if metadata else ""
    return tuple(text[-CHARACTERS_MAX:].split(",")) if text else ()
