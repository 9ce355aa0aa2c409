"""The docstring of each package names all its modules, and none that does not exist.

A docstring names a module in backticks, or in the first column of an indented table.
"""

import ast
import re
from pathlib import Path

import pytest

SOURCE = Path(__file__).parents[2] / "src"
PACKAGES = sorted(path.parent for path in SOURCE.rglob("__init__.py"))

TABLE_ROW = re.compile(r"^    (\w+(?:, \w+)*)/?  +\S", re.MULTILINE)
LIST_ITEM = re.compile(r"^ *- ((?:`\w+/?`(?:, )?)+)", re.MULTILINE)
QUOTED = re.compile(r"`([a-z_]+)[\w./]*`")
TABLE_HEADING = "module"

each_package = pytest.mark.parametrize(
    "package", PACKAGES, ids=lambda package: ".".join(package.relative_to(SOURCE).parts)
)


def docstring_of(package: Path) -> str:
    module = ast.parse((package / "__init__.py").read_text())
    return ast.get_docstring(module, clean=False) or ""


def contents_of(package: Path) -> set[str]:
    """Return the modules, the subpackages, and the directories with the files of a web page."""
    modules = {path.stem for path in package.glob("*.py")} - {"__init__", "__main__"}
    below = [*package.glob("*/*.py"), *package.glob("*/*.js")]
    return modules | {path.parent.name for path in below}


def listed_in(docstring: str) -> set[str]:
    """Return the names at the start of the rows of a table, and of the items of a list."""
    starts = TABLE_ROW.findall(docstring) + LIST_ITEM.findall(docstring)
    return set(re.findall(r"\w+", " ".join(starts))) - {TABLE_HEADING}


@each_package
def test_the_docstring_names_every_module(package: Path) -> None:
    docstring = docstring_of(package)
    named = listed_in(docstring) | set(QUOTED.findall(docstring))

    assert set() == contents_of(package) - named


@each_package
def test_the_docstring_lists_only_modules_of_its_package(package: Path) -> None:
    assert set() == listed_in(docstring_of(package)) - contents_of(package)


@each_package
def test_the_other_quoted_names_occur_in_the_code_of_the_package(package: Path) -> None:
    words = {path.name for path in PACKAGES} | {"tools"}
    for path in package.rglob("*.py"):
        words.add(path.stem)
        if path.stem != "__init__":
            words.update(re.findall(r"\w+", path.read_text()))

    assert set() == set(QUOTED.findall(docstring_of(package))) - words
