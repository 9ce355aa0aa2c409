"""`HistoryRecorder`: records the calls of running clients in a file of JSON lines.

Each line is passed to the operating system before the method returns. If the program is killed, the
outcome of some operations is unknown, but no line is lost.
"""

import os
import threading
import time
from collections.abc import Hashable
from pathlib import Path
from typing import Final, Self

import msgspec

from tools.check.history import HistoryError
from tools.check.reading import EventType


class _Line(msgspec.Struct, omit_defaults=True):
    process: int | str
    type: EventType
    f: str
    time: float
    key: object = None
    value: object = None


class HistoryRecorder:
    """Appends the calls of clients and their results to a file. Threads can share a recorder.

    Each client has its own process number, for example from `new_process`, and makes one call at a
    time: `invoke` before the call, and `ok`, `fail` or `info` after it. After `info` the call may
    still take effect at any time, and the client may continue.

    Values must be serializable as JSON. Use a new file for each run.
    """

    def __init__(self, path: Path | str) -> None:
        self.path: Final = Path(path)
        self._lock: Final = threading.Lock()
        self._open: Final[dict[int | str, tuple[str, Hashable]]] = {}
        self._process_count = 0
        self._descriptor: int | None = os.open(
            self.path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o666
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def new_process(self) -> int:
        """Return a new process number, starting from 0."""
        with self._lock:
            self._process_count += 1
            return self._process_count - 1

    def invoke(
        self, process: int | str, function: str, value: object = None, *, key: Hashable = None
    ) -> None:
        """Record an invocation. Call this method before the client sends its request.

        Raises `HistoryError` if the previous call of the process has not ended, or if a value
        cannot be written as JSON.
        """
        with self._lock:
            if process in self._open:
                raise HistoryError(
                    f"process {process} invokes {function}, but its {self._open[process][0]} has "
                    "not ended: call ok, fail or info first"
                )
            self._write(process, "invoke", function, key, value)
            self._open[process] = (function, key)

    def ok(self, process: int | str, value: object = None) -> None:
        """Record that the call returned this result."""
        self._answer(process, "ok", value)

    def fail(self, process: int | str, value: object = None) -> None:
        """Record that the call was certainly not executed, and never will be.

        If the object itself refuses an operation, such as a cas, use `ok` with False instead.
        """
        self._answer(process, "fail", value)

    def info(self, process: int | str, value: object = None) -> None:
        """Record that the outcome is unknown: the call may have been executed, or may be later.

        Pass the reason, such as "timeout", in `value` if you want to record it.
        """
        self._answer(process, "info", value)

    def close(self) -> None:
        """Close the file. The outcome of running calls stays unknown."""
        with self._lock:
            if self._descriptor is not None:
                os.close(self._descriptor)
                self._descriptor = None

    def _answer(self, process: int | str, kind: EventType, value: object) -> None:
        with self._lock:
            if process not in self._open:
                raise HistoryError(
                    f"the call of process {process} ends with {kind}, but it has not started one: "
                    "call invoke first"
                )
            function, key = self._open[process]
            self._write(process, kind, function, key, value)
            del self._open[process]

    def _write(
        self, process: int | str, kind: EventType, function: str, key: Hashable, value: object
    ) -> None:
        if self._descriptor is None:
            raise HistoryError("the recorder is closed: create a new one", file=str(self.path))
        event = _Line(process, kind, function, time.monotonic(), key, value)
        try:
            data = memoryview(msgspec.json.encode(event) + b"\n")
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            raise HistoryError(f"the value cannot be written as JSON: {error}") from error
        while data:
            data = data[os.write(self._descriptor, data) :]
