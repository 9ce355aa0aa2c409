"""The public API has no holes, and its asyncio forms follow one rule."""

import ast
import importlib
import inspect
import pkgutil
import re
import sys
import textwrap
import typing
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import liferaft
from liferaft import recipes
from tools import surface

# These tests import all packages.
pytestmark = pytest.mark.slow

SOURCE = Path(liferaft.__file__).parent

NOT_PUBLIC = {
    # A program only receives the instances of these classes.
    "Grant.__init__",
    "Lock.__init__",
    "SimulatedClient.__init__",
    "Task.__init__",
    "Watch.__init__",
    # This gives `liferaft up` the process of a node.
    "LocalCluster.spawn",
    # This reaches one node, for the tests of liferaft itself. Users have `Admin`.
    "LocalCluster.admin",
    # A node reports its failed handshakes through this.
    "SystemNetwork.server_credentials",
    # A program passes a description on, to `interface_class` or `python_source`.
    "Description.classes",
    "Description.methods",
    # These lead into the simulator, for the tests of liferaft itself.
    "SimulatedClient.connections",
    "SimulatedClient.machine",
    "SimulatedCluster.__init__(settings)",
    "SimulatedCluster.loop",
    "SimulatedCluster.world",
}
"""The parts of public classes that docs/reference/stability.md calls private."""


def is_ours(value: object) -> bool:
    return inspect.isclass(value) and value.__module__.startswith("liferaft.")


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


def attributes_of(cls: type) -> Iterator[tuple[str, Any]]:
    """Yield the types of the fields, and of what a constructor annotates, creates or is given."""
    yield from typing.get_type_hints(cls).items()
    for base in filter(is_ours, cls.__mro__):
        constructor = vars(base).get("__init__")
        if not inspect.isfunction(constructor) or constructor.__code__.co_filename == "<string>":
            continue
        scope = constructor.__globals__ | annotations_of(constructor)
        for node in ast.walk(ast.parse(textwrap.dedent(inspect.getsource(constructor)))):
            if not isinstance(node, ast.Assign | ast.AnnAssign):
                continue
            target = node.targets[0] if isinstance(node, ast.Assign) else node.target
            parts = [node.value.func if isinstance(node.value, ast.Call) else node.value]
            if isinstance(node, ast.AnnAssign):
                parts += [each for each in ast.walk(node.annotation) if isinstance(each, ast.Name)]
            for part in parts:
                if isinstance(target, ast.Attribute) and isinstance(part, ast.Name):
                    yield target.attr, scope.get(part.id)


def types_in(name: str, value: Any) -> Iterator[tuple[str, Any]]:
    """Yield each place in a public function or class that has a type, and that type."""
    if isinstance(value, property):
        yield name, annotations_of(value.fget)["return"]
    elif inspect.isfunction(inspect.unwrap(value)) and not inspect.isclass(value):
        yield from ((f"{name}({each})", hint) for each, hint in annotations_of(value).items())
    elif is_ours(value):
        for attribute, hint in attributes_of(value):
            if not attribute.startswith("_"):
                yield f"{name}.{attribute}", hint
        constructor = {"__init__": value.__init__} if inspect.isfunction(value.__init__) else {}
        for member, found in (surface.members(value) | constructor).items():
            yield from types_in(f"{name}.{member}", found)
    elif typing.get_origin(value):
        yield name, value  # an alias


def classes_in(hint: Any) -> Iterator[type]:
    if is_ours(cls := typing.get_origin(hint) or hint):
        yield cls
    for each in hint if isinstance(hint, list) else typing.get_args(hint):
        yield from classes_in(each)


def test_each_type_in_a_public_signature_or_attribute_has_a_public_name() -> None:
    # A type that passes is public, and so its own signatures and attributes are checked too.
    public = surface.exported()
    classes = set(filter(is_ours, public.values()))
    holes = {
        (place, f"{cls.__module__}.{cls.__name__}")
        for name, value in public.items()
        for place, hint in types_in(name.rpartition(".")[2], value)
        for cls in classes_in(hint)
        if cls not in classes
    }
    excused = {place: {place, place.partition("(")[0]} & NOT_PUBLIC for place, _ in holes}

    assert [] == sorted(hole for hole in holes if not excused[hole[0]]), "export them"
    assert NOT_PUBLIC == set().union(*excused.values())


def imported_names(file: Path) -> Iterator[str]:
    """Yield the full names that a module imports."""
    for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
        if isinstance(node, ast.Import):
            yield from (each.name for each in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (f"{node.module}.{each.name}" for each in node.names)


@pytest.mark.parametrize("package", ["recipes"])
def test_a_package_that_users_could_have_written_uses_only_public_objects(package: str) -> None:
    def identity(name: str) -> tuple[str, int]:
        # Unrelated constants can be one object, so the last part of the name counts too.
        return name.rpartition(".")[2], id(pkgutil.resolve_name(name))

    public = set(map(identity, surface.exported()))

    assert [] == [
        f"{file.name}: {name}"
        for file in sorted((SOURCE / package).rglob("*.py"))
        for name in imported_names(file)
        if name.startswith("liferaft.") and not name.startswith(f"liferaft.{package}.")
        if identity(name) not in public
    ]


def test_the_pages_for_users_and_the_examples_import_only_public_modules() -> None:
    root = Path(__file__).parents[2]
    pages = set(root.glob("docs/**/*.md")) - set(root.glob("docs/development/*.md"))
    allowed = {*surface.MODULES, "liferaft.recipes.todo"}  # The to-do list is an example itself.
    statement = re.compile(r"^ *(?:from|import) (liferaft\.[\w.]+)", re.MULTILINE)

    assert [] == [
        f"{file.name}: {module}"
        for file in sorted([root / "README.md", *pages, *root.glob("examples/**/*.py")])
        for module in statement.findall(file.read_text(encoding="utf-8"))
        if module not in allowed
    ]


@pytest.mark.parametrize("package", [liferaft, recipes], ids=lambda each: each.__name__)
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
    "Listener",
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
    "liferaft.Client.aclose",
    "liferaft.RetryPolicy.arepeat",
    "liferaft.RetryPolicy.asleep",
    "liferaft.acall",
    "liferaft.dashboard.Dashboard.aclose",
    "liferaft.testing.SimulatedClient.aclose",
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
        if not inspect.iscoroutinefunction(function) or cls in UNMARKED or cls.startswith("Async"):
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
