"""A class whose command reads a file, which only the rules of 0.1.0 allow."""

from pathlib import Path

import liferaft


class Prices:
    def __init__(self) -> None:
        self.cents: int = 0

    def sell(self, path: str) -> None:
        self.cents += int(Path(path).read_text())

    @liferaft.query
    def revenue(self) -> int:
        return self.cents
