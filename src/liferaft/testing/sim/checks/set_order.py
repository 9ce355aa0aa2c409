"""Gives the sets of a user's class another order on some simulated nodes.

The order of a set depends on the process: on its seed for the hashes of strings, and on the history
of the set, which a snapshot does not keep. All nodes of a simulation share one process, so a
command that depends on that order would pass every simulation, and fail in production.

`SetOrder` compiles the functions of the class a second time, with each value passed through
`SetOrder.arrange`. That method rebuilds a set in place, as if it had held other elements. The
value stays a real `set`, so the order is one that a real node could have.

Frozen sets keep their order, and so do sets with more than `ELEMENTS_MAX` elements.
"""

import ast
import contextlib
import functools
import inspect
import random
import sys
from collections.abc import Iterable, Iterator
from types import CodeType, FunctionType
from typing import Final, TypeVar

from typing_extensions import override

from liferaft.replicated.versions.fingerprint import functions_of, walk_of

ValueT = TypeVar("ValueT")

ELEMENTS_MAX: Final = 64
"""Larger sets are left alone, because each use of a set rebuilds it."""

_ATTEMPTS_MAX: Final = 256
"""The histories of a set that are tried for another order. One of the first usually gives it."""

_HOOK: Final = "_liferaft_arrange"
_WRAPPED: Final = (
    ast.Name,
    ast.Attribute,
    ast.Subscript,
    ast.Call,
    ast.BinOp,
    ast.Set,
    ast.SetComp,
)


class SetOrder:
    """Controls the order of the sets that the code of some classes uses."""

    def __init__(self, classes: Iterable[type]) -> None:
        self.has_met_set = False
        """Whether the code has used a set whose order can vary, in the last `applied` block."""
        self._codes = [pair for cls in classes for pair in _instrumented(cls)]
        self._is_changed = False

    @contextlib.contextmanager
    def applied(self, *, is_changed: bool) -> Iterator[None]:
        """Inside a `with` block, give all sets a first order, or with `is_changed` another one."""
        self.has_met_set, self._is_changed = False, is_changed
        originals = [(function, function.__code__) for function, _ in self._codes]
        for function, code in self._codes:
            function.__code__, function.__globals__[_HOOK] = code, self.arrange
        try:
            yield
        finally:
            for function, code in originals:
                function.__code__ = code

    def arrange(self, value: ValueT) -> ValueT:
        """Return the value; if it is a set, put it in the present order first."""
        if isinstance(value, set) and type(value) is set and 1 < len(value) <= ELEMENTS_MAX:
            self.has_met_set = True
            # The result depends only on the elements, so a running iteration is not disturbed.
            elements = sorted(value, key=hash)
            first = _rebuild(value, elements, ())
            # Look for an order with another first element, which `pop` and `next` return.
            for attempt in range(_ATTEMPTS_MAX) if self._is_changed else ():
                elements.reverse()
                if _rebuild(value, elements, _padding(attempt)) is not first:
                    break
        return value


@functools.cache
def _padding(attempt: int) -> range:
    """Return integers that take adjacent slots of a hash table, and so displace other elements."""
    draw = random.Random(attempt)
    start = draw.getrandbits(30)
    return range(start, start + round(2 ** draw.uniform(0, 8)))


def _rebuild(target: set[object], elements: list[object], padding: Iterable[int]) -> object:
    """Fill a set again while it also holds `padding`; return its first element."""
    others = set(padding).difference(elements)
    target.clear()
    target.update(others)
    for each in elements:
        target.add(each)
    for number in others:
        target.remove(number)  # Unlike `difference_update`, this moves no other element.
    return next(iter(target))


def _instrumented(cls: type) -> list[tuple[FunctionType, CodeType]]:
    """Return the functions that a class uses, each with code that calls the hook."""
    found: list[tuple[FunctionType, CodeType]] = []
    for each in walk_of(cls).definitions:
        for function in functions_of(each) if isinstance(each, type) else [each]:
            own = function.__code__
            if walk_of(cls).is_covered(function.__module__ or ""):
                key = own.co_qualname, own.co_firstlineno
                plain = _codes_of(function.__module__, has_hook=False).get(key)
                # Leave a function alone if a tool has rewritten it, or its file has changed.
                if plain is not None and (plain.co_code, plain.co_names) == (
                    own.co_code,
                    own.co_names,
                ):
                    found.append((function, _codes_of(function.__module__, has_hook=True)[key]))
    return found


@functools.cache
def _codes_of(module_name: str, *, has_hook: bool) -> dict[tuple[str, int], CodeType]:
    """Compile a module, and return its functions by name and line; none if it has no source."""
    try:
        module = sys.modules[module_name]
        tree, file = ast.parse(inspect.getsource(module)), inspect.getfile(module)
    except (KeyError, OSError, TypeError, SyntaxError):
        return {}
    if has_hook:
        ast.fix_missing_locations(_Instrumenter().visit(tree))
    waiting, found = [compile(tree, file, "exec", dont_inherit=True)], {}
    while waiting:
        code = waiting.pop()
        found[code.co_qualname, code.co_firstlineno] = code
        waiting += [each for each in code.co_consts if isinstance(each, CodeType)]
    return found


class _Instrumenter(ast.NodeTransformer):
    """Passes each expression that may be a set through the hook."""

    @override
    def visit(self, node: ast.AST) -> ast.AST:
        if isinstance(node, ast.pattern):
            return node  # A pattern of `match` cannot contain a call.
        self.generic_visit(node)
        if isinstance(node, _WRAPPED) and isinstance(getattr(node, "ctx", ast.Load()), ast.Load):
            return ast.copy_location(ast.Call(ast.Name(_HOOK, ast.Load()), [node], []), node)
        return node
