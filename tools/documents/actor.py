"""An actor of 10 to 50 KB, whose text follows from its number and from the count of its edits."""

import random
import zlib
from dataclasses import dataclass
from typing import Final

import liferaft

MEAN_BYTES: Final = 30_000


def text_of(number: int, edits: int) -> bytes:
    """Return the text of a document. Random hexadecimal digits compress to a half."""
    if not edits:
        return b""
    generator = random.Random(f"{number}/{edits}")
    return generator.randbytes(generator.randint(5_000, 25_000)).hex().encode()


@dataclass(frozen=True)
class Summary:
    """The state that a method has found."""

    edits: int
    checksum: int


class Document:
    """A text that each edit replaces."""

    def __init__(self) -> None:
        self.edits: int = 0
        self.text: bytes = b""

    def edit(self, number: int) -> Summary:
        """Replace the text. Return the old summary, so that an edit cannot hide a wrong state."""
        old = self.summary()
        self.edits += 1
        self.text = text_of(number, self.edits)
        return old

    @liferaft.query
    def summary(self) -> Summary:
        """Describe the state."""
        return Summary(self.edits, zlib.crc32(self.text))
