"""Finds out whether a class uses features that only a node provides: timers and waiting queries.

`liferaft.serve` refuses such a class at the start, instead of failing in a later call. The search
reads the bytecode of the methods, and of the functions in the same modules that the methods use. It
needs no source code, and it does not follow other classes, which a server may use as interfaces.
"""

import dis
import inspect
from collections.abc import Iterator, Mapping
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final

from liferaft.errors import InterfaceError

_FEATURES: Final = ("after", "cancel_timer", "NotYet")


def check_needs_no_node(implementation: object) -> None:
    """Raise `InterfaceError` if the object's class uses timers or `NotYet`."""
    cls = type(implementation)
    members = {name: each for base in reversed(cls.__mro__) for name, each in vars(base).items()}
    waiting, seen = list(members.values()), set[FunctionType]()
    while waiting:
        member = waiting.pop()
        if not issubclass(type(member), FunctionType | staticmethod | classmethod):
            continue
        function = inspect.unwrap(member)
        if not isinstance(function, FunctionType) or function in seen:
            continue
        seen.add(function)
        for module, name, value in _used(function.__code__, function.__globals__):
            if name in _FEATURES and module.partition(".")[0] == "liferaft":
                raise InterfaceError(
                    f"{cls.__qualname__} cannot be served by liferaft.serve:"
                    f" {function.__qualname__} uses liferaft.{name}, which needs a node. Use"
                    f" liferaft.Node({cls.__name__}), which is a cluster of one in memory"
                )
            if module == function.__module__:
                waiting.append(value)


def _used(code: CodeType, variables: Mapping[str, object]) -> Iterator[tuple[str, str, object]]:
    """Yield module, name and value of the global classes and functions that the code uses.

    For an expression of the form `module.name`, the yielded value is None, because reading the
    attribute could import other modules.
    """
    instructions = [each for each in dis.get_instructions(code) if each.opname != "EXTENDED_ARG"]
    for position, instruction in enumerate(instructions):
        if instruction.opname != "LOAD_GLOBAL" or _is_in_except(instructions, position):
            continue
        value: Any = variables.get(instruction.argval)
        following = instructions[position + 1]
        # `isinstance` would read `__class__`, which evaluates lazy proxies like Django's settings.
        if issubclass(type(value), type | FunctionType):
            yield value.__module__ or "", value.__name__, value
        elif type(value) is ModuleType and following.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            yield value.__name__, following.argval, None
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _used(constant, variables)


def _is_in_except(instructions: list[dis.Instruction], position: int) -> bool:
    """Return whether the instruction loads a class for an `except` clause."""
    while instructions[position].opname in ("LOAD_GLOBAL", "LOAD_ATTR", "BUILD_TUPLE"):
        position += 1
    return instructions[position].opname == "CHECK_EXC_MATCH"
