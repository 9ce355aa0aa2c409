"""The messages between an application and the process of its node. Each is one line of JSON.

The application sends `Start`, and later `STOP`. The node sends reports until its process ends.
"""

import json
from typing import Final, TypeVar

import msgspec
from typing_extensions import TypeForm

from liferaft import errors
from liferaft.ops.embedded.classes import ClassSource
from liferaft.ops.settings import NodeSettings

MessageT = TypeVar("MessageT")

STOP: Final = b"\n"
"""Asks the node to stop gracefully."""


class Start(msgspec.Struct, frozen=True):
    """Describes the node to run. The node also listens for stubs at the file `socket_path`."""

    settings: NodeSettings
    classes: dict[str, ClassSource]
    is_in_memory: bool
    socket_path: str
    application_pid: int
    argv: list[str]


class Listening(msgspec.Struct, frozen=True, tag=True):
    """The node has restored its state and accepts connections."""


class LeaderChanged(msgspec.Struct, frozen=True, tag=True):
    """The node knows a new leader, or none."""

    leader: str | None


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
        """Return the exception for the application."""
        error: errors.LiferaftError = getattr(errors, self.kind)(self.text)
        if self.traceback:
            error.add_note(f"In the node's process:\n{self.traceback}")
        return error


Report = Listening | LeaderChanged | Logged | Failed


def encode(message: Start | Report) -> bytes:
    """Return the line for a message."""
    # Unlike msgspec, the module json accepts the surrogates of file names that are not UTF-8.
    return f"{json.dumps(msgspec.to_builtins(message))}\n".encode()


def decode(line: bytes, kind: TypeForm[MessageT]) -> MessageT:
    """Return the message in a line."""
    message: MessageT = msgspec.convert(json.loads(line), kind)
    return message
