"""Fingerprints of replicated classes: equal for equal code, in every process and Python version.

The log holds commands, not their effects. A command that is executed again by changed code may
produce a different state, so the log names the fingerprint of the code that may execute its
commands (`gate`).

The fingerprint covers the class, its bases, and the functions, classes and constants that they use,
recursively, as far as they belong to the application: to the top-level package of the class, or to
modules outside of the standard library and site-packages. For a constant, the fingerprint covers
the code that computes it, because its value may differ between nodes (`HOST =
os.environ["HOSTNAME"]`) or between starts (`STARTED = time.time()`). Docstrings, comments and
formatting are ignored. A module that is used as a value, as in `getattr(rules, name)`, is covered
whole. A name in an annotation counts even if it is in quotes.

If it is unclear whether a statement affects the class, the fingerprint includes it. A needless
change of the fingerprint only causes a pause during an upgrade. A code change that the fingerprint
misses could alter results that clients have already received.

Code of liferaft is excluded, or each new release of liferaft would change the fingerprint of every
class. A recipe is identified by its name and its `liferaft_version` instead, also as a part of a
user's class. `tests/releases` forces a decision about the version at each edit of a recipe.
The fingerprint of another class of liferaft, such as one of the simulator, covers its module.
"""

import ast
import contextlib
import dataclasses
import datetime as dt
import decimal
import enum
import fractions
import functools
import hashlib
import importlib.util
import inspect
import logging
import re
import sys
import sysconfig
import types
import uuid
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from liferaft.errors import InterfaceError
from liferaft.replicated.interface import replicated_interface
from liferaft.rpc.schema.interface import MethodSignature
from liferaft.serialization.records.sealed import members_of_sealed
from liferaft.serialization.values import classes_in, unsendable_fields

FINGERPRINT_BYTES: Final = 8
"""The size of a fingerprint. With 64 bits, a code change has a 1 in 2^64 chance of being missed."""

_log: Final = logging.getLogger("liferaft.replicated")

_RECIPES: Final = "liferaft.recipes", "liferaft.actors"
"""The packages that define the classes of `liferaft.RECIPES`."""
_NOT_LAZY: Final = ",is_lazy=[0]"
"""The field that Python 3.15 adds to the text of each ordinary import."""
_LIBRARIES: Final = tuple(
    f"{Path(sysconfig.get_path(name))}/" for name in ("stdlib", "platstdlib", "purelib", "platlib")
)
_PLAIN: Final = (str, bytes, int, float, complex, bool, type(None), type(Ellipsis))
_PRINTED: Final = (
    decimal.Decimal,
    fractions.Fraction,
    dt.date,
    dt.time,
    dt.timedelta,
    dt.timezone,
    uuid.UUID,
    range,
)
"""Types whose `repr` is the whole value, and the same in every Python version."""


@functools.cache  # a simulated cluster makes many objects of one class
def walk_of(cls: type) -> "Walk":
    """Return the code that a class uses."""
    return Walk(cls, argument_classes(cls))


def _commands_of(cls: type) -> list[MethodSignature]:
    try:
        methods = replicated_interface(cls).methods.values()
    except InterfaceError:
        return []  # `check_code` refuses the class with this error.
    return [each for each in methods if not each.is_query]


def argument_classes(cls: type) -> list[type]:
    """Return the classes that a node decodes for the commands of a class, at any depth."""
    return classes_in(
        each for command in _commands_of(cls) for each in command.arguments.converters.values()
    )


def class_fingerprint(cls: type, *, is_former: bool = False) -> str:
    """Return the fingerprint of one class, as hexadecimal digits.

    With `is_former`, return the one that liferaft 0.2.0 computes. It differs only on Python 3.15.
    """
    if is_recipe(cls):
        return _digest(_name_and_version(cls))
    # A node that lacks a codec accepts an optional field of that type, and refuses its values. So
    # it must not replay the commands of a node that had the codec.
    refusing = unsendable_fields(
        each
        for command in _commands_of(cls)
        for each in (*command.arguments.converters.values(), command.result.converter)
    )
    fingerprint = walk_of(cls).former_fingerprint if is_former else walk_of(cls).fingerprint
    return _digest(" ".join([fingerprint, *sorted(refusing)])) if refusing else fingerprint


def is_recipe(found: object) -> bool:
    """Return whether this is a replicated class that ships with liferaft."""
    is_shipped = isinstance(found, type) and _is_inside(found.__module__ or "", *_RECIPES)
    return is_shipped and "liferaft_version" in vars(found)


def _name_and_version(recipe: type | types.FunctionType) -> str:
    return f"recipe {recipe.__qualname__} {vars(recipe)['liferaft_version']}"


def _digest(text: str) -> str:
    return hashlib.blake2b(text.encode(), digest_size=FINGERPRINT_BYTES).hexdigest()


class Walk:
    """Finds the dependencies of a class, and describes each class, function and constant once.

    It follows the names in the source, which do not lead to the class in an alias such as
    `Lines = list["Line"]`. So it also starts from the classes of the `arguments`. With `imports`,
    it loads the application's modules that a function imports when it runs.
    """

    def __init__(self, root: type, arguments: Iterable[type] = (), *, imports: bool = True) -> None:
        self._imports: Final = imports
        self._package: Final = root.__module__.partition(".")[0]
        self._shipped: Final = (
            _RECIPES if _is_inside(root.__module__, *_RECIPES) else (root.__module__,)
        )
        self._described: Final[dict[str, str]] = {}
        self._waiting: Final[list[type | types.FunctionType]] = []
        self._seen: Final[set[int]] = set()
        self.sources: Final[list[ast.AST]] = []
        """The syntax trees of the classes and functions that the fingerprint covers."""
        self.definitions: Final[list[type | types.FunctionType]] = []
        """The covered classes, and the covered functions outside of classes."""
        self.libraries: Final[set[str]] = set()
        """The top-level packages that the class uses and the fingerprint does not cover."""
        self.variables: Final[dict[str, object]] = {}
        """The values of the covered variables of modules and classes, by their qualified names.
        Those that have the value of a literal in the source are left out."""
        self._find(root)
        for base in (base for each in arguments for base in each.__mro__):
            # A class without source, such as pydantic's `Page[int]`, adds no code to its bases.
            if self.is_covered(base.__module__) and nodes_of(base.__module__, base.__qualname__):
                self._find(base)
        while self._waiting:
            self._describe(self._waiting.pop())
        # Sort the descriptions, so that the traversal order has no effect.
        text = "\n".join(f"{name} {text}" for name, text in sorted(self._described.items()))
        self.fingerprint: Final = _digest(text.replace(_NOT_LAZY, ""))
        self.former_fingerprint: Final = _digest(text)

    def is_covered(self, module_name: str) -> bool:
        """Return whether a module is part of the application."""
        if self._package == "liferaft":
            return _is_inside(module_name, *self._shipped)
        if _is_inside(module_name, "liferaft"):
            return False
        if module_name.partition(".")[0] == self._package:
            return True
        file = getattr(sys.modules.get(module_name), "__file__", None)
        return file is not None and not _is_library(file)

    def _load(self, module_name: str) -> None:
        """Import a module of the application that a function imports only when it is called."""
        package = module_name.partition(".")[0]
        if module_name in sys.modules or package == "liferaft" or not self._imports:
            return
        try:
            spec = importlib.util.find_spec(package)
            places = [] if spec is None else [*(spec.submodule_search_locations or ())]
            places += [spec.origin] if spec and spec.origin and spec.has_location else []
            if package == self._package or not all(map(_is_library, places)):
                importlib.import_module(module_name)
        except Exception as error:  # noqa: BLE001 - the function gets the same error from its import
            _log.debug("%s is not part of the fingerprint: %r", module_name, error)

    def _note_library(self, module_name: str) -> None:
        if not self.is_covered(module_name):
            self.libraries.add(module_name.partition(".")[0])

    def _find(self, found: type | types.FunctionType) -> None:
        """Queue a class or function, unless it was seen or is not application code."""
        if self.is_covered(found.__module__ or ""):
            if id(found) not in self._seen:
                self._seen.add(id(found))
                self._waiting.append(found)
        elif is_recipe(found):
            self._described[_name_and_version(found)] = ""

    def _describe(self, found: type | types.FunctionType) -> None:
        name = f"{found.__module__}.{found.__qualname__}"
        nodes = nodes_of(found.__module__, found.__qualname__)
        self.sources.extend(nodes)
        self.definitions.append(found)
        if nodes:
            text = " ".join(_text_of(node) for node in nodes)
        else:
            text = " ".join(_text_of_code(found))
        # Append to any earlier description: classes from the same factory function share a name.
        self._described[name] = f"{self._described.get(name, '')}{text}"
        if isinstance(found, type):
            body = [each for node in nodes for each in ast.iter_child_nodes(node)]
            assigned = [each for each in body if isinstance(each, ast.Assign | ast.AnnAssign)]
            for key in vars(found).keys() & set[str]().union(*map(_names_in, assigned)):
                self._note_variable(name, key, vars(found)[key], assigned)
            # A stored value can have a subclass that no code names.
            for relative in (*found.__mro__[1:], *members_of_sealed(found)):
                self._find(relative)
        scope = Scope(found.__module__, found)
        for node in nodes:
            for each in ast.walk(node):
                if isinstance(each, ast.ImportFrom | ast.Import):
                    for module_name in scope.modules_of(each):
                        self._load(module_name)
                        self._note_library(module_name.partition(".")[0])
                    scope.add_import(each)
            self._follow(node, scope)
        # Also include statements that change the class after its definition, like `Shop.FEE = 10`.
        self._describe_variable(Used(found.__module__, found.__qualname__, found))

    def _note_variable(
        self, owner: str, name: str, value: object, statements: Sequence[ast.AST]
    ) -> None:
        for each in statements:
            if isinstance(each, ast.ImportFrom):
                return  # The module that defines the variable has its own entry.
            if (
                isinstance(each, ast.Assign | ast.AnnAssign)
                and each.value
                and name in _names_in(each)
            ):
                with contextlib.suppress(ValueError, TypeError):  # not a literal
                    if ast.literal_eval(each.value) == value:
                        return
        self.variables[f"{owner}.{name}"] = value

    def _follow(self, tree: ast.AST, scope: "Scope") -> None:
        """Find the classes, functions and variables that the names in `tree` refer to."""
        before_dots = {each.value for each in ast.walk(tree) if isinstance(each, ast.Attribute)}
        for node in ast.walk(tree):
            path = dotted(node)
            for used in () if path is None else scope.resolve(path):
                self._describe_variable(used)
                if isinstance(used.value, types.ModuleType) and node not in before_dots:
                    self._describe_module(used.value)

    def _describe_module(self, module: types.ModuleType) -> None:
        """Describe all of a module that is used as a value, as in `getattr(rules, name)`."""
        if id(module) in self._seen or not self.is_covered(module.__name__):
            return
        self._seen.add(id(module))
        defined = set(_definitions(module.__name__))
        for node in _executed_nodes(_tree_of(module.__name__)):
            if isinstance(node, ast.Import | ast.ImportFrom):
                for alias in node.names:
                    defined.update((alias.asname or alias.name).split("."))
            elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                defined.add(node.id)
        # Only the names of the source count. Others differ between processes: `__file__`, the
        # loaded submodules, and the values that other code assigns.
        for name, value in list(vars(module).items()):
            if isinstance(value, types.ModuleType):
                if name in defined:
                    self._describe_module(value)
            elif name in defined or ("*" in defined and not name.startswith("__")):
                self._describe_variable(Used(module.__name__, name, value))

    def _describe_variable(self, used: "Used") -> None:
        """Describe a variable by the statements that assign or change it.

        The classes, functions and variables that those statements use are described too.
        """
        name = f"{used.module}.{used.name} ="
        definition = _definition_of(used.value)
        self._find(definition or type(used.value))
        self._note_library(used.module)
        if name in self._described or not self.is_covered(used.module):
            return
        # Mark the variable as visited first, because its own statements refer to it again.
        self._described[name] = ""
        for each in registered(used.value):
            self._find(each)
        scope, texts = Scope(used.module), list[str]()
        statements = _statements(used.module).get(used.name, [])
        self._note_variable(used.module, used.name, used.value, statements)
        for statement in statements:
            for node in _executed_nodes(statement):
                if isinstance(node, ast.ImportFrom):
                    for origin in scope.imported(node, used.name):
                        texts.append(f"{origin.module}.{origin.name}")
                        self._describe_variable(origin)
            # Leave out the text of an import statement. Otherwise, importing one more name in the
            # same statement would change the fingerprint.
            if not isinstance(statement, ast.ImportFrom):
                texts.append(_text_of(statement))
                self._follow(statement, scope)
        if not statements and definition is None:
            # No top-level statement defines this variable, so describe its value instead. It is a
            # closure variable or comes from `import *`.
            texts.append(_constant(used.value) or type(used.value).__qualname__)
        self._described[name] = " ".join(texts)


class Used(NamedTuple):
    """A value that code uses, with the module and the name under which it is defined."""

    module: str
    name: str
    value: object


class Scope:
    """Finds the values of the names in the code of a module, or of a class or function in it."""

    def __init__(self, module: str, found: type | types.FunctionType | None = None) -> None:
        self._module: Final = module
        self._names: Final[dict[str, Used]] = {}
        for name, value in list(vars(sys.modules[module]).items()) if module in sys.modules else ():
            self._names[name] = Used(module, name, value)
        functions = [found] if isinstance(found, types.FunctionType) else functions_of(found)
        for function in functions:
            cells = zip(function.__code__.co_freevars, function.__closure__ or (), strict=False)
            for name, cell in cells:
                with contextlib.suppress(ValueError):  # the closure variable is not assigned yet
                    self._names[name] = Used(
                        module, f"{function.__qualname__}.{name}", cell.cell_contents
                    )

    def add_import(self, node: ast.ImportFrom | ast.Import) -> None:
        """Add the names that an import inside a function binds, if the module is loaded."""
        if isinstance(node, ast.Import):
            for alias in node.names:
                found = alias.name if alias.asname else alias.name.partition(".")[0]
                if found in sys.modules:
                    name = alias.asname or found
                    self._names.setdefault(name, Used(found, "", sys.modules[found]))
            return
        for alias in node.names:
            for used in self.imported(node, alias.asname or alias.name):
                self._names.setdefault(alias.asname or alias.name, used)

    def modules_of(self, node: ast.ImportFrom | ast.Import) -> list[str]:
        """Return the names of the modules that an import statement may load."""
        if isinstance(node, ast.Import):
            return [alias.name for alias in node.names]
        source = self._source_of(node)
        return [source, *(f"{source}.{alias.name}" for alias in node.names)]

    def _source_of(self, node: ast.ImportFrom) -> str:
        package = ""
        if node.level:
            is_package = hasattr(sys.modules.get(self._module), "__path__")
            parts = self._module.split(".")
            package = ".".join(parts[: len(parts) - node.level + is_package])
        return ".".join(filter(None, (package, node.module)))

    def imported(self, node: ast.ImportFrom, name: str) -> list[Used]:
        """Return the value that `from ... import` binds to a name, if the module is loaded."""
        source = self._source_of(node)
        originals = [alias.name for alias in node.names if name == (alias.asname or alias.name)]
        return [
            Used(source, original, getattr(sys.modules[source], original))
            for original in originals
            if source in sys.modules and hasattr(sys.modules[source], original)
        ]

    def resolve(self, path: list[str]) -> Iterator[Used]:
        """Resolve a name like `a.b.c` from the left, and yield the first non-module value."""
        if path[0] not in self._names:
            # The name is a local variable or a builtin, or is imported only for type checking.
            return
        used = self._names[path[0]]
        for name in path[1:]:
            if isinstance(used.value, type):
                # The description of a class already covers its attributes.
                break
            if not isinstance(used.value, types.ModuleType) or not hasattr(used.value, name):
                break
            if name == "__dict__":
                break  # Like `vars(module)`, this uses the module as a value.
            used = Used(used.value.__name__, name, getattr(used.value, name))
        yield used


def _is_inside(module_name: str, *packages: str) -> bool:
    return any(module_name == each or module_name.startswith(f"{each}.") for each in packages)


def _is_library(file: str) -> bool:
    path = Path(file).absolute()
    is_installed = not {"site-packages", "dist-packages"}.isdisjoint(path.parts)
    return is_installed or str(path).startswith(_LIBRARIES)


def registered(value: object) -> Iterator[type | types.FunctionType]:
    """Yield the classes and functions in a container, such as a registry that decorators fill."""
    waiting, seen = [value], set[int]()
    while waiting:
        value = waiting.pop()
        if type(value) in _PLAIN or id(value) in seen:
            continue
        seen.add(id(value))
        if isinstance(value, dict | types.MappingProxyType):
            waiting += value.values()
        elif isinstance(value, list | tuple | set | frozenset):
            waiting += value
        elif (definition := _definition_of(value)) is not None:
            yield definition
            # A `functools.singledispatch` function keeps its implementations in `registry`.
            waiting.append(getattr(value, "registry", None))


def _definition_of(value: object) -> type | types.FunctionType | None:
    """Return the class or function that a value is or wraps, None for other values."""
    while True:
        if isinstance(value, type | types.FunctionType) and not hasattr(value, "__wrapped__"):
            return value
        if isinstance(value, functools.partial):
            value = value.func
        elif isinstance(value, types.MethodType):
            value = value.__func__
        elif callable(value) and hasattr(value, "__wrapped__"):
            value = value.__wrapped__
        else:
            return None


def functions_of(cls: type | None) -> Iterator[types.FunctionType]:
    """Yield the functions behind the methods and properties that a class itself defines."""
    # Copy the members: pydantic completes a model with a forward reference when one is inspected.
    for member in () if cls is None else list(vars(cls).values()):
        found = getattr(member, "__func__", getattr(member, "fget", member))
        function = _definition_of(found)
        if isinstance(function, types.FunctionType):
            yield function


def dotted(node: ast.AST) -> list[str] | None:
    """Return ["a", "b"] for the expression a.b, None for other kinds of expressions."""
    path: list[str] = []
    while isinstance(node, ast.Attribute):
        path.append(node.attr)
        node = node.value
    if not isinstance(node, ast.Name):
        return None
    return [node.id, *reversed(path)]


@functools.cache
def _tree_of(module_name: str) -> ast.Module:
    """Return the syntax tree of a module, an empty one if it has no source."""
    try:
        # `getsource` would ask the `__getattr__` of the module for `__wrapped__`.
        lines, _ = inspect.findsource(sys.modules[module_name])
        tree = ast.parse("".join(lines))
    except (KeyError, OSError, TypeError, SyntaxError):
        return ast.Module([], [])
    for node in ast.walk(tree):
        if isinstance(node, ast.arg | ast.AnnAssign) and node.annotation:
            node.annotation = _unquoted(node.annotation)
    return tree


def _unquoted(annotation: ast.expr) -> ast.expr:
    """Remove the quotes in an annotation, so that `list["Line"]` leads to the class `Line`."""
    match annotation:
        case ast.Constant(str() as text):
            # A library may give a string in an annotation another meaning.
            with contextlib.suppress(SyntaxError, ValueError):
                parsed = ast.parse(text, mode="eval").body
                return _unquoted(ast.increment_lineno(parsed, annotation.lineno - 1))
        case ast.Subscript(generic, ast.Tuple(parts)) if ast.unparse(generic).endswith("Annotated"):
            parts[:1] = map(_unquoted, parts[:1])  # The other strings are remarks.
        case ast.Subscript(generic, arguments) if not ast.unparse(generic).endswith("Literal"):
            annotation.slice = _unquoted(arguments)
        case ast.Tuple(parts):
            annotation.elts = list(map(_unquoted, parts))
        case ast.BinOp(left, ast.BitOr(), right):
            annotation.left = _unquoted(left)
            annotation.right = _unquoted(right)
    return annotation


@functools.cache
def _definitions(module_name: str) -> dict[str, list[ast.AST]]:
    """Return the classes and functions in a module's source, by their qualified names."""
    found: dict[str, list[ast.AST]] = {}
    _enter_definitions(_tree_of(module_name), "", found)
    return found


def _enter_definitions(node: ast.AST, prefix: str, found: dict[str, list[ast.AST]]) -> None:
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            name = f"{prefix}{child.name}"
            found.setdefault(name, []).append(child)
            is_class = isinstance(child, ast.ClassDef)
            _enter_definitions(child, f"{name}." if is_class else f"{name}.<locals>.", found)
        else:
            if isinstance(child, ast.Lambda):
                found.setdefault(f"{prefix}<lambda>", []).append(child)
            _enter_definitions(child, prefix, found)


@functools.cache
def _statements(module_name: str) -> dict[str, list[ast.stmt]]:
    """Return the top-level statements of a module that may bind or change each variable.

    A compound statement is included whole, because its condition or its loop decides the value.
    """
    found: dict[str, list[ast.stmt]] = {}
    for statement in _tree_of(module_name).body:
        if isinstance(statement, ast.If) and "__name__" in _names_in(statement.test):
            # Skip the `if __name__ == "__main__":` block.
            continue
        names: set[str] = set()
        for node in _executed_nodes(statement):
            if isinstance(node, ast.ImportFrom):
                names |= {alias.asname or alias.name for alias in node.names}
            elif isinstance(getattr(node, "ctx", None), ast.Store | ast.Del):
                names |= _names_in(node)
            elif isinstance(node, ast.Expr):
                # A statement such as `RATES.update(...)` or `add_rate(...)` runs only for its side
                # effects, so assume that it changes every variable that it can reach.
                names |= _reachable_names(node, module_name)
            elif isinstance(node, ast.FunctionDef | ast.ClassDef) and node is not statement:
                names.add(node.name)
        for name in names:
            found.setdefault(name, []).append(statement)
    return found


def _executed_nodes(node: ast.AST) -> Iterator[ast.AST]:
    """Yield a statement and its parts, without the bodies of classes and functions."""
    yield node
    if not isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
        for child in ast.iter_child_nodes(node):
            yield from _executed_nodes(child)


def _names_in(tree: ast.AST) -> set[str]:
    return {node.id for node in ast.walk(tree) if isinstance(node, ast.Name)}


def _reachable_names(tree: ast.AST, module_name: str) -> set[str]:
    """Return the names in `tree`, and those in the module's functions that it may call."""
    waiting, names = [tree], set[str]()
    while waiting:
        for name in _names_in(waiting.pop()) - names:
            names.add(name)
            waiting += nodes_of(module_name, name)
    return names


def nodes_of(module_name: str, qualname: str) -> list[ast.AST]:
    """Return the syntax trees of the classes or functions with this name."""
    return _definitions(module_name).get(qualname, [])


def _text_of(node: ast.AST) -> str:
    """Return a syntax tree as text: `ast.dump` writes it differently in each Python version."""
    fields: list[str] = []
    for name, value in ast.iter_fields(node):
        # Skip empty fields, so that AST fields added by a newer Python do not change the text.
        if name not in ("type_comment", "kind", "ctx") and value is not None and value != []:
            children = value if isinstance(value, list) else [value]
            texts = [
                _text_of(each) if isinstance(each, ast.AST) else repr(each)
                for each in children
                if not _is_without_effect(each)
            ]
            fields.append(f"{name}=[{','.join(texts)}]")
    return f"{type(node).__name__}({','.join(fields)})"


def _is_without_effect(node: object) -> bool:
    """Return whether this is a statement that does nothing, such as a docstring."""
    is_value = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    return is_value or isinstance(node, ast.Pass)


def _text_of_code(found: type | types.FunctionType) -> Iterable[str]:
    """Describe code without source by its bytecode, which depends on the Python version."""
    functions = [found] if isinstance(found, types.FunctionType) else list(functions_of(found))
    codes = [function.__code__ for function in functions]
    if not codes:
        file = getattr(sys.modules.get(found.__module__), "__file__", None)
        if file is not None and Path(file).is_file():
            yield hashlib.blake2b(Path(file).read_bytes(), digest_size=8).hexdigest()
    while codes:
        code = codes.pop()
        constants = [each for each in code.co_consts if not isinstance(each, types.CodeType)]
        codes += [each for each in code.co_consts if isinstance(each, types.CodeType)]
        yield f"{sys.version_info[:2]}{code.co_code.hex()}{code.co_names}"
        yield " ".join(filter(None, map(_constant, constants)))


def _constant(value: object) -> str | None:
    """Return a constant as text; None for an object whose text could differ between processes."""
    if isinstance(value, enum.Enum):
        return f"{type(value).__qualname__}.{value.name}"
    if type(value) in _PLAIN or type(value) in _PRINTED:
        return repr(value)
    if isinstance(value, re.Pattern):
        return f"{value.pattern!r}{value.flags}"
    parts: Sequence[str | None]
    if isinstance(value, Mapping):
        parts = [part for item in value.items() for part in map(_constant, item)]
    elif isinstance(value, set | frozenset):
        parts = sorted(filter(None, map(_constant, value)))
    elif isinstance(value, list | tuple):
        parts = [*map(_constant, value)]
    elif dataclasses.is_dataclass(value) and not isinstance(value, type):
        parts = [_constant(getattr(value, each.name)) for each in dataclasses.fields(value)]
    else:
        return None
    return f"{type(value).__qualname__}({','.join(part or '?' for part in parts)})"
