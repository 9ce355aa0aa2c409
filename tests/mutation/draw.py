"""Draws random mutants of modules, runs tests with each, and lists those that survive.

Other options go to pytest. The tests run one at a time, and must not depend on each other. A mutant
is applied in memory after the imports, so these and the processes that a test starts lack it.
"""

import argparse
import ast
import copy
import faulthandler
import multiprocessing
import os
import re
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import pytest

from tests.mutation.mutant import SOURCE, code_of, functions_in, imported

Node = ast.expr | ast.stmt
PAIRS = [(ast.Lt, ast.LtE), (ast.Gt, ast.GtE), (ast.Eq, ast.NotEq), (ast.Is, ast.IsNot)]
OTHER: dict[type, type] = dict([*PAIRS, (ast.In, ast.NotIn), (ast.And, ast.Or)])
OTHER |= {second: first for first, second in OTHER.items()}
NOT_MUTATED = (ast.JoinedStr, ast.Assert, ast.Raise, ast.pattern)
FORK = multiprocessing.get_context("fork")


class Change(NamedTuple):
    file: Path
    function: str
    old: Node
    new: str


def edited(node: ast.AST, **fields: object) -> str:
    node = copy.copy(node)
    vars(node).update(fields)
    return ast.unparse(node)


def replacements(node: ast.AST) -> Iterator[tuple[Node, str]]:
    """Yield the parts of `node` that can be replaced, each with its new code."""
    # Docstrings and log calls decide nothing, and a function cannot lose its cell for `super`.
    is_skipped = isinstance(node, ast.Expr) and re.match(r"['\"]|_log\.|super\(", ast.unparse(node))
    if is_skipped or isinstance(node, NOT_MUTATED):
        return
    match node:
        case ast.Compare(ops=ops):
            for i, op in enumerate(ops):
                yield node, edited(node, ops=[*ops[:i], OTHER[type(op)](), *ops[i + 1 :]])
        case ast.BoolOp(values=values):
            yield node, edited(node, op=OTHER[type(node.op)]())
            for i in range(len(values)):
                yield node, edited(node, values=values[:i] + values[i + 1 :])
        case ast.If(test=test) | ast.IfExp(test=test) if ":=" not in ast.unparse(test):
            yield from [(test, "True"), (test, "False")]
        case ast.Constant(value=value) if type(value) is int:
            yield from [(node, str(value + 1)), (node, str(value - 1))]
        case ast.Call(func=ast.Name(id="min" | "max" as name)):
            yield node, edited(node, func=ast.Name("max" if name == "min" else "min"))
        case ast.Expr() | ast.AugAssign() | ast.Delete() | ast.Break() | ast.Continue():
            yield node, "pass"
        case ast.Return(value=None) | ast.Assign(targets=[ast.Attribute() | ast.Subscript()]):
            yield node, "pass"
    for child in ast.iter_child_nodes(node):
        yield from replacements(child)


def changes_of(file: Path) -> Iterator[Change]:
    for name, function in functions_in(ast.parse(file.read_bytes())).items():
        for statement in function.body:
            for old, new in replacements(statement):
                # Any test would notice an attribute that does not exist.
                if not (function.name == "__init__" and isinstance(old, ast.Assign)):
                    yield Change(file, name, old, new)


class Rewriter(ast.NodeTransformer):
    """Replaces the code of each change by `rewrite(change, code)`, in this process."""

    def __init__(self, changes: list[Change], rewrite: Callable[[Change, str], str]) -> None:
        self.changes = changes
        self.rewrite = rewrite

    def install(self, source: Path, **names: object) -> None:
        for change in self.changes:
            self.file = change.file
            tree = ast.parse(change.file.read_bytes())
            self.visit(functions_in(tree)[change.function])
            function = imported(change.file.relative_to(source.parent), change.function)
            function.__code__ = code_of(compile(tree, change.file, "exec"), change.function)
            function.__globals__.update(names)

    def visit(self, node: ast.AST) -> ast.AST:
        dump = ast.dump(node, include_attributes=True)
        self.generic_visit(node)
        for change in self.changes:
            if change.file == self.file and ast.dump(change.old, include_attributes=True) == dump:
                new: Any = ast.parse(self.rewrite(change, ast.unparse(node))).body[0]
                node = new.value if isinstance(node, ast.expr) else new
        return node


class Runner:
    """A plugin of pytest. It runs all tests once, and with each mutant those that reached it."""

    def __init__(self, changes: list[Change], source: Path, seconds: float) -> None:
        self.changes = changes
        self.source = source
        self.seconds = seconds
        self.current = FORK.RawValue("i", -1)  # the number of the test that a child runs

    def with_probe(self, change: Change, code: str) -> str:
        number = self.changes.index(change)
        if isinstance(change.old, ast.stmt):
            return f"if _probe({number}, True, None): {code}"
        # An expression without side effects matters only if the mutant changes its value.
        has_effects = re.search(r"[\w\])]\(|await|yield|:=", code)
        return f"_probe({number}, {code}, {None if has_effects else 'lambda: ' + change.new})"

    def probe(self, number: int, value: object, mutated: Callable[[], object] | None) -> object:
        try:
            differs = mutated is None or mutated() is not value
        except Exception:  # noqa: BLE001 - only the mutant would raise it
            differs = True
        self.reached[number][self.current.value] |= differs
        return value

    def failure(self, rewriter: Rewriter, tests: list[pytest.Item]) -> str | None:
        """Run tests in a child, and return the name of the first that fails or hangs."""

        def run() -> None:
            rewriter.install(self.source, _probe=self.probe)
            nowhere = os.open(os.devnull, os.O_WRONLY)
            for number, (test, after) in enumerate(zip(tests, [*tests[1:], None], strict=False)):
                self.current.value = number
                faulthandler.dump_traceback_later(self.seconds, exit=True, file=nowhere)
                test.ihook.pytest_runtest_protocol(item=test, nextitem=after)
                if test.session.testsfailed:
                    os._exit(1)
            os._exit(0)  # Do not wait for threads that a test has left.

        self.current.value = -1
        child = FORK.Process(target=run)
        child.start()
        child.join()
        if child.exitcode and self.current.value < 0:
            pytest.exit("a mutant could not be applied")
        return tests[self.current.value].nodeid if child.exitcode else None

    def pytest_report_teststatus(self) -> tuple[str, str, str]:
        return "", "", ""  # Print nothing for single tests.

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed or not session.items:
            pytest.exit("the tests could not be collected")
        self.reached = [FORK.RawArray("b", len(session.items)) for _ in self.changes]
        if failed := self.failure(Rewriter(self.changes, self.with_probe), session.items):
            pytest.exit(f"{failed} fails without a mutant")
        survivors = []
        for change, reached in zip(self.changes, self.reached, strict=True):
            tests = [test for number, test in enumerate(session.items) if reached[number]]
            failed = self.failure(Rewriter([change], lambda each, _: each.new), tests)
            place = f"{change.file.relative_to(self.source)}:{change.old.lineno}"
            text = f"{place}: {ast.unparse(change.old)} => {change.new}"
            print(text, failed or f"survived {len(tests)} tests", sep="\n    ", flush=True)
            if not failed:
                survivors.append(text)
        print(f"\n{len(survivors)} of {len(self.changes)} survived:", *survivors, sep="\n")
        return True


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.mutation.draw", description=__doc__)
    parser.add_argument("modules", nargs="+", help="files or folders in the package, such as raft")
    parser.add_argument("--tests", nargs="+", required=True, help="paths, the nearest tests first")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=50, help="number of mutants (50)")
    parser.add_argument("--seconds", type=float, default=60, help="a longer test has failed (60)")
    parser.add_argument("--package", type=Path, default=SOURCE, help="by default src/liferaft")
    options, others = parser.parse_known_args()
    paths = [options.package / name for name in options.modules]
    files = {file for path in paths for file in (path.rglob("*.py") if path.is_dir() else [path])}
    possible = [change for file in sorted(files) for change in changes_of(file)]
    drawn = Random(options.seed).sample(possible, min(options.count, len(possible)))
    print(f"{len(drawn)} of {len(possible)} possible mutants", flush=True)
    with tempfile.TemporaryDirectory() as scratch:
        arguments = ["-qq", "--tb=line", f"--basetemp={scratch}", *options.tests, *others, "-n0"]
        return pytest.main(arguments, [Runner(drawn, options.package, options.seconds)])


if __name__ == "__main__":
    sys.exit(main())
