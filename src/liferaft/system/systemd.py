"""Reports to systemd: the state of a service, and the priority of each line in the journal."""

import contextlib
import logging
import os
import socket


def notify_service_manager(message: str) -> None:
    """Send a line such as READY=1 to systemd, if it has started this process; see sd_notify(3)."""
    if address := os.environ.get("NOTIFY_SOCKET"):
        # A process can inherit the variable and outlive the socket. The manual advises to go on.
        with (
            contextlib.suppress(OSError),
            socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender,
        ):
            sender.sendto(message.encode(), "\0" + address[1:] if address[0] == "@" else address)


def with_journal_priority(text: str, level: int) -> str:
    """Mark each line with the priority of a log level, if stderr is the journal of systemd."""
    journal = os.environ.get("JOURNAL_STREAM")
    if journal is None:
        return text
    # A process whose stderr was redirected inherits the variable too; see systemd.exec(5).
    stderr = os.fstat(2)
    if journal != f"{stderr.st_dev}:{stderr.st_ino}":
        return text
    priorities = {logging.CRITICAL: 2, logging.ERROR: 3, logging.WARNING: 4, logging.DEBUG: 7}
    priority = priorities.get(level, 6)  # 6 is "info" in syslog(3).
    return "\n".join(f"<{priority}>{line}" for line in text.split("\n"))
