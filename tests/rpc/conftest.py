"""Random numbers and the harness for lines, for the tests in this directory."""

import gc
import itertools
import random
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.rpc.lines import Scene
from tests.support.certificates import Files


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


@pytest.fixture
def kind() -> str:
    """The kind of line, unless the test has the mark `KINDS`."""
    return "thread"


@pytest.fixture
def is_secure() -> bool:
    """Whether a scene has TLS, unless the test has the mark `SECURITY`."""
    return False


@pytest.fixture
def scene(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, kind: str, is_secure: bool
) -> Iterator[Scene]:
    with ExitStack() as stack:
        made = Scene(stack, monkeypatch, kind)
        if is_secure:
            made.files = Files(request.getfixturevalue("tmp_path"))
        yield made
