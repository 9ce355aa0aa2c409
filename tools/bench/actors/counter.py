"""The measured actor. As a program, this is a default worker that runs until its input ends."""

import sys
import time
from typing import Final

import liferaft

COMPUTE_SECONDS: Final = 0.005


class Counter:
    """A number for each key."""

    def __init__(self) -> None:
        self.value: int = 0

    def add(self, amount: int) -> int:
        """Add to the number, and return it."""
        self.value += amount
        return self.value

    def compute(self, amount: int) -> int:
        """Use the processor for `COMPUTE_SECONDS`, and then add."""
        end = time.thread_time() + COMPUTE_SECONDS
        while time.thread_time() < end:
            sum(range(1000))
        return self.add(amount)

    @liferaft.query
    def get(self) -> int:
        """Return the number."""
        return self.value


if __name__ == "__main__":
    with liferaft.Worker([Counter], cluster=sys.argv[1]):
        sys.stdin.read()
