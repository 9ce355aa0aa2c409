"""Standard output and error that cannot control the terminal.

Commands print names and texts from servers, clients and files. `main` runs a command with these
streams, so no command can forget to escape them. That includes pipes, which often end at a terminal
too. Only `output.print_data` writes exact bytes.
"""

import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import Any, TextIO

from liferaft.errors import escape_controls


class _Escaping:
    """A text stream that escapes control characters."""

    def __init__(self, stream: TextIO) -> None:
        # rich writes its colors to the attribute with this name.
        self.rich_proxied_file = stream

    def write(self, text: str) -> int:
        self.rich_proxied_file.write(escape_controls(text))
        return len(text)

    def writelines(self, texts: Iterable[str]) -> None:
        for text in texts:
            self.write(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.rich_proxied_file, name)


@contextmanager
def escaping_output() -> Iterator[None]:
    """Escape the control characters in all text for `sys.stdout` and `sys.stderr`."""
    # A stream is None if its descriptor was closed at the start.
    out, errors = (each and _Escaping(each) for each in (sys.stdout, sys.stderr))
    with redirect_stdout(out), redirect_stderr(errors):
        yield


def unescaped(stream: TextIO) -> TextIO:
    """Return the stream that takes the command's own control characters."""
    return getattr(stream, "rich_proxied_file", stream)
