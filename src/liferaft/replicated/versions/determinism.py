"""What decides the effect of a command besides its code: the environment, clocks and chance.

`environment_of` describes the values that are fixed while a process runs. A node replays no entry
in a new environment (`cluster.upgrades.active_code`). `check_deterministic` refuses a class whose
commands read values that differ between any two executions.

Both start from the `fingerprint.Walk` of the class. The check follows names, so it misses a
function that a command finds at run time. `cluster.divergence` detects the consequences.
"""

import ast
import contextlib
import datetime as dt
import functools
import importlib.metadata
import inspect
import os
import random
import sys
import time
import types
import uuid
import zlib
from collections.abc import Iterable, Iterator
from typing import Final

from liferaft.errors import InterfaceError
from liferaft.replicated.versions.fingerprint import (
    Scope,
    constant_text,
    definition_of,
    dotted,
    nodes_of,
    walk_of,
)
from liferaft.rpc.schema.interface import QUERY

_RANDOM: Final = "liferaft.random(), or random.Random(liferaft.random()) for other distributions"
_SECRET: Final = "an argument that the client draws"  # noqa: S105 - advice, not a password
_REPLACEMENTS: Final = (
    ((uuid.uuid1, uuid.uuid4), "liferaft.uuid4()"),
    ((time.time, time.time_ns), "liferaft.now()"),
    ((time.monotonic, time.monotonic_ns), "liferaft.monotonic()"),
    (
        (dt.datetime.now, dt.datetime.utcnow, dt.datetime.today, dt.date.today),
        "datetime.fromtimestamp(liferaft.now(), UTC)",
    ),
    ((os.urandom, random.SystemRandom), _SECRET),
    ((os.getenv,), "an argument, or a constant of the module"),
)
"""Functions that give each node another value, and what a command should use instead."""


def check_deterministic(cls: type) -> None:
    """Raise `InterfaceError` if a command or `__init__` uses a clock, chance or `os.environ`."""
    for problem in _uses_of(cls, is_query=False).problems:
        raise InterfaceError(
            f"{cls.__qualname__} cannot be replicated: {problem}. Only queries and constants of a"
            " module may use such values"
        )


def environment_of(classes: Iterable[type]) -> dict[str, str]:
    """Return the versions of Python and of the libraries, and the constants that the classes use.

    A constant is given as a checksum, because it may be a secret. Constants that only queries use
    are left out, such as the time at which the process started.
    """
    found = {"python": "{}.{}".format(*sys.version_info)}
    for cls in classes:
        found |= _environment_of(cls)
    return found


@functools.cache
def _environment_of(cls: type) -> dict[str, str]:
    walk, found = walk_of(cls), dict[str, str]()
    for package in sorted(walk.libraries - sys.stdlib_module_names - {"", "liferaft"}):
        found |= _distributions_of(package)
    ignored = _uses_of(cls, is_query=True).used - _uses_of(cls, is_query=False).used
    for name, value in sorted(walk.variables.items()):
        if id(value) in ignored or name.endswith(
            ("__", ".liferaft_version", ".liferaft_behaves_like")
        ):
            continue
        is_settings = walk.is_covered(type(value).__module__) and not callable(value)
        with contextlib.suppress(RecursionError):  # a value that contains itself is no constant
            text = constant_text(value) or (
                is_settings and constant_text(getattr(value, "__dict__", None))
            )
            if text:
                found[name] = f"{zlib.crc32(text.encode(errors='replace')):08x}"
    return found


@functools.cache
def _distributions_of(package: str) -> dict[str, str]:
    try:
        return {package: importlib.metadata.version(package)}
    except importlib.metadata.PackageNotFoundError:
        # The distribution has a different name than the package. `packages_distributions` is only
        # the fallback, because it reads every installed distribution.
        names = importlib.metadata.packages_distributions().get(package, ())
        return {name: importlib.metadata.version(name) for name in sorted(names)}


@functools.cache
def _uses_of(cls: type, *, is_query: bool) -> "_Uses":
    """Follow the queries of a class, or else its commands and special methods."""
    uses = _Uses(cls)
    for name in dir(cls):
        member = inspect.getattr_static(cls, name)
        is_public = not name.startswith("_") or name.endswith("__")
        if is_public and getattr(getattr(member, "fget", member), QUERY, False) == is_query:
            uses.follow(member)
    return uses


class _Uses:
    """The part of a `Walk` that some methods can reach.

    `used` has the ids of the variables' values that the methods use. `problems` describes each
    use of a value that differs between nodes.
    """

    def __init__(self, root: type) -> None:
        self.used: Final[set[int]] = set()
        self.problems: Final[list[str]] = []
        self._root = root
        self._walk = walk_of(root)
        self._seen: set[types.FunctionType] = set()

    def follow(self, member: object) -> None:
        """Visit a function or method of the application, and all that it calls."""
        function = definition_of(getattr(member, "__func__", getattr(member, "fget", member)))
        if not isinstance(function, types.FunctionType) or function in self._seen:
            return
        self._seen.add(function)
        if not self._walk.is_covered(function.__module__ or ""):
            return
        scope = Scope(function.__module__, function)
        for source in nodes_of(function.__module__, function.__qualname__):
            # Decorators and defaults run when the module is imported, so only the body counts.
            body = getattr(source, "body", [])
            nodes = [
                n for each in (body if isinstance(body, list) else [body]) for n in ast.walk(each)
            ]
            local = {node.arg for node in ast.walk(source) if isinstance(node, ast.arg)}
            for node in nodes:
                if isinstance(node, ast.Import | ast.ImportFrom):
                    scope.add_import(node)
                elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                    local.add(node.id)
            for node in nodes:
                if isinstance(node, ast.expr):
                    self._visit(node, function, scope, local)

    def _visit(
        self, node: ast.expr, function: types.FunctionType, scope: Scope, local: set[str]
    ) -> None:
        path = dotted(node.func if isinstance(node, ast.Call) else node)
        is_global = path is not None and path[0] not in local
        if isinstance(node, ast.Attribute) and not (is_global and _values(scope, path)[1:]):
            for owner in self._owners(node):
                self.used.add(id(vars(owner)[node.attr]))
                self.follow(vars(owner)[node.attr])
        if path is None or not is_global:
            return
        self.used.update(id(used.value) for used in scope.resolve(path))
        values = _values(scope, path)[len(path) - 1 :]
        if values and isinstance(node, ast.Call) and isinstance(values[0], type):
            values += _run_by_constructor(values[0], node)
        for value in values:
            if replacement := _replacement_for(value):
                self.problems.append(
                    f"{function.__qualname__} uses {ast.unparse(node)}"
                    f" ({function.__code__.co_filename}, line {node.lineno}), which gives each node"
                    f" another value. Use {replacement}"
                )
            self.follow(value)

    def _owners(self, node: ast.Attribute) -> list[type]:
        """Return the classes whose attribute the expression may mean. Only names are known."""
        owners = [each for each in self._root.__mro__ if node.attr in vars(each)]
        receiver = ast.unparse(node.value)
        if receiver == "super()":
            return owners[1:]
        if receiver in ("self", "cls") and owners:
            return owners[:1]
        # Leave out the root class: in `self._items.get(key)`, `get` is not its method.
        others = [each for each in self._walk.definitions if each not in self._root.__mro__]
        return [each for each in others if isinstance(each, type) and node.attr in vars(each)]


def _values(scope: Scope, path: list[str] | None) -> list[object]:
    """Return the values of `a`, `a.b`, `a.b.c` and so on, as far as they exist."""
    values = [used.value for used in scope.resolve(path[:1])] if path else []
    with contextlib.suppress(Exception):  # a property of the application may raise anything
        for name in path[1:] if path and values else ():
            values.append(getattr(values[-1], name))
    return values


def _run_by_constructor(cls: type, call: ast.Call) -> Iterator[object]:
    """Yield the functions that a call of a class runs, with a dataclass's default factories."""
    yield from (getattr(cls, name, None) for name in ("__init__", "__post_init__"))
    given = {each.arg for each in call.keywords}
    if None not in given and not any(isinstance(each, ast.Starred) for each in call.args):
        fields = list(getattr(cls, "__dataclass_fields__", {}).values())[len(call.args) :]
        yield from (each.default_factory for each in fields if each.name not in given)


def _replacement_for(value: object) -> str:
    """Return what a command should use instead of this value, or "" if it may use it."""
    if value is os.environ:
        value = os.getenv
    if not callable(value):
        return ""
    owner = getattr(value, "__self__", None)
    if getattr(value, "__module__", "") == "secrets" or isinstance(owner, random.SystemRandom):
        return _SECRET
    if isinstance(owner, random.Random):
        return _RANDOM
    return next((advice for functions, advice in _REPLACEMENTS if value in functions), "")
