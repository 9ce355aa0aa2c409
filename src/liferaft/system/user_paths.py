"""Reads a path as a user writes it in a file, a variable, an option or an argument.

No shell has seen most of these paths, so `~`, `$HOME` and quotes would become names of folders.
"""

import os
from pathlib import Path
from typing import Final

from liferaft.errors import ConfigurationError

_FOR_A_SHELL: Final = ("~", "$", '"', "'", "\u201c", "\u201e", "\u2018")
"""The first characters that a user does not mean literally. Some editors make quotes curly."""


def user_path(path: str | os.PathLike[str], directory: str | os.PathLike[str] = "") -> str:
    """Return `path` with `~` expanded. A relative path is joined to `directory`, and "" stays "".

    The result can be passed to this function again. Raises `ConfigurationError` if the path begins
    with `$` or a quote, or if something is stored under a folder that is really named `~`.
    """
    text = os.fspath(path)
    literal = Path(directory, text)
    if not text.startswith(_FOR_A_SHELL):
        if str(literal).startswith(_FOR_A_SHELL):
            return str(literal.absolute())  # `Path` drops the "./" that makes "./~" literal.
        return str(literal) if directory and text else text
    expanded = os.path.expanduser(text)  # noqa: PTH111 - `Path` raises for an unknown user
    is_expanded = expanded != text
    # Version 0.1.0 took such a path literally. A node must not start empty beside its data.
    if os.path.lexists(literal):
        target = expanded if is_expanded else "the place that you meant, and write that path"
        if is_expanded and os.path.lexists(expanded):
            target += ". That exists too: move it away first, or `mv` would put one into the other"
        raise ConfigurationError(
            f"the path {text} was once taken literally, so its data is in {literal.absolute()}."
            f" Nothing was changed. Stop the programs that use this data, and move it to {target}"
        )
    if not is_expanded:
        cause = "an unknown home directory" if text[0] == "~" else "a variable or a quote"
        raise ConfigurationError(
            f"the path {text} begins with {cause}, which liferaft does not expand. Nothing was"
            " changed. Write the full path without quotes, or begin it with ~/ or ./"
        )
    return expanded
