"""Writes tests/architecture/surface.txt, the list of what users depend on.

The list has the public names with their parameters or fields, and the commands with their options.
It has no annotations, because each version of Python prints them differently.
docs/reference/stability.md says which changes a release may make.
"""

import dis
import enum
import functools
import importlib
import inspect
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

from cyclopts import App, Argument

from liferaft.cli.exits import ExitStatus
from liferaft.cli.main import COMMANDS, create_app
from tools.docs.api_reference import PRIVATE
from tools.docs.cli_reference import arguments_of, is_shared, subcommands

FILE: Final = Path(__file__).parents[1] / "tests" / "architecture" / "surface.txt"
MODULES: Final = (
    "liferaft",
    "liferaft.types",
    "liferaft.recipes",
    "liferaft.testing",
    "liferaft.interceptors",
    "liferaft.http",
    "liferaft.http.dashboard",
    "liferaft.raft",
)
PROTOCOLS: Final = {"__call__", "__enter__", "__aenter__", "__iter__", "__aiter__"}


def exported() -> dict[str, Any]:
    """Return the public objects by their full names."""
    modules = map(importlib.import_module, MODULES)
    return {
        f"{module.__name__}.{name}": getattr(module, name)
        for module in modules
        for name in sorted(module.__all__)
    }


def members(cls: type) -> dict[str, Any]:
    """Return the public methods and properties that liferaft defines for a class."""
    own = [base for base in reversed(cls.__mro__) if base.__module__.startswith("liferaft.")]
    return {
        name: getattr(cls, name)
        for name in sorted({name for base in own for name in vars(base)})
        if (name in PROTOCOLS or not name.startswith("_"))
        and (isinstance(found := getattr(cls, name), property) or inspect.isroutine(found))
        and getattr(found, "__qualname__", "") not in PRIVATE
    }


def _attributes(cls: type) -> list[str]:
    """Return the attributes that a constructor sets and the docstring of its class names."""
    names = set()
    for base in cls.__mro__:
        constructor = vars(base).get("__init__")
        if base.__module__.startswith("liferaft.") and inspect.isfunction(constructor):
            steps = dis.get_instructions(constructor)
            stored = {each.argval for each in steps if each.opname == "STORE_ATTR"}
            names |= stored & set(re.findall(r"\b[a-z]\w*", base.__doc__ or ""))
    return sorted(names - members(cls).keys())


def listing() -> str:
    """Return the content of `FILE` for the present code."""
    public = exported()
    lines = ["# Written by `python -m tools.surface`.", "", "# Python", ""]
    for name, value in public.items():
        lines += _definition(name, value)
    lines += ["", "# Commands", "", "connection options"]
    lines += [_option(each) for each in arguments_of(create_app("call")["call"]) if is_shared(each)]
    for name in sorted(COMMANDS):
        lines += _command(f"liferaft {name}", create_app(name)[name])
    lines += ["", "# Exit statuses", ""]
    lines += [f"{status.value} {name}" for name, status in ExitStatus.__members__.items()]
    return "\n".join(lines) + "\n"


def _definition(name: str, value: Any) -> Iterator[str]:
    if not inspect.isclass(value):
        yield _function(name, value) if inspect.isroutine(value) else name
    elif issubclass(value, BaseException):
        yield f"exception {name}({', '.join(base.__name__ for base in value.__bases__)})"
        yield from (f"    {attribute}" for attribute in _attributes(value))
    elif issubclass(value, enum.Enum):
        yield f"enum {name}: {', '.join(value.__members__)}"
    else:
        yield f"class {_function(name, value)}"
        yield from (f"    {attribute}" for attribute in _attributes(value))
        for member, found in members(value).items():
            is_property = isinstance(found, property | functools.cached_property)
            is_plain = is_property or member in PROTOCOLS - {"__call__"}
            yield f"    {member if is_plain else _function(member, found)}"


def _function(name: str, function: Callable[..., object]) -> str:
    parameters = [
        each.replace(annotation=each.empty)
        for each in inspect.signature(function).parameters.values()
        if each.name != "self"
    ]
    return (
        f"{'async ' * inspect.iscoroutinefunction(function)}{name}{inspect.Signature(parameters)}"
    )


def _command(words: str, app: App) -> Iterator[str]:
    if app.default_command is not None:
        arguments = arguments_of(app)
        yield words + " [connection options]" * any(map(is_shared, arguments))
        yield from (_option(each) for each in arguments if not is_shared(each))
    for name in sorted(subcommands(app)):
        yield from _command(f"{words} {name}", app[name])


def _option(argument: Argument) -> str:
    words = [argument.name]
    if argument.name.startswith("-") and not argument.is_flag():
        words += ["|".join(argument.get_choices() or ["VALUE"])]
    default = argument.field_info.default
    if argument.required:
        words += ["(required)"]
    elif not argument.is_flag() and default not in (None, "", (), inspect.Parameter.empty):
        words += [f"= {default}"]
    return f"    {' '.join(words)}"


if __name__ == "__main__":
    FILE.write_text(listing(), encoding="utf-8")
