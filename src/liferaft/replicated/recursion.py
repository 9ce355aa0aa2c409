"""Makes recursive commands reach the recursion limit at the same depth in every process.

`cluster.engine.apply_queue.RecursionDepth` gives each command the same free stack depth. On Python
3.11 that is not enough: a call of a builtin such as `sum` counts towards the limit until the
interpreter has specialized the calling code, and not afterwards. In one measurement, a function
that recursed through `sum` raised `RecursionError` at depth 494 on a restarted node and
at 497 on the others.

The interpreter uses no specialized instructions while a trace function is set. Tracing makes Python
code several times slower, so a trace function is set only for commands that may recurse.
"""

import ast
import sys
from collections.abc import Callable
from functools import cache
from types import FrameType
from typing import Final

from liferaft.replicated.versions.fingerprint import walk_of

BUILTINS_USE_DEPTH: Final = sys.version_info < (3, 12)
"""Whether calls of builtins count towards the recursion limit. Since Python 3.12 they do not."""

RECURSIVE_IN_RECIPES: Final = frozenset(
    {"transact", "transact_each", "_transact", "_plan", "_execute"}
)
"""The methods of recipes that `recursive_methods` finds. A test compares the two."""

_NOT_CALLING: Final = frozenset(
    {"len", "after", "cancel_timer", "liferaft.after", "liferaft.cancel_timer"}
)
"""Functions that do not call their arguments. A timer that sets itself again is no recursion."""


@cache
def recursive_methods(cls: type) -> frozenset[str]:
    """Return the names of the methods that may start a recursion in the application's code.

    Calls are matched by name only. The key `.size` stands for `variable.size()`, and matches every
    method or function named `size`. The key `size` stands for `size()`, and matches only functions.
    """
    nodes = [node for source in walk_of(cls).sources for node in ast.walk(source)]
    methods = {each for node in nodes if isinstance(node, ast.ClassDef) for each in node.body}
    functions = [node for node in nodes if isinstance(node, ast.FunctionDef)]
    not_calling = _NOT_CALLING - {node.name for node in functions if node not in methods}
    calls: dict[str, set[str]] = {}
    for node in functions:
        for name in [f".{node.name}"] if node in methods else [f".{node.name}", node.name]:
            calls.setdefault(name, set()).update(_called_names(node, not_calling))
    # Repeatedly remove functions that call none of the remaining ones. The functions that are left
    # are part of a call cycle, or lead into one.
    while leaves := [name for name, called in calls.items() if calls.keys().isdisjoint(called)]:
        for name in leaves:
            del calls[name]
    return frozenset(name[1:] for name in calls if name.startswith("."))


def _called_names(function: ast.FunctionDef, not_calling: frozenset[str]) -> set[str]:
    """Return the names that a function calls, or passes to a call like `map(self.size, ...)`."""
    names: set[str] = set()
    for call in ast.walk(function):
        if not isinstance(call, ast.Call):
            continue
        passed = [] if ast.unparse(call.func) in not_calling else call.args
        for node in (call.func, *passed):
            if isinstance(node, ast.Name):
                names.add(node.id)
            # Match `name.get()` but not `self.items.get()`. The latter nearly always calls a
            # container, and would make every method named `get` look recursive.
            elif isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
                names.add(f".{node.attr}")
    return names


def call_unspecialized(command: Callable[[], object]) -> object:
    """Call `command` without specialized instructions, and return its result."""
    # Keep a debugger's trace function, if one is set: it also disables specialized instructions.
    before = sys.gettrace()
    sys.settrace(before or _trace_nothing)
    try:
        return command()
    finally:
        sys.settrace(before)


def _trace_nothing(_frame: FrameType, _event: str, _argument: object) -> None:
    """Decline to trace the lines of a function."""
