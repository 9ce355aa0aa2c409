"""The command reference of the site: docs/reference/cli.md, followed by the help of each command.

Other pages may link to a command as `cli.md#liferaft-NAME`. In the repository, such a link opens
the top of the page, which tells the reader to run `--help`.
"""

import inspect
import re
from collections.abc import Iterator
from typing import Any, Final

from cyclopts import App, Argument

from liferaft.cli.exits import one_line
from liferaft.cli.main import COMMANDS, create_app
from tools.docs.api_reference import DOCS, title_of

PAGE: Final = "reference/cli.md"


def page() -> str:
    """Return the page of the repository, with the present options and commands after it."""
    parts = [(DOCS / PAGE).read_text(encoding="utf-8").rstrip()]
    shared = [each for each in arguments_of(create_app("call")["call"]) if is_shared(each)]
    parts.append(_table(shared))  # The page ends with the section "Connection options".
    rows = [f"| [`{name}`](#liferaft-{name}) | {text} |" for name, (_, text) in COMMANDS.items()]
    parts += ["## Commands", "\n".join(["| Command | Purpose |", "|---|---|", *rows])]
    parts.append("Arguments in capital letters are positional, in the order of their table.")
    for name in COMMANDS:
        parts += _sections(f"liferaft {name}", create_app(name)[name], "##")
    return re.sub(r"(?<=[Ss]ee\s)docs/([\w/-]+\.md)", _link, "\n\n".join(parts)) + "\n"


def _link(path: re.Match[str]) -> str:
    return f"[{title_of(path[1])}](../{path[1]})"


def subcommands(app: App) -> list[str]:
    """Return the names of a command's subcommands."""
    return [name for name in app if not name.startswith("-")]


def _sections(command: str, app: App, heading: str) -> Iterator[str]:
    yield f"{heading} {command}"
    if names := subcommands(app):
        yield app.help
        for name in names:
            yield from _sections(f"{command} {name}", app[name], f"{heading}#")
        return
    yield (inspect.getdoc(app.default_command) or "").partition("\n\nParameters\n")[0]
    arguments = arguments_of(app)
    if own := [each for each in arguments if not (is_shared(each) or _is_json_lines(each))]:
        yield _table(own)
    common = []
    if any(map(_is_json_lines, arguments)):
        common.append("[`--json`](#command-line)")
    if any(map(is_shared, arguments)):
        common.append("the [connection options](#connection-options)")
    if common:
        yield f"It {'also takes' if own else 'takes'} {' and '.join(common)}."


def _is_json_lines(argument: Argument) -> bool:
    """Return whether this is the usual `--json`, which the beginning of the page explains."""
    return argument.parameter.help == "Print JSON, one value on each line."


def arguments_of(app: App) -> list[Argument]:
    """Return the arguments and options that the command's help shows."""
    return [each for each in app.assemble_argument_collection(parse_docstring=True) if each.show]


def is_shared(argument: Argument) -> bool:
    """Return whether this is one of the connection options."""
    groups: Any = argument.parameter.group  # cyclopts has converted it to a tuple of groups
    return any(group.name == "Connection options" for group in groups)


def _table(arguments: list[Argument]) -> str:
    rows = ["| Argument | Default | Meaning |", "|---|---|---|"]
    for each in arguments:
        if not each.parameter.help:
            raise ValueError(f"{each.name} has no help: describe it in its command's docstring")
        value = each.field_info.default
        if each.required:
            default = "required"
        elif each.is_flag() or value in (None, "", inspect.Parameter.empty):
            default = ""
        else:
            default = ", ".join(value) if isinstance(value, tuple) else str(value)
        name = each.name
        if name.startswith("-") and not each.is_flag():
            name += " " + "\\|".join(each.get_choices() or ["VALUE"])
        rows.append(f"| `{name}` | {default} | {one_line(each.parameter.help)} |")
    return "\n".join(rows)
