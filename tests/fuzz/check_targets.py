"""Fuzz targets for histories, in each of the formats that the checker reads."""

import atexit
import tempfile
from collections.abc import Iterable
from pathlib import Path

from tests.fuzz.target import Target
from tools.check.history import HistoryError
from tools.check.linearizability import check
from tools.check.models import MODELS
from tools.check.reading import read_history

_directory = tempfile.TemporaryDirectory()
atexit.register(_directory.cleanup)
_FILE = Path(_directory.name) / "history"


def run_history(data: bytes) -> None:
    """The input is a history file. Each model that accepts its operations checks it."""
    _FILE.write_bytes(data)
    try:
        operations = read_history(_FILE)
    except HistoryError:
        return
    for name in MODELS:
        try:
            check(MODELS[name](), operations[:20], timeout=0.05, memory_bytes=10_000_000)
        except HistoryError:
            continue


def histories() -> Iterable[bytes]:
    """Return a small history in each format, and one with an invalid argument."""
    yield (
        b'{"process": 1, "type": "invoke", "f": "put", "key": "k", "value": "v", "time": 1}\n'
        b'{"process": 2, "type": "invoke", "f": "get", "key": "k", "value": null, "time": 2}\n'
        b'{"process": 1, "type": "ok", "f": "put", "key": "k", "value": "v", "time": 3}\n'
        b'{"process": 2, "type": "ok", "f": "get", "key": "k", "value": "v", "time": 4}\n'
    )
    yield (
        b"INFO  jepsen.util - 0\t:invoke\t:write\t3\n"
        b"INFO  jepsen.util - 1\t:invoke\t:cas\t[3 4]\n"
        b"INFO  jepsen.util - 0\t:ok\t:write\t3\n"
        b"INFO  jepsen.util - 1\t:info\t:cas\t:timed-out\n"
    )
    yield (
        b'{:process 0, :type :invoke, :f :append, :key "0", :value "x"}\n'
        b'{:process 0, :type :ok, :f :append, :key "0", :value "x"}\n'
        b'{:process 1, :type :invoke, :f :get, :key "0", :value nil}\n'
        b'{:process 1, :type :ok, :f :get, :key "0", :value "x"}\n'
    )
    yield b'{"process": 1, "type": "invoke", "f": "cas", "value": 3}\n'


TARGETS = (Target("histories", run_history, histories),)
