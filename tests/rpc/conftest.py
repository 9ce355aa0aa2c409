"""Event loops and random numbers of the tests in this directory."""

import gc
import itertools
import random
from collections.abc import Iterator

import pytest


@pytest.fixture
def one_chance(seed: int, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Derive all random numbers of clients and servers from the test's seed.

    The garbage collector runs only when the test calls it. A collection releases references, which
    sends frames, so its moment would change the rest of the run.
    """
    numbers = itertools.count()
    draw = random.Random

    def make() -> random.Random:
        return draw(f"{seed} {next(numbers)}")

    monkeypatch.setattr(random, "SystemRandom", make)
    gc.disable()
    yield
    gc.enable()
