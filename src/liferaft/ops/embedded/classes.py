"""Finds the source of a class in the application, and loads the class in the node's process.

The node's process imports the module of the class. If the class is in the main script, such as
`script.py`, the node imports that file as the module `script`, so the block
`if __name__ == "__main__":` does not run, and the class has the same fingerprint as with
`liferaft node --object script:Class`.

If a script has no such block, the node's process executes only the definitions at the beginning.
The remaining statements must not run a second time, because they can have side effects, such as
deleting the data directory.
"""

import ast
import dis
import functools
import importlib
import importlib.util
import sys
from collections.abc import Iterator
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import Final

import msgspec

from liferaft.errors import ConfigurationError

_SCRIPT_NAMES: Final = ("__main__", "__mp_main__")
"""The `__name__` of a script when it is run directly, and when `multiprocessing` imports it."""

_DEFINITIONS: Final = (
    ast.Import | ast.ImportFrom | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef
)


class ClassSource(msgspec.Struct, frozen=True):
    """The module and file from which the node's process loads a class.

    `statement_count` is the number of top-level statements to execute, None for the whole file.
    """

    module: str
    qualname: str
    file: str
    statement_count: int | None = None


def source_of(cls: object) -> ClassSource:
    """Return the location of a class; raises `ConfigurationError` if a node cannot load it."""
    if not isinstance(cls, type):
        raise ConfigurationError(
            f"liferaft.Node takes classes, not an instance of {type(cls).__name__}: each node"
            " creates the object itself, without arguments"
        )
    problem = f"the node's process cannot load {cls.__qualname__}"
    if "<locals>" in cls.__qualname__:
        raise ConfigurationError(
            f"{problem}, because it is defined inside a function: move it to the top level of its"
            " module"
        )
    module = sys.modules.get(cls.__module__)
    file = getattr(module, "__file__", None) or ""
    is_script = cls.__module__ in _SCRIPT_NAMES
    if module is None or not file or (is_script and not Path(file).is_file()):
        raise ConfigurationError(
            f"{problem}, because it has no source file, as in a notebook or an interactive"
            " session: write the class into a module, and import it"
        )
    if not is_script:
        return ClassSource(cls.__module__, cls.__qualname__, file)
    name = Path(file).stem if module.__spec__ is None else module.__spec__.name
    body = ast.parse(Path(file).read_bytes()).body
    if any(isinstance(each, ast.If) and "__name__" in ast.unparse(each.test) for each in body):
        return ClassSource(name, cls.__qualname__, file)
    count = _count_definitions(body)
    used = {cls.__qualname__.partition(".")[0], *_globals_read(_compiled(body[:count], file))}
    if missing := used.intersection(_assigned(body[count:], file)):
        raise ConfigurationError(
            f"{problem}: it needs {min(missing)}, but it executes {file} only before line"
            f" {body[count].lineno}, where the program begins. Put the program under `if __name__"
            ' == "__main__":`, or move the class into its own module'
        )
    return ClassSource(name, cls.__qualname__, file, count)


def _count_definitions(body: list[ast.stmt]) -> int:
    """Return how many statements at the start of a script only import or define names."""
    count = 0
    for position, statement in enumerate(body):
        is_assignment = isinstance(statement, ast.Assign | ast.AnnAssign)
        has_call = any(isinstance(each, ast.Call) for each in ast.walk(statement))
        if isinstance(statement, _DEFINITIONS) or (not has_call and count == position):
            count = position + 1
        # An assignment such as `x = f()` may have side effects. Include it only if a definition
        # follows, because that definition may need `x`.
        elif not is_assignment:
            break
    return count


def _assigned(statements: list[ast.stmt], file: str) -> Iterator[str]:
    """Yield the global variables that top-level statements assign."""
    for each in dis.get_instructions(_compiled(statements, file)):
        if each.opname in ("STORE_NAME", "STORE_GLOBAL"):
            yield each.argval


def _globals_read(code: CodeType) -> Iterator[str]:
    """Yield the global variables that the functions in `code` read."""
    yield from (each.argval for each in dis.get_instructions(code) if each.opname == "LOAD_GLOBAL")
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _globals_read(constant)


def _compiled(statements: list[ast.stmt], file: str) -> CodeType:
    return compile(ast.Module(statements, []), file, "exec", dont_inherit=True)


def load_class(source: ClassSource) -> type:
    """Import a hosted class into the node's process; raise `ConfigurationError` if that fails."""
    problem = f"the node's process cannot load {source.qualname}"
    try:
        found: object = _load_module(source.module, source.file, source.statement_count)
    except (Exception, SystemExit) as error:
        raise ConfigurationError(
            f"{problem}: importing {source.file} raised {type(error).__name__}: {error}"
        ) from error
    for name in source.qualname.split("."):
        found = getattr(found, name, None)
    if not isinstance(found, type):
        raise ConfigurationError(
            f"{problem}, because importing {source.file} does not define it: define the class at"
            ' the top level, outside of `if __name__ == "__main__":`'
        )
    return found


@functools.cache
def _load_module(name: str, file: str, statement_count: int | None) -> ModuleType:
    if _imports_file(name, file):
        if statement_count is None or name in sys.modules:
            return importlib.import_module(name)
    elif name in sys.modules:
        name = f"{name}_script"  # do not replace a loaded module that has the same name
    # Load the file by its path, because `import` cannot always find scripts and pytest modules.
    spec = importlib.util.spec_from_file_location(name, file, loader=SourceFileLoader(name, file))
    assert spec is not None
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    statements = ast.parse(Path(file).read_bytes(), file).body[:statement_count]
    exec(_compiled(statements, file), vars(module))  # noqa: S102 - the application's own file
    return module


def _imports_file(name: str, file: str) -> bool:
    """Return whether `import name` loads this file."""
    try:
        spec = importlib.util.find_spec(name)
    except (ImportError, ValueError):
        return False
    return spec is not None and Path(spec.origin or "").resolve() == Path(file).resolve()
