"""Standard output and standard error, when they cannot be written."""

import errno
import io
import os
import sys
from typing import Any

from typing_extensions import override

from liferaft.system.operating_system import IS_WINDOWS


def is_broken_pipe(error: BaseException | None) -> bool:
    """Return whether a write has failed because the reader of the pipe has closed it."""
    if IS_WINDOWS and isinstance(error, OSError) and error.errno == errno.EINVAL:
        # Other errors with this number have a file's name, or a more exact number.
        return error.filename is None and getattr(error, "winerror", None) is None
    return isinstance(error, BrokenPipeError)


def drop_unwritable_output() -> None:
    """Let stdout and stderr write each line at once, and drop the lines that cannot be written.

    A node needs this for a `print` in a command. If its pipe is closed or its disk is full, the
    error would end the command halfway on this node, while the other nodes complete the command.
    """
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        # The console of Windows is not an ordinary file.
        if isinstance(stream, io.TextIOWrapper) and not (IS_WINDOWS and stream.isatty()):
            file = io.BufferedWriter(_DroppingFile(stream.fileno(), "w", closefd=False))
            lines = io.TextIOWrapper(file, stream.encoding, "backslashreplace", line_buffering=True)
            setattr(sys, name, lines)


class _DroppingFile(io.FileIO):
    @override
    def write(self, data: Any, /) -> int:
        try:
            return os.write(self.fileno(), data)
        except OSError:
            return len(data)  # There is no place left in which to report the error.
