"""Refuses a class that edits an item of a `History`, which would only change a copy."""

import ast
from collections.abc import Collection, Iterator
from typing import Final

from liferaft.errors import InterfaceError
from liferaft.replicated.versions.fingerprint import nodes_of

_MUTATORS: Final = {
    *("append", "extend", "insert", "add", "update", "setdefault"),
    *("remove", "discard", "clear", "pop", "sort", "reverse"),
}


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
    """Yield each edit of `self.history[index]`, or of a variable with an item and no later use."""
    items: set[ast.AST] = set()  # the places at which a variable gets an item
    edits: dict[ast.AST, ast.expr] = {}  # by the variable with which they begin
    for node in nodes:
        match node:
            case ast.Assign([target], ast.Subscript(source)) | ast.For(target, source):
                if _source_of(source) in histories:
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
    read = {each.value for each in nodes if isinstance(each, ast.Attribute | ast.Subscript)}
    # Another variable may keep a part, and show its edit later.
    kept = (each.value for each in nodes if isinstance(each, ast.Assign | ast.AnnAssign))
    read -= {each.value for each in kept if isinstance(each, ast.Attribute | ast.Subscript)}
    for item in (each for each in variables if each in items):
        uses = [each for each in variables if each.id == item.id and each not in items]
        own = [edits[each] for each in uses if each in edits and each.lineno >= item.lineno]
        # A part that is read before the first edit does not show that edit to anyone.
        first_line = min((each.lineno for each in own), default=0)
        if all(each in edits or (each in read and each.lineno <= first_line) for each in uses):
            yield from own


def _source_of(items: ast.expr) -> str:
    """Return `history` for `history`, `history[-5:]` and `reversed(history)`."""
    match items:
        case ast.Call(ast.Name("reversed"), [inner]) | ast.Subscript(inner, ast.Slice()):
            return _source_of(inner)
    return ast.unparse(items)
