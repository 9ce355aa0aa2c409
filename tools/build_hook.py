"""The build hook that compiles modules with mypyc. pyproject.toml lists these modules.

The hook only runs with HATCH_BUILD_HOOKS_ENABLE=1, so an ordinary build needs no compiler. It works
on a copy of the source, and adds the extension modules to the wheel next to their source files.
Python prefers an extension module to a source file. MYPYC_OPT_LEVEL=0 makes the build faster.
"""

import ast
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, Final

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

INTERPRETED_BASES: Final = ("msgspec.Struct", "ValueCodec", "Gathered")
"""These classes and their subclasses are not compiled, even in a compiled module.

mypyc silently drops options of a Struct such as `frozen=True`, and reduces `dict[int, bytes]` to
`dict`, so msgspec would use other formats and checks. The other classes are listed because mypyc
restricts inheritance between compiled and interpreted classes.
"""

_SETUP: Final = """
from mypyc.build import mypycify
from setuptools import setup

options = ["--config-file=", "--ignore-missing-imports", "--follow-imports=silent"]
extensions = mypycify(
    options + {files!r}, opt_level={level!r}, debug_level="0", group_name="liferaft._compiled"
)
for extension in extensions:
    # A fused multiply-add rounds differently from Python, and replicas must compute equal results.
    # Hidden symbols let the compiler inline the calls between compiled functions.
    flags = ["-ffp-contract=off", "-fvisibility=hidden"]
    extension.extra_compile_args = extension.extra_compile_args + flags
setup(name="liferaft", packages=[], ext_modules=extensions)
"""


class CompileHook(BuildHookInterface):  # type: ignore[type-arg] # varies with hatchling's version
    """Adds the compiled modules to a wheel."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compile the modules. An editable installation stays pure Python."""
        self._temporary = tempfile.TemporaryDirectory(prefix="liferaft-build-")
        if version == "editable":
            return
        directory = Path(self._temporary.name)
        shutil.copytree(Path(self.root, "src", "liferaft"), directory / "liferaft")
        # Empty this file, because its imports would make mypy read all optional dependencies.
        (directory / "liferaft" / "__init__.py").write_text("")
        files = []
        for module in (f"liferaft.{name}" for name in self.config["modules"]):
            files.append(module.replace(".", "/") + ".py")
            path = directory / files[-1]
            source, stub = hide_classes(module, path.read_text(encoding="utf-8"))
            path.write_text(source, encoding="utf-8")
            path.with_name(f"{path.stem}_hidden.pyi").write_text(stub, encoding="utf-8")
        setup = _SETUP.format(files=files, level=os.environ.get("MYPYC_OPT_LEVEL", "2"))
        command = [sys.executable, "-c", setup, "--quiet", "build_ext", "--inplace"]
        subprocess.run(command, cwd=directory, check=True)  # noqa: S603
        for library in directory.glob("liferaft/**/*.so"):
            build_data["force_include"][str(library)] = str(library.relative_to(directory))
        build_data.update(pure_python=False, infer_tag=True)

    def finalize(self, *_: Any, **__: Any) -> None:
        """Remove the copy of the source."""
        self._temporary.cleanup()


def hide_classes(module: str, source: str) -> tuple[str, str]:
    """Replace `INTERPRETED_BASES` and their subclasses by an `exec` of their source.

    Returns the new source, which has the same line numbers, and the stub file MODULE_hidden.pyi,
    from which mypy learns the types of these classes.
    """
    lines = source.split("\n")
    stub = ["# mypy: ignore-errors"]  # other names of the module are unknown here, and become Any
    bases = set(INTERPRETED_BASES)
    for node in ast.parse(source).body:
        if isinstance(node, ast.Import | ast.ImportFrom):
            stub.append(ast.unparse(node))
        elif isinstance(node, ast.ClassDef) and (
            bases & {node.name, *map(ast.unparse, node.bases)}
        ):
            bases.add(node.name)
            stub.append(ast.unparse(node))
            first = min((each.lineno for each in node.decorator_list), default=node.lineno) - 1
            count = len(lines[first : node.end_lineno])
            # mypy treats MYPY as true and reads the stub. At run time, `exec` defines the class.
            lines[first : node.end_lineno] = [
                f"exec({ast.unparse(node)!r}, globals()); MYPY = False",
                f"if MYPY: from {module}_hidden import {node.name}",
                *[""] * (count - 2),
            ]
    return "\n".join(lines), "\n".join(stub)
