"""`connect(lazy=True)` returns at once, and leaves the errors of connecting to the calls."""

import asyncio
import queue
import threading

import httpx
import pytest

import liferaft
from liferaft.client.client import local_client
from liferaft.http import Gateway
from liferaft.node.local_cluster import free_addresses
from liferaft.recipes.counter import Counter
from liferaft.rpc.context import replica
from liferaft.rpc.runtime.stub import core_of
from liferaft.testing import LocalActors
from liferaft.testing.guard import standing_in
from tests.rpc.test_processes import output_of
from tests.support.certificates import Files

SECRET = "a-secret-of-sufficient-length-0123456789"  # noqa: S105 - only for these tests


class Echo:
    def __init__(self, name: str = "echo") -> None:
        self._name = name
        self._notes = queue.SimpleQueue()

    def name(self) -> str:
        return self._name

    @liferaft.oneway
    def note(self, text: str) -> None:
        self._notes.put(text)


class Other:
    def other(self) -> None: ...


@pytest.fixture
def address(monkeypatch):
    """The configured address, at which nothing listens yet."""
    [address] = free_addresses(1)
    monkeypatch.setenv("LIFERAFT_ADDRESS", address)
    return address


@pytest.mark.slow
@pytest.mark.parametrize("is_explicit", [False, True])
def test_a_call_fails_while_the_server_is_down_and_a_later_one_succeeds(address, is_explicit):
    with liferaft.connect(Echo, address if is_explicit else None, lazy=True, timeout=0.05) as echo:
        with pytest.raises(liferaft.Unreachable, match=address):
            echo.name()
        with liferaft.serve(Echo(), address), liferaft.deadline(30):
            assert "echo" == echo.name()


@pytest.mark.slow
async def test_an_async_call_waits_for_the_server(address):
    async with liferaft.aconnect(Echo, lazy=True, timeout=0.05) as echo:
        with pytest.raises(liferaft.Unreachable):
            await echo.name()
        with liferaft.deadline(30):
            waiting = asyncio.ensure_future(echo.name())
        async with liferaft.aserve(Echo(), address):
            assert "echo" == await waiting


@pytest.mark.parametrize(
    ("error", "served", "token"),
    [
        (liferaft.NoSuchObject, "Another", SECRET),
        (liferaft.InterfaceMismatch, "Echo", SECRET),
        (liferaft.Unauthenticated, "Echo", "wrong"),
    ],
)
def test_each_call_raises_the_refusal_that_connect_raises(address, error, served, token):
    tokens = liferaft.Tokens({SECRET: []})
    with liferaft.serve(Other(), address, name=served, tokens=tokens):
        with pytest.raises(error) as eager:
            liferaft.connect(Echo, name="Echo", token=token)
        with liferaft.connect(Echo, name="Echo", token=token, lazy=True) as echo:
            for _ in range(2):
                with pytest.raises(error) as lazy:
                    echo.name()
                assert str(eager.value) in str(lazy.value)


@pytest.mark.slow
def test_a_call_raises_tls_failed_only_until_a_server_has_accepted_the_stub(address, tmp_path):
    ours, theirs = Files(tmp_path / "ours"), Files(tmp_path / "theirs")

    def error_of_call(echo):
        """Return the class of the error, once the stub has seen the wrong certificate."""
        while True:
            with pytest.raises(liferaft.LiferaftError) as caught, liferaft.deadline(0.1):
                echo.name()
            if isinstance(caught.value, liferaft.Unreachable) and "TLS" in str(caught.value):
                return caught.type

    with liferaft.connect(Echo, address, lazy=True, tls=ours.caller()) as echo:
        with liferaft.serve(Echo(), address, tls=theirs.host()):
            assert liferaft.TlsFailed is error_of_call(echo)
        with liferaft.serve(Echo(), address, tls=ours.host()), liferaft.deadline(30):
            assert "echo" == echo.name()
        with liferaft.serve(Echo(), address, tls=theirs.host()):
            assert liferaft.Unreachable is error_of_call(echo)


def test_it_has_the_configured_credentials(address, monkeypatch):
    monkeypatch.setenv("LIFERAFT_TOKEN", SECRET)
    server = liferaft.serve(Echo(), address, tokens=liferaft.Tokens({SECRET: []}))

    with server, liferaft.connect(Echo, lazy=True) as echo:
        assert "echo" == echo.name()


@pytest.mark.slow
def test_a_one_way_call_waits_only_for_the_first_connection(address):
    with liferaft.connect(Echo, lazy=True) as echo:
        with pytest.raises(liferaft.Unreachable), liferaft.deadline(0.05):
            echo.note("refused")
        with liferaft.serve(served := Echo(), address):
            echo.note("first")
            assert "first" == served._notes.get(timeout=30)
            echo.name()
        with pytest.raises(liferaft.LiferaftError), liferaft.deadline(0.05):
            echo.name()
        with liferaft.deadline(0.05):
            echo.note("lost")


async def test_an_async_one_way_call_waits_for_the_first_connection(address):
    async with liferaft.aconnect(Echo, lazy=True) as echo:
        for _ in range(2):
            with pytest.raises(liferaft.Unreachable), liferaft.deadline(0.01):
                await echo.note("refused")


def test_a_stub_that_is_closed_before_its_first_call_stays_closed(address):
    echo = liferaft.connect(Echo, lazy=True)
    liferaft.close(echo)

    with standing_in(local_client(address)), pytest.raises(liferaft.StubClosed):
        echo.name()


async def test_an_async_stub_is_closed_before_its_first_call(address):
    echo = await liferaft.aconnect(Echo, lazy=True)
    await liferaft.aclose(echo)

    with pytest.raises(liferaft.StubClosed):
        await echo.name()


def test_it_contacts_no_server_and_starts_no_thread_before_its_first_call(address):
    """Test modules make their stubs at import time, when no test has replaced the cluster yet."""
    threads = threading.active_count()

    with liferaft.connect(Echo, lazy=True) as echo:
        assert address in repr(echo)
        assert threading.active_count() <= threads


def test_a_replicated_class_cannot_make_one(address):
    with replica.in_hook(), pytest.raises(liferaft.UsageError, match="replicated class"):
        liferaft.connect(Echo, address, lazy=True)


@pytest.mark.slow
@pytest.mark.processes
async def test_an_awaited_watch_is_the_first_call_of_a_blocking_stub():
    async with liferaft.Node(Counter, data=":memory:") as node:
        with liferaft.connect(Counter, node.address, lazy=True) as counter:
            assert 0 == await anext(liferaft.watch(counter.get, "a"))


def test_a_wrong_option_is_refused_at_once(address):
    with pytest.raises(liferaft.ConfigurationError, match="lazy=True does not work"):
        liferaft.connect(Echo, "name:echo", lazy=True)
    with pytest.raises(liferaft.AddressError):
        liferaft.connect(Echo, "no address", lazy=True)


@pytest.mark.slow
def test_a_global_stub_follows_the_cluster_of_each_test(address):
    with (
        liferaft.serve(Echo("configured"), address),
        liferaft.serve(Echo("test"), "127.0.0.1:0") as other,
        liferaft.connect(Echo, lazy=True) as echo,
        liferaft.connect(Echo, address, lazy=True) as explicit,
    ):
        assert "configured" == echo.name()
        close_first = core_of(echo)._finalizer
        with standing_in(local_client(other.address)):
            assert ("test", "configured") == (echo.name(), explicit.name())
            assert not close_first.alive
        with LocalActors(), pytest.raises(liferaft.UsageError, match="must not reach"):
            echo.name()
        assert "configured" == echo.name()


def test_two_threads_that_replace_the_connection_keep_only_one(address):
    with liferaft.connect(Echo, lazy=True) as echo, standing_in(local_client(address)):
        core = core_of(echo)
        open_connection, opened = core._open, []

        def overtaken(new_connection):
            core._open = open_connection
            core.renew()  # as another thread would
            opened.append(core.connection)
            return open_connection(new_connection)

        core._open = overtaken
        core.renew()

        assert [core.connection] == opened


async def test_an_async_stub_follows_the_cluster_of_a_test(address):
    async with (
        liferaft.aserve(Echo("test"), "127.0.0.1:0") as other,
        liferaft.aconnect(Echo, lazy=True) as echo,
    ):
        with standing_in(local_client(other.address)):
            assert "test" == await echo.name()


@pytest.mark.slow
@pytest.mark.processes
async def test_a_request_with_an_idempotency_key_reaches_the_cluster_of_the_test(address):
    with liferaft.connect(Counter, lazy=True) as counter:
        gateway = Gateway()
        gateway.host(counter, Counter)
        transport = httpx.ASGITransport(gateway)
        async with (
            liferaft.Node(Counter, data=":memory:") as node,
            httpx.AsyncClient(transport=transport, base_url="http://localhost") as http,
        ):
            with standing_in(local_client(node.address)):
                headers = {"Idempotency-Key": "k" * 20}
                response = await http.post("/Counter/add", json={"name": "a"}, headers=headers)
        gateway.close()

    assert (200, 1) == (response.status_code, response.json())


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.linux("it forks")
def test_a_forked_child_connects_without_blocking_its_event_loop(address):
    program = f"""
        import asyncio, contextlib, os, liferaft

        class Echo:
            def name(self) -> str:
                return "echo"

        async def main():
            waiting = asyncio.ensure_future(liferaft.acall(echo.name))
            await asyncio.sleep(0)  # The call begins, and no server runs yet.
            async with liferaft.aserve(Echo(), {address!r}):
                print(await waiting, flush=True)

        echo = liferaft.connect(Echo, {address!r}, lazy=True)
        with contextlib.suppress(liferaft.LiferaftError), liferaft.deadline(0.01):
            echo.name()
        if os.fork():
            os.wait()
        else:
            asyncio.run(main())
            os._exit(0)
    """
    assert "echo" == output_of("", program)
