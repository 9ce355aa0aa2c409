"""Modules that a test writes, for rules that depend on a module's source."""

import importlib
import itertools
import sys
from types import ModuleType

import pytest

_numbers = itertools.count()


@pytest.fixture
def module_of(tmp_path, monkeypatch):
    """Return a function that imports a source under a new name. Other processes find it too."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    names = []

    def load(source: str) -> ModuleType:
        names.append(f"written_{next(_numbers)}")
        (tmp_path / f"{names[-1]}.py").write_text(source)
        importlib.invalidate_caches()
        return importlib.import_module(names[-1])

    yield load
    for name in names:
        sys.modules.pop(name, None)
