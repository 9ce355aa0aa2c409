"""A mutant is a deliberate bug in liferaft, together with the checks that must detect it.

The mutants are in `mutants/`. They are applied in memory; liferaft has no hooks for them. Functions
and tests are found by their names, and code is compared as a syntax tree. So a mutant needs a
correction only if its function or its test is renamed, or the code that it replaces changes.
"""

import ast
import importlib
import inspect
import re
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache, cached_property
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any, NamedTuple

import pytest

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src" / "liferaft"

Function = ast.FunctionDef | ast.AsyncFunctionDef


class Edit(NamedTuple):
    """Replaces an expression, or consecutive statements, that a function contains exactly once.

    `function` is "function" or "Class.method". If that is ambiguous, put the name of a package or
    module before it: "raft:install". `new` should use only names that the function already uses.
    """

    function: str
    old: str
    new: str


class Mutant:
    """One bug. Each test in `test` must fail with it, and so must the simulator if it is named.

    `failure` is a number in tests/mutation/known_failures.py. `test` is the name of a test
    function, with a prefix like that of `Edit.function` if it is ambiguous. If the test has
    parameters, it must fail for one of them. `simulation` has the `OwnOptions` that reveal the bug
    soonest.
    """

    def __init__(
        self,
        name: str,
        *edits: Edit,
        failure: int | tuple[int, ...] = (),
        test: str | tuple[str, ...] = (),
        simulation: dict[str, Any] | None = None,
    ) -> None:
        self.name = name
        self.edits = edits
        self.failures = (failure,) if isinstance(failure, int) else failure
        self.tests = (test,) if isinstance(test, str) else test
        self.simulation = simulation


class InvalidMutant(Exception):
    """A mutant does not fit the source any more, and must be corrected."""


def find(name: str, directory: Path) -> tuple[Path, str]:
    """Return the file below `directory` that defines a function, and the name without a prefix."""
    prefix, _, qualified = name.rpartition(":")
    files = [
        file
        for file in files_by_name(directory).get(qualified.rpartition(".")[2], ())
        if not prefix or prefix in file.relative_to(directory).with_suffix("").parts
        if qualified in _sources_in(file)
    ]
    if len(files) != 1:
        raise InvalidMutant(f"{name} must be defined in one file, but is in {files}")
    return files[0], qualified


@cache
def files_by_name(directory: Path) -> dict[str, set[Path]]:
    """Index the files with a regular expression, because parsing all of them takes seconds."""
    files: dict[str, set[Path]] = {}
    for file in directory.rglob("*.py"):
        for name in re.findall(r"def (\w+)", file.read_text(encoding="utf-8")):
            files.setdefault(name, set()).add(file)
    return files


@cache
def _sources_in(file: Path) -> dict[str, str]:
    """Return the source of each function alone, which compiles much faster than its module.

    It keeps its line numbers, and its classes, which `super()` and private names need.
    """
    text = file.read_text(encoding="utf-8")
    lines = text.split("\n")
    sources = {}
    for name, function in functions_in(ast.parse(text)).items():
        classes = [f"{' ' * depth}class {each}:" for depth, each in enumerate(name.split(".")[:-1])]
        start = min(node.lineno for node in (function, *function.decorator_list)) - 1
        padding = [""] * (start - len(classes))
        sources[name] = "\n".join(classes + padding + lines[start : function.end_lineno])
    return sources


def functions_in(scope: ast.Module | ast.ClassDef, prefix: str = "") -> dict[str, Function]:
    """Return the functions and methods by their qualified names."""
    functions: dict[str, Function] = {}
    for node in scope.body:
        if isinstance(node, ast.ClassDef):
            functions |= functions_in(node, f"{prefix}{node.name}.")
        elif isinstance(node, Function):
            functions[prefix + node.name] = node
    return functions


_REPORT_ERRORS = """
try:
    pass
except (AttributeError, ImportError, NameError, TypeError) as _error:
    if _error.__traceback__.tb_next is None and type(_error).__module__ == "builtins":
        _errors_of_mutants.append(_error)
    raise
"""
"""Surrounds the body of an edited function. A node catches errors and stops, so a misspelled name
in an edit would otherwise look like a detected bug. liferaft's own subclasses of these errors are
raised on purpose."""


@contextmanager
def applied(mutant: Mutant, source: Path = SOURCE) -> Iterator[None]:
    """Replace the code of the mutant's functions in this process, and restore it afterwards.

    Raises `InvalidMutant` if an edit does not fit, or if edited code had an error such as a
    `NameError`.
    """
    errors: list[Exception] = []
    with pytest.MonkeyPatch.context() as patch:
        for name in {edit.function for edit in mutant.edits}:
            file, qualified = find(name, source)
            tree = ast.parse(_sources_in(file)[qualified])
            definition = functions_in(tree)[qualified]
            for edit in mutant.edits:
                if edit.function == name:
                    _replace(definition, edit)
            wrapper = ast.parse(_REPORT_ERRORS).body[0]
            assert isinstance(wrapper, ast.Try)
            wrapper.body, definition.body = definition.body, [wrapper]
            function = imported(file.relative_to(source.parent), qualified)
            patch.setitem(function.__globals__, "_errors_of_mutants", errors)
            patch.setattr(function, "__code__", code_of(compile(tree, file, "exec"), qualified))
        try:
            yield
        finally:
            if errors:
                raise InvalidMutant(f"{mutant.name} raised {errors[0]!r}") from errors[0]


def _replace(function: Function, edit: Edit) -> None:
    old: list[Any] = ast.parse(edit.old).body
    new: list[Any] = ast.parse(edit.new).body
    if [ast.Expr, ast.Expr] == [type(node) for node in (*old, *new)]:
        old, new = [old[0].value], [new[0].value]
    wanted = [ast.dump(node) for node in old]
    count = 0
    for node in list(ast.walk(function)):
        for field, value in ast.iter_fields(node):
            children = value if isinstance(value, list) else [value]
            for start in [i for i, child in enumerate(children) if type(child) is type(old[0])]:
                if wanted == [ast.dump(child) for child in children[start : start + len(old)]]:
                    count += 1
                    children[start : start + len(old)] = new
                    setattr(node, field, children if isinstance(value, list) else children[0])
    if count != 1:
        raise InvalidMutant(f"{edit.function} must contain `{edit.old}` once, not {count} times")


def imported(file: Path, qualified: str) -> FunctionType:
    """Import a function. `file` is relative to the folder that contains its package."""
    module = ".".join(file.with_suffix("").parts).removesuffix(".__init__")
    found: Any = importlib.import_module(module)
    for name in qualified.split("."):
        found = vars(found)[name]
    if isinstance(found, property):
        found = found.fset or found.fget  # `functions_in` has the last definition of a name.
    elif isinstance(found, cached_property):
        found = found.func
    function = inspect.unwrap(found)
    assert isinstance(function, FunctionType)
    return function


def code_of(code: CodeType, qualified: str) -> CodeType:
    """Return the code of a function from that of its module."""
    for name in qualified.split("."):
        inner = [each for each in code.co_consts if isinstance(each, CodeType)]
        code = [each for each in inner if each.co_name == name][-1]
    return code
