"""A client process: `python -m tools.chaos.client OPTIONS`, with the options in JSON.

It reads and writes keys and adds items to the to-do list with ordinary blocking stubs, one call at
a time, and records each call. Every written value is unique. The process prints a line when it is
connected. When its standard input is closed, it finishes the current call and exits.
"""

import itertools
import random as random_module
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, Protocol

import msgspec

import liferaft
from liferaft.errors import LiferaftError, Refused, RemoteError, Unreachable
from liferaft.node.child import watch_stdin_in_thread
from liferaft.recipes.todo import Todo
from liferaft.rpc.client.command_calls import Loan
from liferaft.rpc.client.thread_calls import ThreadCall, ThreadLine
from liferaft.rpc.runtime.stub import wait_log
from liferaft.rpc.transport.base import Network
from liferaft.rpc.transport.leaky import Leak, LeakyNetwork
from liferaft.rpc.transport.system import SystemNetwork
from liferaft.rpc.wire.frames import Reply
from tools.chaos import short_sessions
from tools.chaos.history import CallEvent, Recorder, Value
from tools.chaos.secure_cluster import tls_of

CALL_TIMEOUT: Final = 5.0
"""Timeout in seconds for each call.

It is longer than several elections, but shorter than a long fault.
"""

PAUSE_MAX: Final = 0.02
"""Maximum seconds between two calls, so that a call is usually in progress when a fault begins."""

KEYS: Final = 4
"""The number of keys in use at a time. It is small, so that clients access the same keys."""

KEYS_LAST: Final = 5.0
"""Seconds until all clients change to new keys, because short histories are faster to check."""

READ_SHARE: Final = 0.4
ADD_SHARE: Final = 0.2

PROCESSES_PER_CLIENT: Final = 100_000
"""Process numbers per client.

A client takes a new number after each call with an unknown outcome.
"""


class ClientOptions(msgspec.Struct, frozen=True):
    """The client's number and seed, the cluster's address, and the client's connection faults."""

    number: int
    address: str
    history: str
    seed: int
    leak: Leak | None


class KeyValueStore(Protocol):
    """The methods of `liferaft.recipes.kv.KeyValue` that clients use."""

    def put(self, key: bytes, value: bytes) -> int:
        """Set the value of a key, and return the revision."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None if it has no value."""


class ChaosClient:
    """Makes random calls and records them. `clock` returns seconds."""

    def __init__(
        self,
        number: int,
        store: KeyValueStore,
        todo: Todo,
        *,
        random: random_module.Random,
        record: Callable[[CallEvent], None],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._number = number
        self._store = store
        self._todo = todo
        self._random = random
        self._record = record
        self._clock = clock
        self._processes: Iterator[int] = itertools.count(number * PROCESSES_PER_CLIENT)
        self._process = next(self._processes)
        self._written = 0

    def act(self) -> None:
        """Make one call, and record its result."""
        draw = self._random.random()
        if draw < READ_SHARE:
            key = self._key()
            self._call("get", key, None, lambda: _text(self._store.get(key.encode())))
        elif draw < READ_SHARE + ADD_SHARE:
            text = self._unique()
            self._call("add", None, text, lambda: self._todo.add(text).id)
        else:
            key, value = self._key(), self._unique()
            self._call("put", key, value, lambda: self._put(key, value))

    def _put(self, key: str, value: str) -> str:
        self._store.put(key.encode(), value.encode())
        return value

    def _key(self) -> str:
        generation = int(self._clock() / KEYS_LAST)
        return f"{generation}-{self._random.randrange(KEYS)}"

    def _unique(self) -> str:
        self._written += 1
        return f"{self._number}-{self._written}"

    def _call(self, f: str, key: str | None, value: Value, do: Callable[[], Value]) -> None:
        process = self._process
        self._record(CallEvent(process, "invoke", f, self._clock(), key, value))
        try:
            result = do()
        except (Refused, Unreachable):  # these errors guarantee that the call was not executed
            self._record(CallEvent(process, "fail", f, self._clock(), key, value))
        except LiferaftError as error:
            self._record(CallEvent(process, "info", f, self._clock(), key, value))
            self._process = next(self._processes)
            if isinstance(error, RemoteError):
                raise  # no injected fault causes this error, so it must appear in the client's log
        else:
            self._record(CallEvent(process, "ok", f, self._clock(), key, result))


def _text(value: bytes | None) -> str | None:
    return None if value is None else value.decode()


def main() -> None:
    """Run the client until standard input is closed."""
    options = msgspec.json.decode(sys.argv[1], type=ClientOptions)
    told_to_stop = threading.Event()
    watch_stdin_in_thread(told_to_stop)
    setattr(*short_sessions.CLIENT_LIMIT)
    network: Network = SystemNetwork(tls=tls_of(Path(options.history).parent))
    if options.leak is not None:
        network = LeakyNetwork(network, seed=options.seed, outgoing=options.leak)
    random = random_module.Random(options.seed)
    stubs = _connect_with_retries(options.address, network, told_to_stop)
    if stubs is None:
        return
    store, todo = stubs
    print("connected", flush=True)
    recorder = Recorder(Path(options.history))
    try:
        record = _marking_lines(recorder.record)
        client = ChaosClient(options.number, store, todo, random=random, record=record)
        while not told_to_stop.wait(random.uniform(0, PAUSE_MAX)):
            client.act()
    finally:
        recorder.close()
        for stub in stubs:
            liferaft.close(stub)


def _marking_lines(record: Callable[[CallEvent], None]) -> Callable[[CallEvent], None]:
    """Return a function like `record`, which sets `is_from_line`."""
    exchange = Loan.exchange
    reply = None

    def watched(loan: Loan, line: ThreadLine, call: ThreadCall) -> Reply | None:
        nonlocal reply
        reply = exchange(loan, line, call)
        return reply

    def marked(event: CallEvent) -> None:
        nonlocal reply
        record(msgspec.structs.replace(event, is_from_line=reply is not None))
        reply = None

    Loan.exchange = watched  # type: ignore[method-assign, assignment] # A stub does not tell.
    return marked


def _connect_with_retries(
    address: str, network: Network, stop: threading.Event
) -> tuple[KeyValueStore, Todo] | None:
    """Connect, and retry until it succeeds. Returns None if `stop` is set first."""
    while not stop.is_set():
        try:
            store = liferaft.connect(
                KeyValueStore, address, name="KeyValue", timeout=CALL_TIMEOUT, network=network
            )
        except (Unreachable, Refused):
            continue
        try:
            todo = liferaft.connect(
                Todo, address, name="Todo", timeout=CALL_TIMEOUT, network=network
            )
        except (Unreachable, Refused):
            liferaft.close(store)
            continue
        return store, todo
    return None


if __name__ == "__main__":
    wait_log.disabled = True  # The faults are deliberate.
    main()
