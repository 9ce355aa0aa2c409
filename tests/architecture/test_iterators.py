"""No public method returns a bare generator, which would seem complete after a timeout."""

import inspect

import pytest

from liferaft.recipes.helpers.blocking import Blocking
from liferaft.system.iteration import never_cut_short
from tools.surface import exported, members


def is_bare(function) -> bool:
    return inspect.isasyncgenfunction(function) or inspect.isgeneratorfunction(function)


@pytest.mark.slow
def test_each_public_generator_has_never_cut_short() -> None:
    public = exported()
    for name, cls in exported().items():
        if inspect.isclass(cls):
            public |= {f"{name}.{each}": value for each, value in members(cls).items()}

    assert [] == [name for name, value in public.items() if is_bare(value)]


def test_the_generators_behind_the_blocking_helpers_have_never_cut_short() -> None:
    assert [] == [name for name, value in vars(Blocking).items() if is_bare(value)]


def test_the_check_tells_a_bare_generator_from_a_guarded_one() -> None:
    async def listing():
        yield 1

    assert is_bare(listing)
    assert not is_bare(never_cut_short(listing))
