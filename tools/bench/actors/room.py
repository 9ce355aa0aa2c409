"""The measured chat room."""

from dataclasses import dataclass
from random import randbytes

import liferaft


@dataclass
class Message:
    """A message of about 230 bytes."""

    author: str
    text: str


class Room:
    """A chat that keeps all messages."""

    def __init__(self) -> None:
        self.messages: liferaft.History[Message] = liferaft.History()

    def post(self, count: int) -> int:
        """Append random messages, and return the number of all messages."""
        for _ in range(count):
            self.messages.append(Message("ann", randbytes(105).hex()))
        return len(self.messages)
