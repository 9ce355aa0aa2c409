"""Refuses a class that edits an item of a `History`, which would only change a copy."""

import ast
from collections.abc import Collection, Iterator
from typing import Final

from liferaft.errors import InterfaceError
from liferaft.replicated.versions.fingerprint import nodes_of

_MUTATORS: Final = {"append", "extend", "insert", "add", "update", "remove", "discard", "clear"}


def check_history_edits(cls: type, histories: Collection[str]) -> None:
    """Raise `InterfaceError` for the first edit in the source of a class that is certainly lost."""
    names = {f"self.{each}" for each in histories}
    for owner in cls.__mro__[:-1] if names else ():
        for source in nodes_of(owner.__module__, owner.__qualname__):
            for method in ast.iter_child_nodes(source):
                for edit in _lost_edits(list(ast.walk(method)), names):
                    raise InterfaceError(
                        f"line {edit.lineno} of {owner.__qualname__} changes {ast.unparse(edit)},"
                        " but a History returns copies, so the change would be lost. Append the"
                        " changed item, or keep an unfinished one in another attribute"
                    )


def _lost_edits(nodes: list[ast.AST], histories: Collection[str]) -> Iterator[ast.expr]:
    """Yield each edit of `self.history[index]`, or of a variable with an item and no other use."""
    items: set[ast.AST] = set()  # the places at which a variable gets an item
    edits: dict[ast.AST, ast.expr] = {}  # by the variable with which they begin
    for node in nodes:
        match node:
            case ast.Assign([target], ast.Subscript(source)) | ast.For(target, source):
                if ast.unparse(source) in histories:
                    items.add(target)
                continue
            case ast.Expr(ast.Call(ast.Attribute(edit, method))) if method in _MUTATORS:
                part = edit
            case ast.Attribute(part, ctx=context) | ast.Subscript(part, ctx=context) if (
                not isinstance(context, ast.Load)
            ):
                edit = node
            case _:
                continue
        while isinstance(part, ast.Attribute | ast.Subscript):
            if isinstance(part, ast.Subscript) and ast.unparse(part.value) in histories:
                yield edit
            part = part.value
        edits[part] = edit
    variables = [each for each in nodes if isinstance(each, ast.Name)]
    for item in (each for each in variables if each in items):
        uses = [each for each in variables if each.id == item.id and each not in items]
        if all(each in edits for each in uses):
            yield from (edits[each] for each in uses if each.lineno >= item.lineno)
