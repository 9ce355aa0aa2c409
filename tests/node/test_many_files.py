"""A node whose module has opened more files than `select` can watch."""

import fcntl
import os
import resource
from contextlib import ExitStack
from pathlib import Path

import pytest

import liferaft
from liferaft.node.local_cluster import free_addresses
from liferaft.recipes.todo import Todo
from liferaft.system.processes import wait_readable
from tests.cli.harness import DEADLINE, running_node

MODULE = """
import os, resource, socket

resource.setrlimit(resource.RLIMIT_NOFILE, (2048, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
files = [os.open(os.devnull, os.O_RDONLY) for _ in range(1100)]
socket.setdefaulttimeout(1e-3)

class Own:
    def touch(self) -> None: ...
"""


@pytest.mark.slow
@pytest.mark.processes
def test_a_node_runs_and_stops_with_high_descriptors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "many_files.py").write_text(MODULE)
    monkeypatch.chdir(tmp_path)
    (address,) = free_addresses(1)
    with running_node("n1", tmp_path / "n1", f"n1={address}", "--object=many_files:Own") as node:
        todo = liferaft.connect(Todo, address, name="Todo", timeout=DEADLINE)
        todo.add("milk")
        liferaft.close(todo)
        node.terminate()

        assert 0 == node.wait(DEADLINE)


@pytest.mark.slow
def test_a_high_descriptor_can_be_watched() -> None:
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    with ExitStack() as stack:
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(limits[0], 2048), limits[1]))
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        reader, writer = os.pipe()
        high = fcntl.fcntl(reader, fcntl.F_DUPFD, 1100)
        for each in reader, writer, high:
            stack.callback(os.close, each)

        assert set() == wait_readable([high], 0)
        os.write(writer, b"x")
        assert {high} == wait_readable([high], DEADLINE)
