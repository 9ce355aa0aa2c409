"""Finds the attributes whose initial value comes from the clock.

Repeated runs of `__init__` cannot show this for a date or for whole seconds, so the source is read.
"""

import ast
from collections.abc import Iterator
from typing import Final

from liferaft.replicated.versions.fingerprint import dotted, nodes_of

_CLOCKS: Final = {"now", "utcnow", "today", "time", "time_ns", "monotonic", "localtime", "gmtime"}


def attributes_from_clock(cls: type) -> set[str]:
    """Return the attributes that `__init__` computes from the present time."""
    found: set[str] = set()  # local variables, and attributes as "self.name"
    for owner in reversed(cls.__mro__[:-1]):
        for target, value in _assignments(owner):
            used = {".".join(dotted(each) or ()) for each in ast.walk(value)}
            if used & found or _reads_clock(value, owner, set()):
                found.add(target)
            else:
                found.discard(target)
    return {each.removeprefix("self.") for each in found if each.startswith("self.")}


def _assignments(owner: type) -> Iterator[tuple[str, ast.expr]]:
    """Yield the fields of a dataclass, and the assignments in the constructor."""
    for source in nodes_of(owner.__module__, owner.__qualname__):
        for member in ast.iter_child_nodes(source):
            match member:
                case ast.AnnAssign(ast.Name(name), _, ast.Call() as field):
                    yield f"self.{name}", field
                case ast.FunctionDef("__init__" | "__post_init__", _, body):
                    for node in (each for statement in body for each in ast.walk(statement)):
                        match node:
                            case ast.Assign([target], value) | ast.AnnAssign(target, _, value) if (
                                value is not None
                            ):
                                yield ast.unparse(target), value


def _reads_clock(code: ast.AST, owner: type, seen: set[str]) -> bool:
    """Look for a clock in the code, and in the functions of the same module that it calls."""
    for node in ast.walk(code):
        match node:
            case ast.Call(function) | ast.keyword("default_factory", function):
                name = ast.unparse(function)
            case _:
                continue
        own = nodes_of(owner.__module__, name.replace("self.", f"{owner.__qualname__}.", 1))
        functions = [each for each in own if isinstance(each, ast.FunctionDef) and name not in seen]
        seen.add(name)
        # With arguments, `time` is the class of `datetime`, and `gmtime` converts a given time.
        has_arguments = isinstance(node, ast.Call) and (node.args or node.keywords)
        last = name.rpartition(".")[2]
        if not own and last in _CLOCKS and (last == "now" or not has_arguments):
            return True
        if any(_reads_clock(each, owner, seen) for each in functions):
            return True
    return False
