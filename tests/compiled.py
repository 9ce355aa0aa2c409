"""Support for `make test-compiled`, which runs the tests with the compiled wheel.

Compiled code calls other compiled code directly, and contains the values of its constants. A patch
has no effect there, so a test with such a patch could pass without testing anything. These tests
are reported as skipped; `make test` runs them on the same source.
"""

import pkgutil
import sys
from importlib.machinery import ExtensionFileLoader
from types import ModuleType
from typing import Any

import pytest

from liferaft.raft import core


def is_compiled(target: object) -> bool:
    """Return whether a module, a class or an instance belongs to a compiled module of liferaft."""
    name = target.__name__ if isinstance(target, ModuleType) else getattr(target, "__module__", "")
    loader = getattr(sys.modules.get(name), "__loader__", None)
    return isinstance(loader, ExtensionFileLoader) and name.startswith("liferaft.")


IS_COMPILED = is_compiled(core)


def skip_tests_that_patch_compiled_code() -> None:
    original = pytest.MonkeyPatch.setattr

    def checked(patch: pytest.MonkeyPatch, target: Any, *arguments: Any, **options: Any) -> None:
        is_path = isinstance(target, str)
        if is_compiled(pkgutil.resolve_name(target.rpartition(".")[0]) if is_path else target):
            pytest.skip("compiled code cannot be patched")
        original(patch, target, *arguments, **options)

    pytest.MonkeyPatch().setattr(pytest.MonkeyPatch, "setattr", checked)
