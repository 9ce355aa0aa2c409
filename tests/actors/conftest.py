import pytest

from tests.actors.store_bench import Bench


@pytest.fixture
def bench() -> Bench:
    return Bench()
