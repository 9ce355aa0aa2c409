"""A forked child has none of the parent's sockets, and its stubs connect again."""

import asyncio
import contextlib
import os
import socket
import stat
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

import pytest

import liferaft
from liferaft.errors import StubClosed
from liferaft.rpc.context import deadline
from liferaft.rpc.runtime.bridge import Bridge
from liferaft.rpc.runtime.stub import StubCore
from liferaft.rpc.transport import descriptors
from liferaft.system.processes import without_fork_warning

pytestmark = pytest.mark.processes


class Adder(Protocol):
    def add(self, one: int, other: int) -> int: ...


class AsyncAdder(Protocol):
    async def add(self, one: int, other: int) -> int: ...


class AdderObject:
    def add(self, one: int, other: int) -> int:
        return one + other


def in_a_forked_child(work: Callable[[], str]) -> str:
    """Run `work` in a forked child, and return what it returned or how it failed."""
    reader, writer = os.pipe()
    with without_fork_warning():
        child = os.fork()
    if child == 0:
        try:
            os.close(reader)
            try:
                said = work()
            except BaseException:  # noqa: BLE001 - the parent's test reports it
                said = traceback.format_exc()
            os.write(writer, said.encode())
        finally:
            os._exit(0)
    os.close(writer)
    with os.fdopen(reader, "rb") as told:
        said = told.read().decode()
    os.waitpid(child, 0)
    return said


def test_a_stub_connects_again_in_a_forked_child() -> None:
    with liferaft.serve(AdderObject(), Adder, "127.0.0.1:0") as server:
        stub = liferaft.connect(Adder, server.address)
        assert 3 == stub.add(1, 2)

        def use_it() -> str:
            assert 30 == stub.add(10, 20)
            liferaft.close(stub)
            anew = liferaft.connect(Adder, server.address)
            total = anew.add(3, 4)
            liferaft.close(anew)
            return f"{total}"

        with StubCore._reconnect_lock:  # as if another thread held it during the fork
            assert "7" == in_a_forked_child(use_it)
        assert 5 == stub.add(2, 3)
        liferaft.close(stub)


def test_a_loop_from_before_the_fork_does_nothing() -> None:
    bridge = Bridge.acquire()

    def use_it() -> str:
        with pytest.raises(StubClosed, match="parent of this forked process"):
            bridge.do(lambda: None)
        return "refused"

    assert "refused" == in_a_forked_child(use_it)
    bridge.release()


def test_a_forked_child_does_not_affect_the_server_of_its_parent() -> None:
    with liferaft.serve(AdderObject(), Adder, "127.0.0.1:0") as server:

        def stop_it() -> str:
            server.stop()
            return "stopped"

        assert "stopped" == in_a_forked_child(stop_it)
        with liferaft.serve(AdderObject(), Adder, "127.0.0.1:0") as other:
            stub = liferaft.connect(Adder, f"{server.address},{other.address}")
            assert 3 == stub.add(1, 2)
            liferaft.close(stub)


async def test_an_async_stub_connects_again_in_a_forked_child() -> None:
    async with liferaft.serve(AdderObject(), AsyncAdder, "127.0.0.1:0") as server:
        stub = await liferaft.aconnect(AsyncAdder, server.address)

        def use_it() -> str:
            loop = asyncio.new_event_loop()
            asyncio._set_running_loop(None)
            return str(loop.run_until_complete(stub.add(10, 20)))

        assert "30" == in_a_forked_child(use_it)
        assert 3 == await stub.add(1, 2)
        await liferaft.aclose(stub)


async def test_a_blocking_stub_works_inside_a_running_loop_as_in_a_notebook() -> None:
    with liferaft.serve(AdderObject(), Adder, "127.0.0.1:0") as server:
        stub = liferaft.connect(Adder, server.address)
        assert 3 == stub.add(1, 2)
        liferaft.close(stub)
        awaited = await liferaft.aconnect(AsyncAdder, server.address)
        assert 3 == await awaited.add(1, 2)
        await liferaft.aclose(awaited)


def _socket_names() -> str:
    names = []
    for descriptor in [int(each.name) for each in Path("/dev/fd").iterdir()]:
        with contextlib.suppress(OSError):  # the directory's descriptor, or a socket without a peer
            if stat.S_ISSOCK(os.fstat(descriptor).st_mode):
                with socket.socket(fileno=os.dup(descriptor)) as each:
                    names.append(each.getsockname())
                    names.append(each.getpeername())
    return f"sockets: {names}"


@pytest.mark.parametrize("address", ["127.0.0.1:0", "unix:{}"])
def test_a_child_has_neither_listeners_nor_connections(address: str, socket_path: Path) -> None:
    with liferaft.serve(AdderObject(), Adder, address.format(socket_path)) as server:
        stub = liferaft.connect(Adder, server.address)
        name = server.address.rpartition(":")[2]
        in_parent, in_child = _socket_names(), in_a_forked_child(_socket_names)
        assert 3 == stub.add(1, 2)
        liferaft.close(stub)

    assert 3 == in_parent.count(name)
    assert in_child.startswith("sockets")
    assert name not in in_child


def test_a_child_keeps_a_file_that_has_the_number_of_a_closed_socket(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("kept")
    with socket.socket() as old, (tmp_path / "file").open() as file:
        closed = descriptors.close_on_fork(old.fileno())
        os.dup2(file.fileno(), old.fileno())
        assert "kept" == in_a_forked_child(lambda: os.read(old.fileno(), 4).decode())
        closed()


def test_a_child_does_not_inherit_the_deadline_of_a_call() -> None:
    with liferaft.deadline(60):
        assert "None" == in_a_forked_child(lambda: str(deadline.time_left()))
