"""The names that users call most have complete docstrings, and their examples work."""

import builtins
import doctest
import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

import pytest

import liferaft
import liferaft.recipes
import liferaft.types

ROOT = Path(__file__).parents[2]

WITH_EXAMPLE = ["CalleeStub", "CallerStubCreator", "LeakySocket"]
OTHERS = [
    *("acall", "deadline", "Worker", "send_once", "call_id", "delete_actor"),
    *("testing.SimulatedCluster", "recipes.Grant", "recipes.Fence"),
]
MADE_BY_HELPERS = ["recipes.Lock", "recipes.AsyncLock", "recipes.Grant"]
"""Users do not call the constructors of these classes."""
WITH_ERRORS = [liferaft, liferaft.recipes, liferaft.types, builtins]


def names() -> Iterator[str]:
    yield from WITH_EXAMPLE + OTHERS
    for page in (ROOT / "README.md", *ROOT.glob("docs/tutorial/*.md")):
        used = re.findall(r"\bliferaft\.(\w+)", page.read_text(encoding="utf-8"))
        yield from (name for name in used if name in vars(liferaft)["__all__"])
    for name in vars(liferaft.recipes)["__all__"]:
        if name.startswith("Async"):
            yield f"recipes.{name}"
            yield f"recipes.{name.removeprefix('Async')}"


def callables_of(name: str) -> Iterator[Any]:
    found = resolve_name(f"liferaft.{name}")
    if name not in MADE_BY_HELPERS:
        yield found
    for member, method in inspect.getmembers(found, inspect.isfunction):
        # `astop` may refer to `stop`, which is next to it.
        refers = member.startswith("a") and f"`{member[1:]}`" in (method.__doc__ or "")
        if not member.startswith("_") and not refers:
            yield method


def entries(text: str, title: str) -> list[str]:
    section = text.partition(f"\n{title}:\n")[2].partition("\n\n")[0]
    return re.findall(r"^    \**(\w+): \S", section, re.MULTILINE)


@pytest.mark.parametrize("name", sorted(set(names())))
def test_each_parameter_and_result_is_described_and_each_error_exists(name: str) -> None:
    for each in callables_of(name):
        text = inspect.getdoc(each) or ""
        signature = inspect.signature(each)
        parameters = [parameter for parameter in signature.parameters if parameter != "self"]
        returned = str(signature.return_annotation)
        has_result = not re.fullmatch(r"None|.*Coroutine\[.*, None\]", returned)

        assert text, each
        assert parameters == entries(text, "Args"), each
        assert has_result == ("\nReturns:\n" in text or "\nYields:\n" in text), each
        assert not re.search(r"Raises\s+`", text), f"{each} needs the section Raises"
        for error in entries(text, "Raises"):
            assert any(hasattr(module, error) for module in WITH_ERRORS), each


@pytest.mark.parametrize("name", WITH_EXAMPLE)
def test_the_example_prints_what_it_shows(name: str) -> None:
    text = getattr(liferaft, name).__doc__
    example = doctest.DocTestParser().get_doctest(text, {"__name__": __name__}, name, None, 0)
    result = doctest.DocTestRunner(verbose=False).run(example)

    assert result.attempted
    assert not result.failed
