"""The present code opens what the real code of each release has stored, with the same results."""

import asyncio
import json
import shutil
from pathlib import Path
from typing import NamedTuple

import pytest

from liferaft.node.local_cluster import free_addresses
from tests.releases import stored_replies
from tests.releases.installations import COMMITS, EARLIER, PRESENT, Installation, kill, stop

pytestmark = [pytest.mark.slow, pytest.mark.processes]

NO_SNAPSHOTS = ("--snapshot-entries=100000000", "--snapshot-log-bytes=100000000000")


class Cluster(NamedTuple):
    """One node with the recipes and the classes of `programs/warehouse.py`."""

    old: Installation
    data: Path
    address: str

    def node(self, installation, *options):
        return installation.node(
            *("--id=n1", f"--peers=n1={self.address}", f"--data={self.data}", "--recipes"),
            *("--object=warehouse:Warehouse", "--object=warehouse:Alarms", *options),
        )

    async def write(self, part):
        """Let the release write, and kill it. Return its state, and the sessions with replies."""
        with self.node(self.old, *NO_SNAPSHOTS) as node:
            async with stored_replies.recording(self.address) as (proxy, sessions):
                await asyncio.to_thread(self.old.run, f"{part}.py", self.address, proxy)
            state = self.state()
            kill(node)
        assert [] == list(self.data.glob("snapshots/*")), "not all commands would be replayed"
        assert all(each.calls and each.calls.keys() == each.answers.keys() for each in sessions)
        assert sessions
        return state, list(sessions)

    def state(self):
        """Read with the release's client, so that equal values always print in the same way."""
        return json.loads(self.old.run("read_state.py", self.address))

    async def check(self, state, sessions):
        assert state == self.state()
        for session in sessions:
            answers = await stored_replies.repeat(session, self.address)
            expected = stored_replies.meanings(session, session.answers)
            assert expected == stored_replies.meanings(session, answers)
        assert state == self.state(), "a repeated command was executed again"


@pytest.fixture
def cluster(old, tmp_path):
    yield Cluster(old, tmp_path / "data", *free_addresses(1))
    # The data have hundreds of megabytes. A killed node's child may still be writing a snapshot.
    shutil.rmtree(tmp_path, ignore_errors=True)


async def test_the_log_of_a_killed_node_gives_the_same_state_and_replies(cluster):
    state, sessions = await cluster.write("write_values")

    with cluster.node(PRESENT) as node:
        await cluster.check(state, sessions)
        stop(node)
    # The old values must also fit into a snapshot of the present code.
    with cluster.node(PRESENT):
        await cluster.check(state, sessions)
        PRESENT.run("resume.py", cluster.address, cluster.old.version)


async def test_the_snapshot_of_a_stopped_node_gives_the_same_state_and_replies(cluster, old):
    state, sessions = await cluster.write("write_values")
    with cluster.node(old) as node:
        assert state == cluster.state()
        stop(node)
    assert list(cluster.data.glob("snapshots/*"))

    with cluster.node(PRESENT):
        await cluster.check(state, sessions)
        PRESENT.run("resume.py", cluster.address, cluster.old.version)


@pytest.mark.parametrize("old", EARLIER, indirect=True)
async def test_a_log_that_each_later_release_has_continued_gives_the_same_state(cluster, installed):
    _, sessions = await cluster.write("write_values")
    versions = list(COMMITS)
    for version in versions[versions.index(cluster.old.version) + 1 :]:
        with cluster.node(installed(version), *NO_SNAPSHOTS) as node:
            installed(version).run("add_values.py", cluster.address)
            state = cluster.state()
            kill(node)

    with cluster.node(PRESENT):
        await cluster.check(state, sessions)
        PRESENT.run("resume.py", cluster.address, cluster.old.version)


@pytest.mark.timeout(600)
async def test_the_log_that_filled_each_table_gives_the_same_state_and_replies(cluster):
    state, sessions = await cluster.write("fill_tables")

    with cluster.node(PRESENT):
        await cluster.check(state, sessions)
