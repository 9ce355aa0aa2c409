"""The public names can be imported and suffice, and their asyncio forms follow one rule."""

import ast
import importlib
import inspect
import re
import subprocess
import sys
import typing
from pathlib import Path
from typing import Any

import pytest

import liferaft
from liferaft import recipes, testing
from tools import surface

# These tests import all packages.
pytestmark = pytest.mark.slow


def annotations_of(function: Any) -> dict[str, Any]:
    """Also resolve the names that a module imports only for type checkers."""
    function = inspect.unwrap(function)
    names: dict[str, Any] = {}
    try:
        return typing.get_type_hints(function)
    except NameError:
        for statement in ast.parse(inspect.getsource(sys.modules[function.__module__])).body:
            if isinstance(statement, ast.If) and ast.unparse(statement.test) == "TYPE_CHECKING":
                exec(ast.unparse(statement.body), names)  # type: ignore[arg-type] # noqa: S102
        return typing.get_type_hints(function, localns=names)


def private_imports(text: str) -> list[str]:
    """Return what a program, or the programs on a page, import from liferaft's private parts."""
    module_lines = re.findall(r"^ *import .*", text, re.MULTILINE)
    imported = re.findall(r"\bliferaft\w*(?:\.\w+)*", "\n".join(module_lines))
    statements = re.findall(r"^ *(from liferaft\S* import (?:\([^)]*\)|.*))", text, re.MULTILINE)
    for statement in ast.parse("\n".join(statements)).body:
        assert isinstance(statement, ast.ImportFrom)
        imported += [f"{statement.module}.{alias.name}" for alias in statement.names]
    public = {*surface.MODULES, *surface.exported()}
    return [name for name in imported if name not in public]


def test_a_private_module_and_a_private_name_of_a_public_module_are_found() -> None:
    program = """
import numpy as np,liferaft.rpc
import liferaft. This line is prose.
from liferaft_etcd import wire
from liferaft import connect, raft, storage
from liferaft.recipes.todo import (
    TodoList,
)
"""

    assert [
        "liferaft.rpc",
        "liferaft_etcd.wire",
        "liferaft.storage",
        "liferaft.recipes.todo.TodoList",
    ] == private_imports(program)


def test_the_pages_for_users_and_the_examples_import_only_public_names() -> None:
    root = Path(__file__).parents[2]
    pages = set(root.glob("docs/**/*.md")) - set(root.glob("docs/development/*.md"))
    pages |= {root / "README.md", root / "docs/development/core.md"}
    examples = [*root.glob("examples/**/*.py"), *root.glob("addons/*/examples/**/*.py")]

    assert [] == [
        f"{file.name}: {name}"
        for file in sorted([*pages, *examples])
        for name in private_imports(file.read_text(encoding="utf-8"))
    ]


@pytest.mark.processes
@pytest.mark.parametrize("module", surface.MODULES)
def test_a_new_program_can_import_each_public_name(module: str) -> None:
    # No static check reads the tables. `*` loads each name of `__all__`, and in a new process no
    # earlier import hides a cycle.
    subprocess.run([sys.executable, "-c", f"from {module} import *"], check=True)


@pytest.mark.processes
def test_the_raft_core_loads_neither_rpc_nor_asyncio() -> None:
    program = "import sys; from liferaft.raft import *; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", program], text=True).split()

    assert "liferaft.rpc" not in modules
    assert "asyncio" not in modules


@pytest.mark.parametrize("package", [liferaft, recipes, testing], ids=lambda each: each.__name__)
def test_type_checkers_see_the_names_that_exist_at_run_time(package: Any) -> None:
    (block,) = (
        each for each in ast.parse(inspect.getsource(package)).body if isinstance(each, ast.If)
    )
    seen = {
        each.asname: getattr(importlib.import_module(str(statement.module)), each.name)
        for statement in block.body
        if isinstance(statement, ast.ImportFrom)
        for each in statement.names
    }

    assert {name: getattr(package, name) for name in package.__all__} == seen


UNMARKED = {
    # The interface of a `network`, which only event loops use.
    "LeakyNetwork",
    "LeakySocket",
    "Network",
    "SystemNetwork",
    "Transport",
    # A simulation has no threads, so nothing in it can block.
    "SimulatedCluster",
    # The cluster of an async test.
    "LocalCluster",
}
"""The classes whose coroutines have plain names;
docs/guides/remote-objects/threads-event-loops-and-processes.md lists them."""

WITHOUT_BLOCKING_FORM = {
    "liferaft.History.aread",
    "liferaft.AsyncMonitor",
    "liferaft.acall",
    "liferaft.http.dashboard.Dashboard.aclose",
}


def routines() -> dict[str, Any]:
    """Return the public functions and methods by their full names."""
    public = surface.exported()
    methods = {
        f"{name}.{member}": found
        for name, cls in public.items()
        if inspect.isclass(cls)
        for member, found in surface.members(cls).items()
        if member not in surface.PROTOCOLS
    }
    return {name: each for name, each in (public | methods).items() if inspect.isfunction(each)}


def parameters_of(function: Any) -> list[tuple[str, object, object]]:
    parameters = inspect.signature(function).parameters.values()
    return [(each.name, each.kind, each.default) for each in parameters]


def test_a_coroutine_is_named_like_its_blocking_form_with_an_a() -> None:
    found = routines()
    for name, function in found.items():
        owner, _, last = name.rpartition(".")
        cls = owner.rpartition(".")[2]
        assert "is_async" not in inspect.signature(function).parameters, name
        is_awaited = inspect.iscoroutinefunction(function) or last in ("aconnect", "aserve")
        if not is_awaited or cls in UNMARKED or cls.startswith("Async"):
            continue
        assert last.startswith("a"), name
        if name not in WITHOUT_BLOCKING_FORM:
            blocking = found.get(f"{owner}.{last[1:]}")
            assert blocking is not None, name
            assert not inspect.iscoroutinefunction(blocking), name
            assert parameters_of(blocking) == parameters_of(function), name


def test_an_async_class_has_the_parameters_and_methods_of_its_blocking_form() -> None:
    def shape(cls: type) -> dict[str, object]:
        # Users get a lock from a session, and never call its constructor.
        is_lock = cls in (recipes.Lock, recipes.AsyncLock)
        methods = surface.members(cls) | ({} if is_lock else {"__init__": cls})
        return {
            name: isinstance(each, property) or parameters_of(each)
            for name, each in methods.items()
            if name not in surface.PROTOCOLS
        }

    public = surface.exported()
    for name, cls in public.items():
        if ".Async" in name and name not in WITHOUT_BLOCKING_FORM:
            assert shape(public[name.replace(".Async", ".")]) == shape(cls), name


def test_each_helper_takes_the_same_cluster() -> None:
    helpers = [name for name in dir(recipes) if name.startswith("Async") and name != "AsyncLock"]
    users = [getattr(recipes, name) for name in helpers]
    users += [liferaft.AsyncAdmin, liferaft.AsyncMonitor, liferaft.astatus]

    for user in users:
        cluster = inspect.signature(user).parameters["cluster"]
        hints = annotations_of(user.__init__ if inspect.isclass(user) else user)

        assert cluster.kind is not cluster.POSITIONAL_ONLY, user
        assert ("", str | liferaft.Client) == (cluster.default, hints["cluster"]), user
