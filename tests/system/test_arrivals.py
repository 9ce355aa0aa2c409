"""`Arrivals` with epoll, and under `make test-macos` with an imitation of kqueue."""

import runpy
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from liferaft.system import arrivals as module
from liferaft.system.arrivals import Arrivals

Watched = tuple[Arrivals, list[int], list[socket.socket]]


@pytest.fixture
def watched() -> Iterator[Watched]:
    """Three sockets and their peers. Only the last is reported until it is read."""
    with ExitStack() as stack:
        arrivals = stack.enter_context(closing(Arrivals()))
        pairs = [[*map(stack.enter_context, socket.socketpair())] for _ in range(3)]
        for place, (here, _) in enumerate(pairs):
            arrivals.watch(here.fileno(), is_reported_once=place < 2)
        yield arrivals, [here.fileno() for here, _ in pairs], [there for _, there in pairs]


@pytest.mark.linux("it has epoll and no kqueue")
def test_android_uses_epoll_and_an_unknown_system_does_not(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr("sys.platform", "android")
        android = runpy.run_path(module.__file__)
        patch.setattr("sys.platform", "sunos5")
        unknown = runpy.run_path(module.__file__)

    assert android["HAS_ARRIVALS"]
    android["Arrivals"]().close()
    assert not unknown["HAS_ARRIVALS"]


def test_each_arrival_is_reported_once_and_in_order(watched: Watched) -> None:
    arrivals, descriptors, peers = watched
    peers[1].send(b"a")
    peers[0].send(b"b")
    assert descriptors[1] == arrivals.wait()
    peers[1].send(b"c")

    assert descriptors[:2] == arrivals.take_all()
    assert [] == arrivals.take_all()


def test_a_socket_can_be_reported_until_it_is_read(watched: Watched) -> None:
    arrivals, descriptors, peers = watched
    peers[2].send(b"a")

    assert [descriptors[2]] == arrivals.take_all()
    assert descriptors[2] == arrivals.wait()


def test_the_end_of_a_socket_is_reported_unless_it_is_forgotten(watched: Watched) -> None:
    arrivals, descriptors, peers = watched
    arrivals.forget(descriptors[0])
    peers[0].close()
    peers[1].close()

    assert [descriptors[1]] == arrivals.take_all()
