"""A task of a node starts with `Driver.spawn`, so that it cannot fail in silence."""

import ast
from collections.abc import Iterator
from pathlib import Path

import liferaft

STARTERS = {"create_task", "ensure_future", "run_coroutine_threadsafe", "Task"}

ALLOWED = {
    "Driver.spawn": "it is the rule",
    "Snapshots._begin": "`_taken` logs the failure, the status shows it, and the node tries again",
    "Comparison._checkpoint_reached": "the spawned `_compare` awaits it",
    "StaleDiskCheck._ask_all": "its group raises the exception in the spawned `ask_members`",
    "Links.run": "its group raises the exception in a task whose failure `node.runner` logs",
    "PeerConnections._disconnect": "the task is dropped at its end, so asyncio logs its exception",
    "Shutdown._wait_applied": "it only waits for a future, while the node stops",
    "Shutdown._is_copied": "the same method awaits it",
}
"""The functions that start a task themselves, and what happens to the exception of that task."""


def starters_in(node: ast.AST, scope: tuple[str, ...] = ()) -> Iterator[str]:
    """Yield the name of the enclosing function for each mention of one of `STARTERS`."""
    match node:
        case ast.ClassDef() | ast.FunctionDef() | ast.AsyncFunctionDef():
            scope = (*scope, node.name)
        case ast.Subscript(value=ast.Attribute(attr="Task")):
            return  # an annotation
        case ast.Attribute(attr=name) | ast.alias(name=name) if name in STARTERS:
            yield ".".join(scope)
    for child in ast.iter_child_nodes(node):
        yield from starters_in(child, scope)


def test_only_the_listed_functions_start_a_task_without_the_driver() -> None:
    paths = (Path(liferaft.__file__).parent / "cluster").rglob("*.py")
    found = [name for path in paths for name in starters_in(ast.parse(path.read_bytes()))]

    assert sorted(ALLOWED) == sorted(found)
