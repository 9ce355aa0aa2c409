"""Finds the source of a class in the application, and loads the class in the node's process.

The node's process imports the module of the class. If the class is in the main script, such as
`script.py`, the node imports that file as the module `script`, so the block
`if __name__ == "__main__":` does not run, and the class has the same fingerprint as with
`liferaft node --object script:Class`.

A script must have that block, as with `multiprocessing`. Otherwise its whole program would run a
second time.
"""

import ast
import functools
import importlib
import importlib.util
import sys
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Any, Final, cast

import msgspec

from liferaft.errors import ConfigurationError
from liferaft.system.interrupts import raise_if_interrupt

_SCRIPT_NAMES: Final = ("__main__", "__mp_main__")
"""The `__name__` of a script when it is run directly, and when `multiprocessing` imports it."""


class ClassSource(msgspec.Struct, frozen=True):
    """The module and file from which the node's process loads a class."""

    module: str
    qualname: str
    file: str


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
    # Check this here: the node's process would notice it only after the side effects of the script.
    if not any(isinstance(each, ast.If) and "__name__" in ast.unparse(each.test) for each in body):
        raise ConfigurationError(
            f"{problem} without executing all of {file} again. Put the program under"
            ' `if __name__ == "__main__":`, or move the class into its own module'
        )
    return ClassSource(name, cls.__qualname__, file)


def load_class(source: ClassSource) -> type:
    """Import a hosted class into the node's process; raise `ConfigurationError` if that fails."""
    problem = f"the node's process cannot load {source.qualname}"
    try:
        found: object = _load_module(source.module, source.file)
    except (Exception, SystemExit) as error:
        raise_if_interrupt(error)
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


# Several classes can come from one script, which must be executed only once.
@functools.cache
def _load_module(name: str, file: str) -> ModuleType:
    if _imports_file(name, file):
        return importlib.import_module(name)
    if name in sys.modules:
        name = f"{name}_script"  # do not replace a loaded module that has the same name
    # Load the file by its path, because `import` cannot always find scripts and pytest modules.
    loader = SourceFileLoader(name, file)
    # The stubs of mypy require `load_module`, which Python 3.15 has removed from all loaders.
    spec = importlib.util.spec_from_file_location(name, file, loader=cast("Any", loader))
    assert spec is not None
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    loader.exec_module(module)
    return module


def _imports_file(name: str, file: str) -> bool:
    """Return whether `import name` loads this file."""
    try:
        spec = importlib.util.find_spec(name)
    except (ImportError, ValueError):
        return False
    return spec is not None and Path(spec.origin or "").resolve() == Path(file).resolve()
