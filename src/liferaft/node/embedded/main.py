"""The entry point of the process that `liferaft.Node` starts.

The only command-line argument is the file descriptor of the socket to the application.
"""

import asyncio
import contextlib
import logging
import os
import queue
import signal
import socket
import sys
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Final, NoReturn

from typing_extensions import override

from liferaft import errors
from liferaft.cluster.status.observer import Observation
from liferaft.errors import ConfigurationError, DataDirectoryError, NodeExited
from liferaft.node.child import refuse_breakpoints
from liferaft.node.embedded.classes import load_class
from liferaft.node.embedded.messages import (
    Failed,
    LeaderChanged,
    Listening,
    Logged,
    Report,
    Start,
    decode,
    encode,
)
from liferaft.node.embedded.process import remove_socket
from liferaft.node.loader import make_objects
from liferaft.node.log_format import log_to
from liferaft.node.runner import NodeThread, check_directory, serve_node
from liferaft.node.watchdog import Watchdog
from liferaft.raft.effects import RoleChanged
from liferaft.rpc.transport.descriptors import raise_limit
from liferaft.rpc.wire.exceptions import make_printable
from liferaft.storage.memory import MemoryDisk
from liferaft.storage.timed_disk import TimedDisk
from liferaft.system.output import drop_unwritable_output
from liferaft.system.processes import end_descriptor, wait_readable

POLL_INTERVAL: Final = 0.1
"""Seconds between checks of whether the application still runs, and between attempts to lock the
data directory."""

ORPHAN_STOP_TIMEOUT: Final = 1.5
"""Seconds in which a node may hand over its leadership after its application has ended."""

LOCK_TIMEOUT: Final = 2 * ORPHAN_STOP_TIMEOUT
"""Seconds to wait for the lock on the data directory. If the application was just killed and
restarted, its previous node may still hold the lock."""

QUEUED_RECORDS_MAX: Final = 10_000
"""The maximum number of log records queued for the application. Further records are dropped."""


class Reporter(logging.Handler):
    """Sends reports and logs from a thread, so a paused application cannot block the node."""

    def __init__(self, control: socket.socket) -> None:
        super().__init__()
        self._control = control
        self._queue: queue.SimpleQueue[Report | None] = queue.SimpleQueue()
        self._dropped = 0
        self._thread = threading.Thread(target=self._send, name="liferaft-reports", daemon=True)
        self._thread.start()

    def report(self, report: Report) -> None:
        """Queue a report for the application."""
        self._queue.put(report)

    @override
    def emit(self, record: logging.LogRecord) -> None:
        if self._queue.qsize() >= QUEUED_RECORDS_MAX:
            self._dropped += 1
            return
        self._report_dropped()
        try:
            self.report(Logged(record.name, record.levelno, self.format(record)))
        except Exception:  # noqa: BLE001 - a wrong format string must not fail a command
            self.handleError(record)

    def finish(self) -> None:
        """Wait until all reports are sent."""
        self._report_dropped()
        self._queue.put(None)
        self._thread.join()

    def _report_dropped(self) -> None:
        if self._dropped:
            text = f"{self._dropped} log records were dropped: the application read them too slowly"
            self.report(Logged("liferaft.node", logging.WARNING, text))
            self._dropped = 0

    def _send(self) -> None:
        with contextlib.suppress(ConnectionError):  # the application has ended
            while (report := self._queue.get()) is not None:
                self._control.sendall(encode(report))


class _ApplicationDisk(TimedDisk):
    """A disk that waits up to `LOCK_TIMEOUT` for the lock on the data directory.

    If the directory stays locked, the error explains how to run an application with several
    workers.
    """

    @override
    def lock(self, path: str) -> Callable[[], None]:
        deadline = time.monotonic() + LOCK_TIMEOUT
        while True:
            try:
                return super().lock(path)
            except DataDirectoryError as error:
                if time.monotonic() >= deadline:
                    raise DataDirectoryError(
                        f"{error}. Several workers of one application (uvicorn --workers, gunicorn)"
                        " cannot each start the same liferaft.Node. Use one worker, or run the node"
                        " once with `liferaft node --config FILE --object NAME=module:Class` and"
                        " call liferaft.connect or liferaft.aconnect in each worker"
                    ) from error
            time.sleep(POLL_INTERVAL)


class _Program:
    """Runs the node until it fails, or until the application stops it or ends."""

    def __init__(self, control: socket.socket, start: Start) -> None:
        self._control = control
        self._start = start
        self._reporter = Reporter(control)
        self._node = NodeThread(self._serve)
        self._objects: dict[str, object]

    def run(self) -> NoReturn:
        start = self._start
        # Start these threads first, so that the node notices the application's exit even during a
        # slow import of the hosted classes.
        for watch in (self._watch_application, self._wait_for_stop):
            threading.Thread(target=watch, daemon=True).start()
        level = start.settings.log_level.upper()
        self._reporter.addFilter(make_printable)
        logging.basicConfig(level=level, format="%(message)s", handlers=[self._reporter])
        # The module of a hosted class may read the application's arguments when it is imported.
        sys.argv = start.argv
        status = 0
        try:
            raise_limit()
            if not start.is_in_memory:
                check_directory(Path(start.settings.data))
            classes = {name: load_class(source) for name, source in start.classes.items()}
            self._objects = make_objects(classes)
            log_to(self._reporter, level, overrides=True)  # A module may have configured the log.
            self._node.run_until_stopped()
        except Exception as error:  # noqa: BLE001 - the error is reported to the application
            self._reporter.report(_failed(error))
            status = 1
        self._reporter.finish()
        self._exit(status)

    async def _serve(self, stop: asyncio.Event, watchdog: Watchdog) -> None:
        report = self._reporter.report
        await serve_node(
            self._start.settings,
            self._objects,
            stop=stop,
            on_listening=lambda _: report(Listening()),
            observers=[self._observe],
            make_disk=(lambda _: MemoryDisk()) if self._start.is_in_memory else _ApplicationDisk,
            socket_path=self._start.socket_path,
            watchdog=watchdog,
        )

    def _observe(self, observation: Observation) -> None:
        if type(observation) is RoleChanged:
            self._reporter.report(LeaderChanged(observation.leader, observation.role == "leader"))

    def _wait_for_stop(self) -> None:
        with contextlib.suppress(ConnectionError):  # the application has ended
            self._control.recv(1)
        self._node.request_stop()

    def _watch_application(self) -> None:
        # Poll the parent's id instead of waiting for the control socket to close. Processes that
        # the application has forked can keep the socket open after the application has ended.
        while os.getppid() == self._start.application_pid:
            time.sleep(POLL_INTERVAL)
        self._node.request_stop()

    def _exit(self, status: int) -> NoReturn:
        """Exit without waiting for threads, and without the exit handlers of imported modules."""
        try:
            remove_socket(self._start.socket_path)
        finally:
            os._exit(status)


def _start_guard(start: Start, control: socket.socket) -> None:
    """Fork a process that kills this one `ORPHAN_STOP_TIMEOUT` after the application has ended.

    A thread could not do that while a command holds the GIL. Call this before any thread starts.
    """
    node = os.getpid()
    node_ended, node_runs = os.pipe()
    if os.fork():
        os.close(node_ended)
        return
    try:
        # The application notices the node's end when this socket closes, so keep no copy of it.
        control.close()
        os.close(node_runs)
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        application_ended = end_descriptor(start.application_pid)
        watched = [each for each in (node_ended, application_ended) if each is not None]
        # Without such a descriptor, an application counts as running until its parent reaps it.
        with contextlib.suppress(ProcessLookupError):
            while not wait_readable(watched, POLL_INTERVAL):
                os.kill(start.application_pid, 0)
        if not wait_readable([node_ended], ORPHAN_STOP_TIMEOUT):
            remove_socket(start.socket_path)
            # If the node has just ended, its process id may already belong to another process.
            if os.getppid() == node:
                os.kill(node, signal.SIGKILL)
    finally:
        os._exit(0)


def _failed(error: Exception) -> Failed:
    kind = type(error).__name__
    # The application rebuilds the exception from a name in `errors` and one text.
    if getattr(errors, kind, None) is not type(error) or isinstance(error, errors.RemoteError):
        text = f"the node's process raised {kind}: {error}"
        return Failed(NodeExited.__name__, text, "".join(traceback.format_exception(error)))
    # For a `ConfigurationError`, send the traceback of its cause, which shows the failing line in
    # the application's code.
    cause = error.__cause__ if isinstance(error, ConfigurationError) else None
    return Failed(
        kind, str(error), "" if cause is None else "".join(traceback.format_exception(cause))
    )


def main() -> None:
    """Read the application's `Start` message, and run a node with those settings."""
    control = socket.socket(fileno=int(sys.argv[1]))
    # A program that a hosted class starts must not keep the socket open after the node has ended.
    control.set_inheritable(False)
    refuse_breakpoints()
    drop_unwritable_output()
    # Disable buffering, because a buffered read could also consume a following `STOP` message.
    with control.makefile("rb", buffering=0) as lines:
        line = lines.readline()
    if line.endswith(b"\n"):  # an incomplete line means that the application has exited
        start = decode(line, Start)
        _start_guard(start, control)
        _Program(control, start).run()


if __name__ == "__main__":
    main()
