"""The messages between an application and the process of its node. Each is one line of JSON.

The application sends `Start`, and later `STOP`. The node sends reports until its process ends.
"""

import json
from typing import Final, TypeVar

import msgspec
from typing_extensions import TypeForm

from liferaft import errors
from liferaft.client.node_settings import NodeSettings
from liferaft.node.embedded.classes import ClassSource

MessageT = TypeVar("MessageT")

STOP: Final = b"\n"
"""The message that asks the node to stop gracefully."""


class Start(msgspec.Struct, frozen=True):
    """Describes the node to run. Local stubs connect to the Unix socket `socket_path`."""

    settings: NodeSettings
    classes: dict[str, ClassSource]
    is_in_memory: bool
    socket_path: str
    application_pid: int
    argv: list[str]


class Listening(msgspec.Struct, frozen=True, tag=True):
    """The node has restored its state and accepts connections."""


class LeaderChanged(msgspec.Struct, frozen=True, tag=True):
    """The leader has changed. `leader` is None if the node currently knows of no leader."""

    leader: str | None
    is_leader: bool
    """Whether the leader is this node, whose name `auto_join` may have changed."""


class Logged(msgspec.Struct, frozen=True, tag=True):
    """A log record of the node's process."""

    logger: str
    level: int
    text: str


class Failed(msgspec.Struct, frozen=True, tag=True):
    """The node ends with an exception. `kind` is the name of a class in `liferaft.errors`."""

    kind: str
    text: str
    traceback: str

    def error(self) -> errors.LiferaftError:
        """Rebuild the node's exception, so that it can be raised in the application."""
        error: errors.LiferaftError = getattr(errors, self.kind)(self.text)
        if self.traceback:
            error.add_note(f"In the node's process:\n{self.traceback}")
        return error


Report = Listening | LeaderChanged | Logged | Failed


def encode(message: Start | Report) -> bytes:
    """Encode a message as one line of JSON."""
    # Use `json`, because msgspec rejects surrogate characters. Python uses surrogates to represent
    # file names that are not valid UTF-8.
    return f"{json.dumps(msgspec.to_builtins(message))}\n".encode()


def decode(line: bytes, kind: TypeForm[MessageT]) -> MessageT:
    """Decode one line of JSON into a message of the type `kind`."""
    message: MessageT = msgspec.convert(json.loads(line), kind)
    return message
