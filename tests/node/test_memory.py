"""The traffic of a secure node leaves nothing for the garbage collector."""

import contextlib
import socket
import ssl
import subprocess
import sys
from pathlib import Path

import pytest

import liferaft
from tests.cli.harness import DEADLINE
from tests.cli.provisioned import Provisioned
from tests.support.garbage import Probe

pytestmark = [pytest.mark.slow, pytest.mark.processes]

KILLED_CLIENT = """
import os, sys, liferaft
from tests.support.garbage import Probe
probe = liferaft.Client(config=sys.argv[1], timeout=60).connect(Probe)
probe.write(bytes(20_000))
watch = iter(liferaft.watch(probe.echo, bytes(20_000)))
next(watch)
os._exit(0)
"""


def visit(cluster: Provisioned, node: str) -> None:
    """Connect to a node in several ways, and disconnect."""
    probe = cluster.client().stub_creator(Probe).connect(f"{cluster.host(node)}:7400")
    probe.write(bytes(20_000))  # A follower redirects the client.
    liferaft.close(probe)
    for path in ("/metrics", "/readyz", "/unknown"):
        assert cluster.get(node, path)[0]
    for port in (7400, 7500):
        with socket.create_connection((cluster.host(node), port)) as unauthenticated:
            unauthenticated.sendall(b"neither TLS nor HTTP")
    with (
        socket.create_connection((cluster.host(node), 7400)) as plain,
        pytest.raises(ssl.SSLCertVerificationError),
    ):
        ssl.create_default_context().wrap_socket(plain, server_hostname="localhost")


def test_ended_connections_of_a_node_are_freed_without_the_collector(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        cluster = Provisioned(tmp_path, stack, options=("--object=tests.support.garbage:Probe",))
        cluster.start_all("--compare-interval=0.5")
        probe = cluster.client().connect(Probe)
        stack.callback(liferaft.close, probe)
        probe.switch_collector_off()
        # Keep the leader. What an election interrupts is rare, and may wait for the collector.
        leader = cluster.wait_for(lambda status: status.leader is not None).leader
        killed = "n2" if leader == "n3" else "n3"
        running = [node for node in ("n1", "n2", "n3") if node != killed]

        command = [sys.executable, "-c", KILLED_CLIENT, cluster.config("client")]
        subprocess.run(command, check=True, timeout=DEADLINE)
        cluster.kill(killed)  # The others try to reach it, and their questions fail.
        status = cluster.wait_for(lambda status: status.leader in running)
        before = max(each.applied_index for each in status.nodes.values())
        for node in running:
            visit(cluster, node)

        def has_compared(status: liferaft.ClusterStatus) -> bool:
            probe.write(b"")  # A busy node skips a comparison, and only a command causes the next.
            return any(each.compared_index > before for each in status.nodes.values())

        cluster.wait_for(has_compared)

        for node in running:
            creator = cluster.client().stub_creator(Probe, reads="stale")
            reader = creator.connect(f"{cluster.host(node)}:7400")
            stack.callback(liferaft.close, reader)
            assert [] == reader.garbage()
