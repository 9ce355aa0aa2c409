"""The public names, commands and options change only on purpose (docs/reference/stability.md)."""

import inspect
import re

import pytest

from tests.docs.pages import PAGES
from tools import surface

# These tests import all packages and all commands.
pytestmark = pytest.mark.slow


def test_the_public_surface_is_the_listed_one() -> None:
    assert surface.FILE.read_text(encoding="utf-8") == surface.listing(), (
        "if docs/reference/stability.md allows this change, run `python -m tools.surface`"
    )


def test_the_stability_page_names_the_listed_modules() -> None:
    section = PAGES["docs/reference/stability.md"].partition("\n## Python API\n\n")[2]
    first_paragraph = section.partition("\n\n")[0]

    assert surface.MODULES == tuple(re.findall(r"`(liferaft[.\w]*)`", first_paragraph))


def test_every_public_function_class_and_method_has_a_docstring() -> None:
    public = surface.exported()
    classes = {name: value for name, value in public.items() if inspect.isclass(value)}
    functions = {name: value for name, value in public.items() if inspect.isroutine(value)}
    methods = {
        f"{name}.{member}": value
        for name, cls in classes.items()
        for member, value in surface.members(cls).items()
        if member not in surface.PROTOCOLS
    }

    assert [] == [name for name, cls in classes.items() if not cls.__doc__]
    assert [] == [name for name, each in (functions | methods).items() if not inspect.getdoc(each)]
