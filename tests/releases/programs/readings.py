"""A class whose timers and results have values that 0.1.0 changes."""

from dataclasses import dataclass

import numpy as np

import liferaft

Numbers = list[int] | list[float | None]


@dataclass
class Image:
    pixels: np.ndarray

    def __post_init__(self) -> None:
        self.pixels = self.pixels / 2


class Readings:
    def __init__(self) -> None:
        self.notes: list[str] = []

    def add(self) -> Numbers:
        liferaft.after(0, self._note, [1])
        try:
            liferaft.after(0, self._show, Image(np.array([16.0])))
        except liferaft.InvalidArgument:
            self.notes.append("refused")
        return [1]

    def _note(self, values: Numbers) -> None:
        self.notes.append(repr(values))

    def _show(self, image: Image) -> None:
        self.notes.append(repr(image.pixels.tolist()))

    def read(self) -> list[str]:
        return self.notes
