"""Modules made from text, for tests that need several versions of the same classes."""

import itertools
import sys
import textwrap
import types
from typing import Any

HEAD = """
import dataclasses, decimal, enum, msgspec, pydantic, liferaft
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from typing import *
"""

_numbers = itertools.count()


def module_of(source: str) -> Any:
    """Return a new module with this source, and with the usual imports."""
    module = types.ModuleType(f"made_{next(_numbers)}")
    sys.modules[module.__name__] = module
    run_cell(module, HEAD)
    run_cell(module, source)
    return module


def run_cell(module: Any, source: str) -> None:
    """Run more source in a module, as a notebook does."""
    code = compile(textwrap.dedent(source), f"<cell {next(_numbers)}>", "exec")
    exec(code, vars(module))  # noqa: S102 - the text is part of the test
