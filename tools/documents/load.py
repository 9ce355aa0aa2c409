"""Writes and reads many documents, and checks each answer."""

import asyncio
import random
import zlib
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from liferaft import Actors, acall
from liferaft.errors import InvariantViolated
from tools.documents.actor import MEAN_BYTES, Document, Summary, text_of

IN_FLIGHT: Final = 128


class Documents:
    """Documents of `size_bytes` together. A wrong answer raises `InvariantViolated`.

    Invariant: the count of each document's edits is between `edits_min` and `edits_max`.
    """

    def __init__(self, size_bytes: int, seed: int = 0) -> None:
        self.numbers: Final = range(max(1, size_bytes // MEAN_BYTES))
        self.edits_min = [0] * len(self.numbers)
        self.edits_max = [0] * len(self.numbers)
        self.acknowledged = 0
        self._random = random.Random(seed)

    def sample(self, count: int) -> list[int]:
        """Return the numbers of `count` random documents, or of all if there are fewer."""
        return self._random.sample(self.numbers, min(count, len(self.numbers)))

    async def edit(self, actors: Actors[Document], numbers: Iterable[int]) -> None:
        """Create or change each of these documents."""

        async def edit(number: int) -> None:
            self.edits_max[number] += 1
            old = await acall(actors[str(number)].edit, number)
            self.edits_max[number] -= 1  # The answer describes the state before this edit.
            self.check(number, old)
            self.edits_max[number] += 1
            self.edits_min[number] = old.edits + 1
            self.acknowledged += 1

        await _for_each(numbers, edit)

    async def read_all(self, actors: Actors[Document]) -> None:
        """Check each document."""

        async def read(number: int) -> None:
            self.check(number, await acall(actors[str(number)].summary))

        await _for_each(self.numbers, read)

    def check(self, number: int, found: Summary) -> None:
        """Raise `InvariantViolated` for a lost edit, a repeated one or a wrong text."""
        low = self.edits_min[number]
        high = self.edits_max[number]
        if not low <= found.edits <= high:
            raise InvariantViolated(
                f"document {number} has {found.edits} edits instead of {low} to {high}"
            )
        if found.checksum != zlib.crc32(text_of(number, found.edits)):
            raise InvariantViolated(f"document {number} has a wrong text")


async def _for_each(numbers: Iterable[int], call: Callable[[int], Awaitable[None]]) -> None:
    rest = iter(numbers)

    async def keep_calling() -> None:
        for number in rest:
            await call(number)

    async with asyncio.TaskGroup() as callers:
        for _ in range(IN_FLIGHT):
            callers.create_task(keep_calling())
