"""Event loops, forks and processes that end leave nothing behind, with a real node."""

import asyncio
import multiprocessing
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing

import pytest

import liferaft
from liferaft.actors.client import loops, session
from liferaft.actors.client.session import MailSession
from liferaft.actors.store import ActorStore as RealStore
from liferaft.testing import LocalClusterFactory
from tests.support.running import without_wait_notices

pytestmark = [pytest.mark.slow, pytest.mark.processes]


class ActorStore(RealStore):
    CLIENT_LEASE = 3600

    @liferaft.query
    def clients(self) -> int:
        return len(self._clients.by_id)


class Diary:
    def __init__(self) -> None:
        self.notes: list[int] = []

    async def note(self, number: int) -> list[int]:
        self.notes.append(number)
        return self.notes

    def fork(self, address: str) -> int | None:
        def child() -> None:
            with pytest.raises(liferaft.UsageError, match="outside of an actor"):
                liferaft.call_id()
            cluster = liferaft.Client(address, timeout=60)
            liferaft.send(liferaft.Actors(Diary, cluster=cluster)["child"].note, 1)

        process = multiprocessing.get_context("fork").Process(target=child)
        process.start()
        process.join()
        return process.exitcode


@pytest.fixture
def client(local_cluster: LocalClusterFactory) -> liferaft.Client:
    return liferaft.Client(local_cluster(ActorStore, size=1).address, timeout=60)


@pytest.fixture
def diaries(client: liferaft.Client) -> Iterator[liferaft.Actors[Diary]]:
    with (
        liferaft.Worker([Diary], cluster=client),
        closing(liferaft.Actors(Diary, cluster=client)) as actors,
    ):
        yield actors


def count_clients(client: liferaft.Client) -> int:
    store = client.connect(ActorStore)
    try:
        return store.clients()
    finally:
        liferaft.close(store)


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session, "LEAVE_SECONDS", 60)
    monkeypatch.setattr(session, "IDLE_SECONDS", 3600)


def test_loops_for_single_calls_share_one_client(
    client: liferaft.Client, diaries: liferaft.Actors[Diary]
) -> None:
    for number in range(5):
        with closing(asyncio.new_event_loop()) as loop:
            loop.run_until_complete(diaries["a"].note(number))
            assert not asyncio.all_tasks(loop)
    assert 1 == count_clients(client)

    diaries.close()
    assert 0 == count_clients(client)


def test_a_busy_loop_keeps_its_order_and_then_has_its_own_client_until_it_ends(
    client: liferaft.Client, diaries: liferaft.Actors[Diary], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def use() -> None:
        await asyncio.gather(*(liferaft.asend(diaries["a"].note, each) for each in range(9)))
        assert 1 == count_clients(client)
        assert list(range(10)) == await diaries["a"].note(9)
        assert 2 == count_clients(client)

    monkeypatch.setattr(loops, "BORROWED_MIN", 3)
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        runner.run(use())

    assert 1 == count_clients(client)


def test_a_loop_that_always_has_an_open_command_gets_its_own_client(
    client: liferaft.Client, diaries: liferaft.Actors[Diary], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def use() -> None:
        await asyncio.gather(*(liferaft.asend(diaries[key].note, 1) for key in "abcd"))
        assert 2 == count_clients(client)

    monkeypatch.setattr(loops, "BORROWED_MIN", 3)
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        runner.run(use())


def test_no_message_overtakes_those_that_waited_for_the_connection(
    diaries: liferaft.Actors[Diary], monkeypatch: pytest.MonkeyPatch
) -> None:
    connect = MailSession._connect
    later: list[asyncio.Future[None]] = []

    async def connect_and_send(session: MailSession, seconds: float, *, is_first: bool) -> object:
        outcome = await connect(session, seconds, is_first=is_first)
        later.append(asyncio.ensure_future(liferaft.asend(diaries["a"].note, 2)))
        return outcome

    async def use() -> None:
        await liferaft.asend(diaries["a"].note, 1)
        await asyncio.gather(*later)
        assert [1, 2] == (await diaries["a"].note(3))[:2]

    monkeypatch.setattr(MailSession, "_connect", connect_and_send)
    monkeypatch.setattr(loops, "BORROWED_MIN", 0)
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        runner.run(use())


SCRIPT = """
import asyncio, sys, liferaft, liferaft.actors.client.session
liferaft.actors.client.session.LEAVE_SECONDS = 60
class Diary:
    def note(self) -> None: ...
diaries = liferaft.Actors(Diary, cluster=liferaft.Client(sys.argv[1], timeout=60))
asyncio.run(liferaft.asend(diaries["a"].note))
"""


def test_a_script_removes_its_client_when_it_exits(client: liferaft.Client) -> None:
    subprocess.run([sys.executable, "-c", SCRIPT, client.address], check=True)

    assert 0 == count_clients(client)


BLOCK = """
import threading
from liferaft.rpc.runtime.bridge import BackgroundLoop
liferaft.actors.client.session.LEAVE_SECONDS = 0.1
async def block():
    is_blocked.set()
    threading.Event().wait()
is_blocked = threading.Event()
threading.Thread(target=BackgroundLoop().run, args=[block()], daemon=True).start()
is_blocked.wait()
"""


def test_a_script_exits_although_the_background_loop_is_blocked(client: liferaft.Client) -> None:
    command = [sys.executable, "-c", SCRIPT + BLOCK, client.address]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    assert (0, "") == (done.returncode, without_wait_notices(done.stderr))


@pytest.mark.filterwarnings("ignore:.*multi-threaded.*fork:DeprecationWarning")
def test_a_forked_child_of_a_method_is_outside_of_the_actor(
    client: liferaft.Client, diaries: liferaft.Actors[Diary]
) -> None:
    assert 0 == diaries["a"].fork(client.address)
    assert diaries.state("child") is not None
