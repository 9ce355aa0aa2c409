"""Three nodes go from the real code of a release to the present code, while both versions write."""

from contextlib import ExitStack, closing

import pytest

import liferaft
from liferaft.node.local_cluster import free_addresses
from liferaft.recipes import Store
from tests.docs.pages import wait_until
from tests.releases.installations import EARLIER, LATEST, PRESENT, RUN_TIMEOUT, kill, stop
from tests.support.running import output_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]

NODE_OPTIONS = (
    *("--recipes", "--object=journal:Journal", "--log-level=warning"),
    "--compare-interval=0.5",
    # A node that was down then needs a snapshot from a leader of the other version.
    *("--snapshot-entries=100", "--keep-entries=1"),
)


class Deployment:
    """Three nodes, a client of each version that writes all the time, and a worker."""

    def __init__(self, stack, old, directory):
        self._stack = stack
        self._directory = directory
        self._installations = {old.version: old, PRESENT.version: PRESENT}
        self._peers = dict(zip(("n1", "n2", "n3"), free_addresses(3), strict=True))
        self.address = ",".join(self._peers.values())
        self._nodes = {name: self._start_node(name, old) for name in self._peers}
        self._worker = self._start_worker(old.version)
        self._worker_version = old.version
        self._clients = [
            stack.enter_context(installation.start("traffic.py", version, self.address))
            for version, installation in self._installations.items()
        ]

    def upgrade(self, name, end):
        """End a node, and start the present code when the leader no longer has its next entry."""
        end(self._nodes[name])
        last_index = max(each.last_index for each in self._statuses())
        while not all(each.snapshot_index > last_index for each in self._statuses()):
            self._write()
        self._nodes[name] = self._start_node(name, PRESENT)
        self._wait_until_compared()

    def work_under(self, leader):
        """Let each client use a worker of each version, and let the nodes compare their states."""
        liferaft.Admin(self.address).transfer(leader)
        self._write()
        self._replace_worker()
        self._write()
        self._wait_until_compared()

    def finish(self):
        """Let the clients check their writes, and return the number of their rounds."""
        outputs = [each.communicate(timeout=RUN_TIMEOUT)[0] for each in self._clients]
        assert [0, 0] == [each.returncode for each in self._clients]
        return sum(map(int, outputs))

    def releases(self):
        return [each.release for each in self._statuses()]

    def _statuses(self):
        return [status for _, status in sorted(liferaft.status(self.address).nodes.items())]

    def _write(self):
        for client in self._clients:
            print(file=client.stdin, flush=True)
        for client in self._clients:
            assert f"{self._worker_version}\n" == output_of(client).readline()

    def _wait_until_compared(self):
        commit_index = max(each.commit_index for each in self._statuses())

        def is_compared():
            status = liferaft.status(self.address)
            indexes = [each.compared_index for each in status.nodes.values()]
            return status.health == "healthy" and min(indexes) > commit_index

        # If the states differed, the status would not be healthy for ten minutes.
        assert wait_until(is_compared), liferaft.status(self.address).problems

    def _replace_worker(self):
        previous = self._worker
        (self._worker_version,) = self._installations.keys() - {self._worker_version}
        self._worker = self._start_worker(self._worker_version)
        previous.communicate(timeout=RUN_TIMEOUT)
        assert 0 == previous.returncode

    def _start_worker(self, version):
        program = f"import journal; journal.work({self.address!r})"
        worker = self._stack.enter_context(self._installations[version].start("-c", program))
        assert "ready\n" == output_of(worker).readline()
        return worker

    def _start_node(self, name, installation):
        peers = ",".join(map("=".join, self._peers.items()))
        options = [f"--id={name}", f"--peers={peers}", f"--data={self._directory / name}"]
        return self._stack.enter_context(installation.node(*options, *NODE_OPTIONS))


class Polls:
    """A worker of each version that runs through the whole upgrade, and mail that waits for it."""

    def __init__(self, stack, old, address):
        self._stack = stack
        self._old = old
        self._address = address
        self._sent = 0
        self._old_worker = self._work(old, fee=0)
        self._run(old, "open_polls")
        self._new_worker = self._work(PRESENT, fee=5)

    def use(self):
        """Let a client of each version call both workers, and send a message that has to wait."""
        for installation in self._old, PRESENT:
            self._run(installation, "use", self._sent)
            self._sent += 1

    def finish(self):
        self._stop(self._old_worker)
        self._run(PRESENT, "close_polls")
        self._stop(self._new_worker)
        # The store knows the class, although both workers have registered with the old nodes.
        assert "a class in the module polls," in self._run(PRESENT, "start_namesake")
        assert "5\n" == self._run(PRESENT, "show_idle_fee", 9)
        for installation, name in (self._old, "OldInbox"), (PRESENT, "NewInbox"):
            self._run(installation, "read_inbox", name, self._sent)

    def _run(self, installation, function, *arguments):
        return installation.run("-c", self._program(function, *arguments))

    def _work(self, installation, fee):
        worker = self._stack.enter_context(installation.start("-c", self._program("work", fee)))
        assert "ready\n" == output_of(worker).readline()
        return worker

    def _stop(self, worker):
        worker.communicate(timeout=RUN_TIMEOUT)
        assert 0 == worker.returncode

    def _program(self, function, *arguments):
        return f"import polls; polls.{function}(*{(self._address, *arguments)!r})"


@pytest.mark.parametrize(
    "old",
    [*(pytest.param(each, marks=pytest.mark.second_tier) for each in EARLIER), LATEST],
    indirect=True,
)
def test_nodes_are_upgraded_one_at_a_time_and_no_acknowledged_write_is_lost(old, tmp_path):
    with ExitStack() as stack:
        deployment = Deployment(stack, old, tmp_path)
        polls = Polls(stack, old, deployment.address)
        letters = old.run("dead_letters.py", "make", deployment.address)
        deployment.work_under("n2")
        polls.use()

        deployment.upgrade("n1", stop)
        assert [PRESENT.version, old.version, old.version] == deployment.releases()
        deployment.work_under("n2")
        deployment.work_under("n1")
        polls.use()

        deployment.upgrade("n2", kill)
        deployment.work_under("n3")
        polls.use()

        deployment.upgrade("n3", stop)
        assert 3 * [PRESENT.version] == deployment.releases()
        deployment.work_under("n3")
        polls.use()

        assert letters == old.run("dead_letters.py", "show", deployment.address)
        PRESENT.run("dead_letters.py", "retry", deployment.address)
        rounds = deployment.finish()
        polls.finish()
        with closing(Store(deployment.address)) as store:
            assert str(rounds) == store.get("total"), "two clients held the lock together"
