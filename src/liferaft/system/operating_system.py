"""Which operating system this is, what it offers, and how it words errors and commands.

Linux and macOS run everything. On Windows, a node is only for development, and a few features call
`refuse_on_windows`. Every module of liferaft can be imported on all three systems.

The tests run on Linux, and imitate the other systems by removing the names that they lack.
`make test-windows` uses Windows' Python under Wine. See docs/reference/platforms.md.
"""

import functools
import os
import shlex
import socket
import sys
from typing import Any, Final

from liferaft.errors import ConfigurationError

IS_WINDOWS: Final = sys.platform == "win32"
CAN_FORK: Final = hasattr(os, "fork")
HAS_UNIX_SOCKETS: Final = hasattr(socket, "AF_UNIX")
TCP_NOTSENT_LOWAT: Final[int | None] = getattr(
    socket, "TCP_NOTSENT_LOWAT", 25 if sys.platform == "linux" else None
)
"""The socket option that limits unsent bytes. Some builds of Python for Linux lack its name."""
WAIT_SLICE: Final = 0.1 if IS_WINDOWS else None
"""The timeout of each step of a long wait for a lock, an event, a queue or a thread.

On Windows, Ctrl-C does not interrupt such a wait, and Python handles it only afterwards.
"""


def refuse_on_windows(subject: str, reason: str, advice: str) -> None:
    """On Windows, raise a `ConfigurationError` that says why `subject` cannot run there."""
    if IS_WINDOWS:
        raise ConfigurationError(
            f"{subject} needs Linux or macOS (or WSL), because {reason}. On Windows, {advice}"
        )


if sys.platform == "win32":
    import ctypes

    @functools.cache
    def kernel32() -> Any:
        """Return the functions of Windows. A handle must be passed as a `c_void_p`."""
        library = ctypes.WinDLL("kernel32", use_last_error=True)
        library.CreateFileW.restype = ctypes.c_ssize_t
        return library


def error_text(error: OSError) -> str:
    """Return the system's text for an error that has a number."""
    if isinstance(error, ConnectionRefusedError):
        return "Connection refused"  # On Windows, its number is that of "invalid argument".
    assert error.errno is not None
    number = getattr(error, "winerror", None)
    # `socket.create_server` keeps only the `errno`, which for sockets is the number of Windows.
    if sys.platform == "win32" and (number or error.errno >= 10_000):
        return ctypes.FormatError(number or error.errno).rstrip(".")
    return os.strerror(error.errno)


def export_command(name: str, value: str) -> str:
    """Return the command that sets an environment variable in sh, or on Windows in PowerShell."""
    return f"$env:{name} = '{value}'" if IS_WINDOWS else f"export {name}={shlex.quote(value)}"
