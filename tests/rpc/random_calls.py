"""Random calls on real sockets: `python -m tests.rpc.random_calls --calls 200000 --seed 1`.

Threads and tasks call served objects in *episodes*, each with new servers and stubs, and every
second one with TLS. Meanwhile a proxy delays and cuts connections, lines break around a write, and
the server is stopped or drained, and restarted. Some servers are overloaded. The run checks that:

- no call is executed twice, and no call whose error promises that it was not executed has run;
- each reply and exception belongs to its call;
- a serial object runs one call at a time, its `def` methods on one thread, and the calls of each
  thread or task in their order;
- the library logs no error of its own, and leaves no thread or descriptor behind;
- calls have used lines, and were handed over to the main connection in each way.

The seed fixes the calls and the faults, but not their timing. So a fault may need several runs to
appear again. The exit status is 1 if a check has failed.
"""

import argparse
import asyncio
import contextlib
import itertools
import logging
import os
import re
import sys
import tempfile
import threading
import time
import traceback
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from pathlib import Path
from random import Random
from typing import NamedTuple
from unittest import mock

import liferaft
from liferaft.node.certificates import issue_certificate, make_authority
from liferaft.rpc.client import lines
from liferaft.rpc.client.line_calls import PATIENCE, Line, LineCopy
from liferaft.rpc.protocol.last_call import Action, LastCall
from liferaft.rpc.transport.line_socket import LineSocket
from liferaft.system.event_loops import new_event_loop

HOST = "127.0.0.1"
EPISODE_CALLS = 4_000
THREADS = 6
TASKS = 3
LATE = 1.5 * PATIENCE
"""A delay after which a client hands over its call."""
WAIT_MAX = 60

CLAIMS = {
    Action.EXECUTE: "claims that the main connection executed",
    Action.JOIN: "claims that joined a running call",
    Action.REPLY: "claims that got the stored reply",
    Action.NONE: "claims whose reply was dropped",
}
REQUIRED = (
    "answers on lines of threads",
    "answers on lines of tasks",
    "hand-overs of threads",
    "hand-overs of tasks",
    *CLAIMS.values(),
)
"""A run proves little if one of these counts is zero."""

UNKNOWN = liferaft.OutcomeUnknown | asyncio.CancelledError | KeyboardInterrupt | None
"""After these outcomes, a call may or may not have run."""

EXPECTED_ERRORS = re.compile(
    r"does not declare.*ValueError: <\d+ \d+>|one_way raised.*the server was stopped", re.DOTALL
)
"""A server logs the undeclared exceptions, and the one-way calls that its stop has cut short."""


class Call(NamedTuple):
    """The arguments of a call. `caller` and `number` identify it."""

    caller: int
    number: int
    seconds: float
    size_bytes: int
    error: str

    @property
    def text(self):
        return f"<{self.caller} {self.number}>"

    @property
    def reply(self):
        return self.text * (1 + self.size_bytes // len(self.text))


class Declared(Exception):
    pass


class Ledger:
    """What the clients and the objects have seen, and the faults that follow from it."""

    def __init__(self):
        self.faults = []
        self.counts = Counter()
        self._lock = threading.Lock()
        self._executed = set()
        self._outcomes = {}
        self._last_numbers = defaultdict(int)

    def count(self, name):
        with self._lock:
            self.counts[name] += 1

    def note_execution(self, call, *, is_ordered):
        with self._lock:
            if call in self._executed:
                self.faults.append(f"executed twice: {call}")
            self._executed.add(call)
            if is_ordered:
                if call.number < (last := self._last_numbers[call.caller]):
                    self.faults.append(f"out of order: {call} ran after number {last}")
                self._last_numbers[call.caller] = call.number

    def note_outcome(self, call, outcome):
        """Check a result or an exception. None is the result of a one-way call."""
        has_run = None
        if isinstance(outcome, str):
            has_run = True
            is_right = not call.error and outcome == call.reply
        elif isinstance(outcome, Declared):
            has_run = True
            is_right = call.error == "declared" and outcome.args == (call.text,)
        elif isinstance(outcome, liferaft.RemoteError):
            has_run = True
            is_right = call.error == "undeclared" and outcome.remote_message == call.text
        elif isinstance(outcome, UNKNOWN):
            is_right = True
        else:
            has_run = False
            promises = liferaft.Unreachable | liferaft.Overloaded | liferaft.DeadlineExceeded
            promises |= liferaft.NoLeader
            is_right = isinstance(outcome, promises)
        if not is_right:
            self.faults.append(f"wrong outcome: {call} got {outcome!r:.300}")
        kind = "one-way" if outcome is None else type(outcome).__name__
        self.count("calls")
        self.count(f"outcome {'reply' if kind == 'str' else kind}")
        self._outcomes[call] = has_run, f"{outcome!r:.300}"

    def settle(self):
        """Compare the outcomes with the executions, once no call can run any more."""
        for call, (has_run, outcome) in self._outcomes.items():
            if has_run is not None and has_run != (call in self._executed):
                problem = "answered but not executed" if has_run else "executed despite its error"
                self.faults.append(f"{problem}: {call} got {outcome}")
        self._outcomes.clear()
        self._executed.clear()
        self._last_numbers.clear()


class Serial:
    """Does what each call asks for, and reports it to the ledger."""

    _is_serial = True

    def __init__(self, ledger):
        self._ledger = ledger
        self._running = []
        self._thread = None

    @liferaft.raises(Declared)
    def plain(self, call: Call) -> str:
        with self._executing(call):
            thread = threading.current_thread()
            if self._is_serial and self._thread not in {None, thread}:
                self._ledger.faults.append(f"on a second thread: {call}")
            self._thread = thread
            if call.seconds:
                time.sleep(call.seconds)
            return _result_of(call)

    @liferaft.raises(Declared)
    async def awaited(self, call: Call) -> str:
        with self._executing(call):
            if call.seconds:
                await asyncio.sleep(call.seconds)
            return _result_of(call)

    @liferaft.oneway
    def one_way(self, call: Call) -> None:
        self.plain(call)

    @contextlib.contextmanager
    def _executing(self, call):
        self._running.append(call)
        if self._is_serial and len(running := list(self._running)) > 1:
            self._ledger.faults.append(f"overlap: {running}")
        self._ledger.note_execution(call, is_ordered=self._is_serial)
        try:
            yield
        finally:
            self._running.remove(call)


@liferaft.concurrent
class Concurrent(Serial):
    _is_serial = False


def _result_of(call):
    if call.error:
        raise (Declared if call.error == "declared" else ValueError)(call.text)
    return call.reply


OBJECTS = {"serial": Serial, "concurrent": Concurrent, "narrow": Concurrent}
"""The objects by their names. The last one has only one thread."""


class Step(NamedTuple):
    """A call with its method, and the seconds until its deadline and until its cancellation."""

    call: Call
    method: str
    timeout: float
    cancel_after: float | None


def _steps(random, caller, count, restarting):
    def rarely(chance, *values, usual):
        return random.choice(values) if random.random() < chance else usual

    for number in range(1, count + 1):
        method = random.choices(("plain", "awaited", "one_way"), (80, 17, 3))[0]
        seconds = rarely(0.01, 0.0005, 0.001, 0.003, usual=0)
        timeout = rarely(0.02, 0.0002, 0.002, 0.02, 2.1 * PATIENCE, usual=5)
        if random.random() < 0.002:
            seconds = random.choice((0.9 * PATIENCE, PATIENCE, LATE, 2.5 * PATIENCE))
            timeout = random.choice((2.1 * PATIENCE, 5))
        if restarting.is_set():  # Otherwise most calls would just wait for the next server.
            timeout = min(timeout, 2.1 * PATIENCE if number % 2 else 0.01)
        size_bytes = rarely(0.01, 20_000, 50_000, 300_000, 1_000_000, usual=0)
        error = "" if method == "one_way" else rarely(0.04, "declared", "undeclared", usual="")
        cancel_after = rarely(0.03, 0, 0.0005, 0.003, usual=None)
        yield Step(Call(caller, number, seconds, size_bytes, error), method, timeout, cancel_after)


def _call_from_thread(stub, steps, ledger):
    for step in steps:
        try:
            with liferaft.deadline(step.timeout):
                outcome = getattr(stub, step.method)(step.call)
        except Exception as error:  # noqa: BLE001 - the ledger judges it
            outcome = error
        ledger.note_outcome(step.call, outcome)


async def _call_from_task(stub, steps, ledger):
    async def call(step):
        with liferaft.deadline(step.timeout):
            return await liferaft.acall(getattr(stub, step.method), step.call)

    for step in steps:
        task = asyncio.create_task(call(step))
        if step.cancel_after is not None:
            asyncio.get_running_loop().call_later(step.cancel_after, task.cancel)
        (outcome,) = await asyncio.gather(task, return_exceptions=True)
        ledger.note_outcome(step.call, outcome)


@contextlib.contextmanager
def _loop_in_thread(factory):
    """Yield a function that runs a coroutine on a new event loop, and returns its future."""
    loop = factory()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    try:
        yield partial(asyncio.run_coroutine_threadsafe, loop=loop)
    finally:
        asyncio.run_coroutine_threadsafe(loop.shutdown_default_executor(), loop).result(WAIT_MAX)
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


class Proxy:
    """Passes connections on to the server, and delays or cuts them on request."""

    def __init__(self, server_port):
        self._server_port = server_port
        self._connections = {}
        self._held = set()
        self._tasks = set()

    async def start(self):
        self._listener = await asyncio.start_server(self._serve, HOST, 0)
        return f"{HOST}:{self._listener.sockets[0].getsockname()[1]}"

    async def stop(self):
        self._listener.close()
        await asyncio.sleep(0.01)  # A connection may have been accepted, but have no task yet.
        while self._tasks:
            for writer in itertools.chain(*self._connections.values()):
                writer.transport.abort()
            await asyncio.wait(self._tasks, timeout=0.01)

    async def disturb(self, random, line_ports, ledger):
        """Delay one direction of a connection, or cut the connection, or do both."""
        if not self._connections:
            return
        port, writers = random.choice(list(self._connections.items()))
        kind = "lines" if port in line_ports else "main connections"
        fault = random.choice(("delayed", "delayed", "cut", "delayed and cut"))
        ledger.count(f"{kind} {fault}")
        held = random.choice(writers)
        if fault != "cut":
            self._held.add(held)
            await asyncio.sleep(random.uniform(0.1, 2) * LATE)
        if fault != "delayed":
            for writer in writers:
                writer.transport.abort()
        self._held.discard(held)

    async def _serve(self, client_reader, client):
        port = (client.get_extra_info("peername") or (HOST, 0))[1]
        self._tasks.add(asyncio.current_task())
        try:
            with contextlib.suppress(OSError):
                server_reader, server = await asyncio.open_connection(HOST, self._server_port)
                self._connections[port] = client, server
                await asyncio.gather(
                    self._copy(client_reader, server), self._copy(server_reader, client)
                )
        finally:
            client.close()
            self._connections.pop(port, None)
            self._tasks.discard(asyncio.current_task())

    async def _copy(self, reader, writer):
        with contextlib.suppress(OSError), contextlib.closing(writer):
            while data := await reader.read(2**20):
                while writer in self._held:  # noqa: ASYNC110 - a delay need not be exact
                    await asyncio.sleep(0.002)
                if writer.is_closing():
                    return
                writer.write(data)


class Host:
    """Runs one server after another on the same port, each with new objects."""

    def __init__(self, ledger, tls, limits):
        self.port = 0
        self._limits = limits
        self._ledger = ledger
        self._tls = tls

    async def start(self):
        address = f"{HOST}:{self.port}"
        options = {"name": "serial", "tls": self._tls, "limits": self._limits}
        server = liferaft.CalleeStub(Serial(self._ledger), address, **options)
        server.host(Concurrent(self._ledger), name="concurrent")
        server.host(Concurrent(self._ledger), name="narrow", threads=1)
        await server.astart()
        self._server = server
        self.port = int(server.address.rpartition(":")[2])

    async def stop(self, drain=0):
        await self._server.astop(drain=drain)


def _episode(random, count, tls, ledger, line_ports):
    with contextlib.ExitStack() as stack:

        def run_until_exit(on_loop, service):
            result = on_loop(service.start()).result(WAIT_MAX)
            stack.callback(lambda: on_loop(service.stop()).result(WAIT_MAX))
            return result

        on_server, on_client, on_proxy = (
            stack.enter_context(_loop_in_thread(random.choice(factories)))
            for factories in [(new_event_loop, asyncio.new_event_loop)] * 3
        )
        # A low limit makes the server refuse calls, which must then never run.
        limits = liferaft.Limits(in_flight_max=3) if random.random() < 0.3 else None
        host = Host(ledger, tls, limits)
        run_until_exit(on_server, host)
        proxy = Proxy(host.port)
        proxied = run_until_exit(on_proxy, proxy)

        def place(names):
            name = random.choice(names)
            address = random.choice((proxied, proxied, f"{HOST}:{host.port}"))
            return OBJECTS[name], address, {"name": name, "tls": tls}

        def blocking_stub(names):
            interface, address, options = place(names)
            return stack.enter_context(liferaft.connect(interface, address, **options))

        def async_stub(names):
            interface, address, options = place(names)
            stub = on_client(liferaft.aconnect(interface, address, **options)).result(WAIT_MAX)
            stack.callback(lambda: on_client(liferaft.aclose(stub)).result(WAIT_MAX))
            return stub

        thread_stubs = [blocking_stub(["serial"]), blocking_stub([*OBJECTS])]
        thread_stubs.append(blocking_stub(["concurrent", "narrow"]))
        task_stubs = [async_stub(["serial"]), async_stub([*OBJECTS]), async_stub([*OBJECTS])]
        pool = stack.enter_context(ThreadPoolExecutor(THREADS))
        restarting = threading.Event()
        callers = []
        for caller in range(THREADS + TASKS):
            share = len(range(caller, count, THREADS + TASKS))
            steps = _steps(Random(random.random()), caller, share, restarting)
            if caller < THREADS:
                stub = random.choice(thread_stubs)
                callers.append(pool.submit(_call_from_thread, stub, steps, ledger))
            else:
                callers.append(on_client(_call_from_task(random.choice(task_stubs), steps, ledger)))

        # The number of faults depends on the timing, so they must not use the generator of calls.
        chance = Random(random.random())
        restart_at = ledger.counts["calls"] + chance.randrange(count)
        disturbances = []
        while wait(callers, timeout=chance.uniform(0, 0.08)).not_done:
            if ledger.counts["calls"] < restart_at:
                disturbances.append(on_proxy(proxy.disturb(chance, line_ports, ledger)))
                continue
            drain = chance.choice((0, 0, 0.02, 0.5))
            ledger.count("servers drained" if drain else "servers stopped")
            restarting.set()
            time.sleep(0.02)
            on_server(host.stop(drain)).result(WAIT_MAX)
            time.sleep(chance.choice((0, 0.02, 0.3)))
            on_server(host.start()).result(WAIT_MAX)
            restarting.clear()
            restart_at = ledger.counts["calls"] + chance.randrange(2 * count)
        for future in callers + disturbances:
            future.result(WAIT_MAX)
    ledger.settle()


def wrapped(cls, name, wrapper):
    """Return a patch that calls `wrapper` with the original method and its arguments."""
    original = getattr(cls, name)
    return mock.patch.object(cls, name, lambda *arguments: wrapper(original, *arguments))


@contextlib.contextmanager
def _watching_lines(random, ledger):
    """Count what happens on lines, and break some. Yield the local ports of all lines."""
    ports = set()

    def receive(original, line):
        answer = original(line)
        if answer is not None:
            users = "threads" if hasattr(line, "exchange") else "tasks"
            ledger.count(f"answers on lines of {users}")
        return answer

    def hand_over(original, copy, driver, request, waiter, chain):
        ledger.count(f"hand-overs of {'tasks' if asyncio.isfuture(waiter) else 'threads'}")
        return original(copy, driver, request, waiter, chain)

    def claim(original, last, number):
        if random.random() < 0.2:
            last.drop_reply()  # A server does this when it is short of memory.
        action, reply = original(last, number)
        ledger.count(CLAIMS[action])
        return action, reply

    def send(original, socket, frame):
        draw = random.random()
        if draw < 0.002:
            socket.shut_down()
        is_sent = original(socket, frame)
        if draw < 0.004:
            ledger.count("lines broken at a write")
            socket.shut_down()
        return is_sent

    def create(original, socket, *arguments):
        original(socket, *arguments)
        ports.add(socket._socket.getsockname()[1])

    with (
        wrapped(Line, "receive", receive),
        wrapped(LineCopy, "hand_over", hand_over),
        wrapped(LastCall, "claim", claim),
        wrapped(LineSocket, "send", send),
        wrapped(LineSocket, "__init__", create),
        # With the real pauses, the first fault would keep a stub off its lines for an episode.
        mock.patch.multiple(lines, PAUSE_AFTER_BREAK=0.005, PAUSE_AFTER_REFUSAL=0.02),
    ):
        yield ports


@contextlib.contextmanager
def watching_errors(ledger):
    """Make a fault of each unexpected error in the log, and of each crashed thread."""

    class Handler(logging.Handler):
        def emit(self, record):
            text = self.format(record)
            if not EXPECTED_ERRORS.search(text):
                ledger.faults.append(f"logged: {text}")

    def note_crash(crash):
        ledger.faults.append(f"crashed: {''.join(traceback.format_exception(crash.exc_value))}")

    with contextlib.ExitStack() as stack:
        for logger in map(logging.getLogger, ("liferaft", "asyncio")):
            handlers = [Handler(logging.ERROR)]
            stack.enter_context(mock.patch.multiple(logger, handlers=handlers, propagate=False))
        with mock.patch("threading.excepthook", note_crash):
            yield


def _resources():
    return set(threading.enumerate()), len(os.listdir("/dev/fd"))  # noqa: PTH208


def _check_leaks(threads_before, descriptors_before, ledger):
    for _ in range(500):  # Threads end a moment after they were told to.
        threads, descriptors = _resources()
        if threads <= threads_before and descriptors <= descriptors_before:
            return
        time.sleep(0.02)
    leaked = f"{descriptors - descriptors_before} descriptors, threads {threads - threads_before}"
    ledger.faults.append(f"leaked: {leaked}")


def run(calls, seed):
    """Make so many calls, or stop after the first episode with a fault. Return the ledger."""
    ledger = Ledger()
    with _loop_in_thread(new_event_loop):
        pass  # The first loop of uvloop opens descriptors that the process keeps.
    before = _resources()
    with (
        tempfile.TemporaryDirectory() as directory,
        watching_errors(ledger),
        _watching_lines(Random(seed), ledger) as line_ports,
    ):
        make_authority(Path(directory), name="random calls")
        issue_certificate(Path(directory), "both", hosts=[HOST], days=1)
        names = ("both.crt", "both.key", "authority.crt")
        tls = liferaft.Tls(*(f"{directory}/{name}" for name in names))
        for number, made in enumerate(range(0, calls, EPISODE_CALLS)):
            count = min(EPISODE_CALLS, calls - made)
            line_ports.clear()
            random = Random(f"{seed} {number}")
            _episode(random, count, tls if number % 2 else None, ledger, line_ports)
            if ledger.faults:
                break
    _check_leaks(*before, ledger)
    return ledger


def report(ledger, required, seed):
    """Print the counts and the faults of a run, and return its exit status."""
    faults = ledger.faults + [f"no {name}" for name in required if not ledger.counts[name]]
    counts = [f"{count:9,} {name}" for name, count in sorted(ledger.counts.items())]
    print(*counts, *faults[:20], f"seed {seed}: {len(faults)} faults", sep="\n")  # noqa: T201
    return 1 if faults else 0


def main(arguments):
    parser = argparse.ArgumentParser(prog="python -m tests.rpc.random_calls", description=__doc__)
    parser.add_argument("--calls", type=int, default=200_000)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args(arguments)
    return report(run(options.calls, options.seed), REQUIRED, options.seed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
