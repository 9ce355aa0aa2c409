"""Unix sockets: the socket file, its permissions, and files of processes that have ended."""

import socket
import stat
from contextlib import closing
from pathlib import Path

import pytest

from liferaft.admin.node_connection import probe
from liferaft.errors import AddressError, Unreachable
from liferaft.rpc.transport.address import Address
from liferaft.rpc.transport.system import SystemNetwork
from tests.rpc.transport.recorder import Acceptor, end_all, make_pair


@pytest.fixture
def path(socket_path: Path) -> Path:
    return socket_path


def exists(path: Path) -> bool:
    return path.exists()


def mode_of(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def write(path: Path, text: str) -> None:
    path.write_text(text)


def read(path: Path) -> str:
    return path.read_text()


def remove(path: Path) -> None:
    path.unlink()


@pytest.fixture
def address(path: Path) -> Address:
    return Address(kind="unix", host=str(path))


async def test_only_the_owner_can_access_the_file_and_closing_removes_it(
    path: Path, address: Address
) -> None:
    listener = await SystemNetwork().listen(address, Acceptor())
    mode = mode_of(path)
    await listener.close()

    assert 0o600 == mode
    assert not exists(path)


async def test_the_file_of_a_process_that_has_ended_is_replaced(
    path: Path, address: Address
) -> None:
    with closing(socket.socket(socket.AF_UNIX)) as dead:
        dead.bind(str(path))
        dead.listen()
    was_left_behind = exists(path)
    connecting, accepted, listener = await make_pair(SystemNetwork(), address)
    await end_all(connecting, accepted)
    await listener.close()

    assert was_left_behind


async def test_the_socket_of_a_running_process_is_not_replaced(
    path: Path, address: Address
) -> None:
    with closing(socket.socket(socket.AF_UNIX)) as alive:
        alive.bind(str(path))
        alive.listen()
        with pytest.raises(AddressError) as caught:
            await SystemNetwork().listen(address, Acceptor())
        still_there = exists(path)

    assert still_there
    assert f"{address} is in use by another process: stop it or choose another path" == str(
        caught.value
    )


@pytest.mark.linux("macOS reports a full queue like a socket without a listener")
async def test_a_running_process_with_a_full_queue_is_not_replaced(
    path: Path, address: Address
) -> None:
    with (
        closing(socket.socket(socket.AF_UNIX)) as busy,
        closing(socket.socket(socket.AF_UNIX)) as first,
        closing(socket.socket(socket.AF_UNIX)) as second,
    ):
        busy.bind(str(path))
        busy.listen(0)
        first.connect(str(path))
        second.setblocking(False)
        with pytest.raises(BlockingIOError):
            second.connect(str(path))
        with pytest.raises(AddressError, match="is in use by another process"):
            await SystemNetwork().listen(address, Acceptor())


async def test_a_file_that_is_not_a_socket_is_never_removed(path: Path, address: Address) -> None:
    write(path, "precious")
    with pytest.raises(AddressError, match="exists and is not a socket"):
        await SystemNetwork().listen(address, Acceptor())

    assert "precious" == read(path)


async def test_a_closing_listener_keeps_the_file_of_another_one(
    path: Path, address: Address
) -> None:
    ours = await SystemNetwork().listen(address, Acceptor())
    remove(path)
    theirs = await SystemNetwork().listen(address, Acceptor())
    await ours.close()
    is_left = exists(path)
    await theirs.close()

    assert is_left


@pytest.mark.parametrize(
    ("name", "sentence"),
    [
        ("x" * 200, "is too long for a socket"),
        ("no/such/directory", "the directory of .* does not exist"),
    ],
)
async def test_a_path_that_cannot_be_bound_is_refused_with_advice(
    path: Path, name: str, sentence: str
) -> None:
    with pytest.raises(AddressError, match=sentence):
        await SystemNetwork().listen(Address(kind="unix", host=str(path / name)), Acceptor())


@pytest.mark.parametrize("name", ["absent", "x" * 200])
async def test_a_path_without_a_listener_raises_unreachable(path: Path, name: str) -> None:
    with pytest.raises(Unreachable, match="cannot connect to unix:"):
        await SystemNetwork().connect(Address(kind="unix", host=str(path / name)))


async def test_the_path_may_begin_with_a_tilde(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(path.parent))
    address = Address("unix", f"~/{path.name}")
    listener = await SystemNetwork().listen(address, lambda transport: transport.abort())
    was_created = exists(path)
    (await SystemNetwork().connect(address)).abort()
    has_reacted = await probe(str(address))
    await listener.close()

    assert was_created
    assert has_reacted
    assert not exists(path)
