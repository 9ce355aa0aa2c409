"""Event loops and random numbers of the tests in this directory."""

import itertools
import random

import pytest


@pytest.fixture
def one_chance(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Derive all random numbers of clients and servers from the test's seed."""
    numbers = itertools.count()
    draw = random.Random

    def make() -> random.Random:
        return draw(f"{seed} {next(numbers)}")

    monkeypatch.setattr(random, "SystemRandom", make)
