"""Random commands on lines: `python -m tests.replicated.random_commands --episodes 10 --seed 1`.

Threads call three real nodes in *episodes*, each with a new cluster, and every second one with TLS.
Some threads share a stub. Meanwhile lines break or stall around a write, threads get Ctrl-C, the
leader is killed, stopped and frozen, and sessions expire. The run checks that:

- no command is executed twice, each acknowledged one has run, and none whose error denies it;
- each reply and exception belongs to its command, and a thread's answered commands run in order;
- the library logs no error of its own;
- commands have used lines, and the event loop has adopted them in each way.

The seed fixes the commands and the faults, but not their timing. So a fault may need several runs
to appear again. The exit status is 1 if a check has failed.
"""

import argparse
import asyncio
import contextlib
import itertools
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from unittest import mock

import liferaft
from liferaft.node.local_cluster import LocalCluster
from liferaft.rpc.client import lines
from liferaft.rpc.client.command_calls import Loan
from liferaft.rpc.client.line_calls import PATIENCE
from liferaft.rpc.runtime.driver import CallDriver
from liferaft.rpc.transport.line_socket import LineSocket
from liferaft.rpc.wire import frames as wire
from tests.rpc.random_calls import LATE, Call, Declared, Ledger, report, watching_errors, wrapped
from tools.chaos import short_sessions
from tools.chaos.secure_cluster import SecureCluster, tls_of

OBJECTS = ("Journal=tests.replicated.random_commands:Journal", short_sessions.OBJECT)
REQUIRED = (
    "replies on lines",
    "adopted with a reply",
    "adopted with a failure",
    "adopted with an expired session",
    "adopted without an answer",
    "outcome KeyboardInterrupt",
)
"""A run proves little if one of these counts is zero."""


class Journal:
    def __init__(self) -> None:
        self.calls: list[Call] = []

    @liferaft.raises(Declared)
    def add(self, call: Call) -> str:
        self.calls.append(call)
        if call.error:
            raise Declared(call.text)
        return call.reply

    @liferaft.query
    def read(self) -> list[Call]:
        return self.calls


class Callers:
    """One thread with its own stub, and two pairs that share one. The last pair is often idle."""

    def __init__(self, stubs, random, ledger):
        alone, busy, idle = stubs
        self.answered = set()
        self.is_over = threading.Event()
        self.may_call = threading.Event()
        self.may_call.set()
        self._ledger = ledger
        habits = (alone, 0), (busy, 0), (busy, 0.05), (idle, 0.01), (idle, 0.01)
        self._pool = ThreadPoolExecutor(len(habits))
        self._running = [
            self._pool.submit(self._call, caller, stub, pause_max, Random(random.random()))
            for caller, (stub, pause_max) in enumerate(habits)
        ]

    def finish(self):
        self.is_over.set()
        self.may_call.set()
        with self._pool:
            for each in self._running:
                each.result()

    def _call(self, caller, stub, pause_max, random):
        for number in itertools.count(1):
            if self.is_over.wait(random.uniform(0, pause_max)):
                return
            self.may_call.wait()
            size_bytes = random.choices((0, 20_000, 300_000), (200, 2, 1))[0]
            error = "declared" if random.random() < 0.03 else ""
            call = Call(caller, number, 0, size_bytes, error)
            try:
                with liferaft.deadline(2.1 * PATIENCE if random.random() < 0.05 else 10):
                    outcome = stub.add(call)
            except (Exception, KeyboardInterrupt) as raised:  # noqa: BLE001 - the ledger judges it
                outcome = raised
            if isinstance(outcome, str | Declared):
                self.answered.add(call)
            self._ledger.note_outcome(call, outcome)


async def _disturb(cluster, callers, random, ledger):
    async def kill(leader):
        await cluster.kill(leader)
        await cluster.start(leader)

    async def stop(leader):
        await cluster.stop_node(leader)
        await cluster.start(leader)

    async def freeze(leader):
        cluster.pause(leader)
        await asyncio.sleep(random.choice((PATIENCE, LATE, 2)))
        cluster.resume(leader)

    async def expire(_leader):
        callers.may_call.clear()
        await asyncio.sleep(1.1 * short_sessions.IDLE_MAX)
        await liferaft.aclose(await liferaft.aconnect(Journal, **_target(cluster)))
        callers.may_call.set()

    for fault in random.sample([kill, stop, freeze, freeze, expire], 5):
        leader = await cluster.wait_leader()
        await asyncio.sleep(random.uniform(0.5, 1.5))
        await fault(leader.node_id)
        ledger.count(f"fault {fault.__name__}")
    await asyncio.sleep(0.5)


def _target(cluster):
    tls = tls_of(cluster.directory)
    return {"address": cluster.address, "name": "Journal", "tls": tls, "timeout": 60}


async def _episode(kind, directory, random, ledger):
    async with kind(3, objects=OBJECTS, directory=directory, has_faults=False) as cluster:
        with contextlib.ExitStack() as stack:
            stubs = [
                stack.enter_context(
                    await asyncio.to_thread(liferaft.connect, Journal, **_target(cluster))
                )
                for _ in range(3)
            ]
            callers = Callers(stubs, random, ledger)
            try:
                await _disturb(cluster, callers, random, ledger)
            finally:
                await asyncio.to_thread(callers.finish)
            for call in await liferaft.acall(stubs[0].read):
                ledger.note_execution(call, is_ordered=call in callers.answered)
    ledger.settle()


@contextlib.contextmanager
def _watching_lines(random, ledger):
    """Count what happens to commands on lines, and disturb some."""

    def exchange(original, *arguments):
        reply = original(*arguments)
        if reply is not None:
            ledger.count("replies on lines")
        return reply

    def continue_adopted(original, driver, call, answer):
        match answer:
            case None:
                ledger.count("adopted without an answer")
            case wire.Failure(kind=wire.EXPIRED):
                ledger.count("adopted with an expired session")
            case _:
                ledger.count(f"adopted with a {type(answer).__name__.lower()}")
        original(driver, call, answer)

    def misbehave(socket):
        draw = random.random()
        if draw < 0.003:
            socket.shut_down()
        elif draw < 0.006:
            raise KeyboardInterrupt
        elif draw < 0.009:
            time.sleep(2 * LATE)

    def send(original, socket, frame):
        misbehave(socket)
        is_sent = original(socket, frame)
        misbehave(socket)
        return is_sent

    with (
        wrapped(Loan, "exchange", exchange),
        wrapped(CallDriver, "continue_adopted", continue_adopted),
        wrapped(LineSocket, "send", send),
        mock.patch.object(*short_sessions.CLIENT_LIMIT),
        # With the real limits, a fault or a busy machine would keep a stub off its line.
        mock.patch.multiple(lines, PAUSE_AFTER_BREAK=0.005, PAUSE_AFTER_REFUSAL=0.02, PATIENCE=10),
    ):
        yield


def run(episodes, seed):
    """Run so many episodes, or stop after the first with a fault. Return the ledger."""
    ledger = Ledger()
    with watching_errors(ledger), _watching_lines(Random(seed), ledger):
        for number in range(episodes):
            kind = SecureCluster if (seed + number) % 2 else LocalCluster
            with tempfile.TemporaryDirectory() as directory:
                asyncio.run(_episode(kind, Path(directory), Random(f"{seed} {number}"), ledger))
            if ledger.faults:
                break
    return ledger


def main(arguments):
    name = "python -m tests.replicated.random_commands"
    parser = argparse.ArgumentParser(prog=name, description=__doc__)
    parser.add_argument("--episodes", type=int, default=10)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args(arguments)
    return report(run(options.episodes, options.seed), REQUIRED, options.seed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
