"""Releases that change a sealed hierarchy, on real nodes and workers."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest

import liferaft
from liferaft.node.local_cluster import free_addresses
from tests.cli.harness import DEADLINE, run
from tests.docs.pages import wait_until
from tests.support.modules import module_of  # noqa: F401 - a fixture
from tests.support.running import output_of, running

pytestmark = [pytest.mark.slow, pytest.mark.processes]

UNSEALED = """
from dataclasses import dataclass
import liferaft

@dataclass
class Event:
    number: int

class Ledger:
    def __init__(self) -> None:
        self.events: list[Event] = []

    def add(self, event: Event) -> None:
        self.events.append(event)

    @liferaft.query
    def at(self, index: int) -> Event:
        return self.events[index]
"""
SEALED = UNSEALED.replace("@dataclass", "@liferaft.sealed\n@dataclass")
PAID = "\n@dataclass\nclass Paid(Event):\n    cents: int\n\n"
WITH_PAID = SEALED + PAID
RENAMED = WITH_PAID.replace("Paid", "Settled")

ADVICE = "the old values need a copy of it with another name and no decorator"
OLD_EVENT = "@dataclass\nclass OldEvent:\n    number: int\n\n"
MIGRATED_NODE = WITH_PAID.replace("self.events", "self.history").replace(
    "class Ledger:\n    def __init__(self) -> None:\n",
    OLD_EVENT
    + """
def move(ledger: "Ledger") -> None:
    ledger.history = [Event(each.number) for each in ledger.events]
    ledger.events = []

class Ledger:
    liferaft_version = 2
    liferaft_migrations = {2: move}

    def __init__(self) -> None:
        self.events: list[OldEvent] = []
""",
)
MIGRATED_ACTOR = SEALED.replace(
    "class Ledger:\n",
    PAID
    + OLD_EVENT
    + """
def events_to_v2(events: list[OldEvent]) -> list[Event | Paid]:
    return [Event(each.number) for each in events]

class Ledger:
    liferaft_version = 2
    liferaft_migrations = {2: {"events": events_to_v2}}

""",
)


class Site:
    """Runs each release of `shop.py` from a folder of its own."""

    def __init__(self, directory, stack, size):
        self._directory = directory
        self._stack = stack
        self._peers = dict(zip(("n1", "n2", "n3"), free_addresses(size), strict=False))
        self._nodes = {}
        self._count = 0
        self.address = ",".join(self._peers.values())

    def spawn(self, source, *arguments):
        self._count += 1
        folder = self._directory / f"release-{self._count}"
        folder.mkdir()
        (folder / "shop.py").write_text(source)
        command = [sys.executable, "-m", "liferaft", *arguments]
        env = os.environ | {"LIFERAFT_ADDRESS": self.address}
        process = running(*command, cwd=folder, env=env, stderr=subprocess.STDOUT)
        return self._stack.enter_context(process)

    def node(self, name, source, hosted="--object=shop:Ledger"):
        """Replace a node's process. Return its output if it refuses to start, or None."""
        if name in self._nodes:
            stop(self._nodes[name])
        peers = ",".join(map("=".join, self._peers.items()))
        options = [f"--id={name}", f"--peers={peers}", f"--data={self._directory / name}", hosted]
        self._nodes[name] = self.spawn(source, "node", *options)
        return refusal_of(self._nodes[name], "listens on")

    @contextmanager
    def worker(self, source):
        process = self.spawn(source, "worker", "shop:Ledger")
        assert refusal_of(process, "runs Ledger") is None
        yield
        stop(process)

    def refusal_of_worker(self, source):
        return refusal_of(self.spawn(source, "worker", "shop:Ledger"), "runs Ledger")

    def wait_healthy(self):
        assert wait_until(lambda: run("status", self.address).returncode == 0)


def stop(process):
    process.send_signal(signal.SIGTERM)
    process.communicate(timeout=DEADLINE)


def refusal_of(process, ready):
    lines = []
    for line in output_of(process):
        if ready in line:
            return None
        lines.append(line)
    return " ".join("".join(lines).split())


@pytest.fixture
def site_of(tmp_path):
    with ExitStack() as stack:
        yield lambda size: Site(tmp_path, stack, size)


def check_old_client(old, stub):
    """Check a client without `Paid`, after one has been added behind the first event."""
    stub.add(old.Event(3))
    assert stub.at(0) == old.Event(1)
    with pytest.raises(
        liferaft.ProtocolError, match=r"was executed.*does not fit this client's.*'Paid'"
    ):
        stub.at(1)


def test_nodes_gain_a_subclass_and_refuse_to_lose_it(site_of, module_of):  # noqa: F811
    site, old, new = site_of(3), module_of(SEALED), module_of(WITH_PAID)
    for name in ("n1", "n2", "n3"):
        assert site.node(name, SEALED) is None
    connect = lambda shop: liferaft.connect(shop.Ledger, site.address, timeout=DEADLINE)  # noqa: E731
    with connect(old) as old_client, connect(new) as new_client:
        old_client.add(old.Event(1))
        with pytest.raises(liferaft.InterfaceMismatch, match=r"class 'Paid'.*Nothing was executed"):
            new_client.add(new.Paid(2, 5))
        for name in ("n1", "n2", "n3"):
            assert site.node(name, WITH_PAID) is None
            assert old_client.at(0) == old.Event(1)
        new_client.add(new.Paid(2, 5))
        check_old_client(old, old_client)
        site.wait_healthy()

        for source in (SEALED, RENAMED):
            assert "removed or renamed a subclass of Event, restore it" in site.node("n1", source)
        assert site.node("n1", WITH_PAID) is None
        site.wait_healthy()
        assert new_client.at(1) == new.Paid(2, 5)


def test_workers_gain_a_subclass_and_refuse_to_lose_it(site_of, module_of):  # noqa: F811
    site, old, new = site_of(1), module_of(SEALED), module_of(WITH_PAID)
    assert site.node("n1", "", "--recipes") is None
    client = liferaft.Client(site.address, timeout=DEADLINE)
    with ExitStack() as old_worker:
        old_client, new_client = (
            liferaft.Actors(e.Ledger, cluster=client)["a"] for e in (old, new)
        )
        old_worker.enter_context(site.worker(SEALED))
        old_client.add(old.Event(1))
        with site.worker(WITH_PAID):
            assert old_client.at(0) == old.Event(1)
            old_worker.close()
            new_client.add(new.Paid(2, 5))
            check_old_client(old, old_client)

            assert "may be Paid with the name of its class" in site.refusal_of_worker(RENAMED)
            assert new_client.at(1) == new.Paid(2, 5)


def test_a_node_advises_how_to_seal_a_stored_base(site_of, module_of):  # noqa: F811
    site, old, new = site_of(1), module_of(UNSEALED), module_of(MIGRATED_NODE)
    assert site.node("n1", UNSEALED) is None
    with liferaft.connect(old.Ledger, site.address, timeout=DEADLINE) as ledger:
        ledger.add(old.Event(1))

    refusal = site.node("n1", WITH_PAID)
    assert ADVICE in refusal
    assert site.node("n1", MIGRATED_NODE) is None
    with liferaft.connect(new.Ledger, site.address, timeout=DEADLINE) as ledger:
        ledger.add(new.Paid(2, 5))
        assert [ledger.at(0), ledger.at(1)] == [new.Event(1), new.Paid(2, 5)]


def test_a_worker_advises_how_to_seal_a_stored_base(site_of, module_of):  # noqa: F811
    site, old, new = site_of(1), module_of(UNSEALED), module_of(MIGRATED_ACTOR)
    assert site.node("n1", "", "--recipes") is None
    client = liferaft.Client(site.address, timeout=DEADLINE)
    with site.worker(UNSEALED):
        liferaft.Actors(old.Ledger, cluster=client)["a"].add(old.Event(1))

    refusal = site.refusal_of_worker(WITH_PAID)
    assert "`def events_to_v2(events: OLD) -> list[Event | Paid]`" in refusal
    assert ADVICE in site.refusal_of_worker(SEALED)
    with site.worker(MIGRATED_ACTOR):
        ledger = liferaft.Actors(new.Ledger, cluster=client)["a"]
        ledger.add(new.Paid(2, 5))
        assert [ledger.at(0), ledger.at(1)] == [new.Event(1), new.Paid(2, 5)]
