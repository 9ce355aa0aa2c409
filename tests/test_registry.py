"""Servers by name, and stubs without an address."""

import asyncio
import multiprocessing
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import liferaft
from liferaft.node.certificates import issue_certificate, make_authority
from liferaft.recipes import Session
from liferaft.recipes.coordination import Coordination
from liferaft.rpc.runtime.stub import core_of
from liferaft.testing.local import LocalClusterFactory
from liferaft.testing.processes import free_addresses
from tests.docs.pages import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.processes]

ANY_PORT = "127.0.0.1:0"


class Model:
    def __init__(self, name: str = "") -> None:
        self._name = name

    def name(self) -> str:
        return self._name


@pytest.fixture
def session(
    local_cluster: LocalClusterFactory, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Session]:
    monkeypatch.setenv("LIFERAFT_ADDRESS", local_cluster(Coordination, size=1).address)
    with Session() as found:
        yield found


def test_stubs_follow_the_servers_of_a_name_and_lose_no_call(
    session: Session, caplog: pytest.LogCaptureFixture
) -> None:
    with liferaft.serve(Model("a"), ANY_PORT, register="model") as first:
        one = liferaft.connect(Model, "name:model")
        every = liferaft.connect(Model, "name:model", balance="round-robin")
        with liferaft.serve(Model("b"), ANY_PORT, register="model") as second:
            assert wait_until(lambda: {every.name(), every.name()} == {"a", "b"})
            assert "a" == one.name()
            first.stop(drain=30)

            assert ["b"] * 3 == [one.name(), every.name(), every.name()]
            assert [second.address] == [each.value for each in session.members("model")]
            second.stop(drain=30)

    with liferaft.serve(Model("c"), ANY_PORT, register="model"):
        assert ["c", "c"] == [one.name(), every.name()]
    liferaft.close(one)
    liferaft.close(every)
    assert "keeps its servers" not in caplog.text


async def test_a_stub_of_a_name_has_the_timeout_of_its_cluster(session: Session) -> None:
    cluster = liferaft.Client(timeout=77)
    async with await liferaft.aserve(Model("a"), ANY_PORT, register="model"):
        blocking = await asyncio.to_thread(liferaft.connect, Model, "name:model", cluster=cluster)
        awaited = await liferaft.aconnect(Model, "name:model", cluster=cluster)
        timeouts = [core_of(each).connection.timeout for each in (blocking, awaited)]
        await liferaft.aclose(awaited)
        await asyncio.to_thread(liferaft.close, blocking)

    assert [77, 77] == timeouts


async def test_a_stub_waits_for_the_first_server_and_ignores_other_members(
    session: Session, caplog: pytest.LogCaptureFixture
) -> None:
    for value in ("ready", "unix:/run/other.sock", "a,b:1", "[0::0]:1"):
        session.register("model", value)
        with pytest.raises(liferaft.Unreachable, match="no server is registered as 'model'"):
            await liferaft.aconnect(Model, "name:model", timeout=1)
        assert f"the member {value!r} of 'model' is not" in caplog.text

    with (
        session.lock("other", value="127.0.0.1:1"),
        pytest.raises(liferaft.Unreachable, match="no server is registered as 'other'"),
    ):
        await liferaft.aconnect(Model, "name:other", timeout=1)

    connecting = asyncio.ensure_future(liferaft.aconnect(Model, "name:model", timeout=None))
    async with await liferaft.aserve(Model("a"), ANY_PORT, register="model"):
        stub = await connecting
        assert "a" == await liferaft.acall(stub.name)
        await liferaft.aclose(stub)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_process_follows_the_servers_too(session: Session) -> None:
    with liferaft.serve(Model("a"), ANY_PORT, register="model"):
        stub = liferaft.connect(Model, "name:model")
    with liferaft.serve(Model("b"), ANY_PORT, register="model"):
        child = multiprocessing.get_context("fork").Process(
            target=lambda: sys.exit(stub.name() != "b")
        )
        child.start()
        child.join()
    liferaft.close(stub)

    assert 0 == child.exitcode


def test_tls_checks_the_registered_host_or_the_given_name(session: Session, tmp_path: Path) -> None:
    authority = str(make_authority(tmp_path, name="test"))
    certificate = issue_certificate(tmp_path, "server", hosts=["model"], days=1)
    tls = liferaft.Tls(str(certificate), str(certificate.with_suffix(".key")))
    with liferaft.serve(Model("a"), ANY_PORT, register="model", tls=tls):
        with pytest.raises(liferaft.TlsFailed, match=r"127\.0\.0\.1"):
            liferaft.connect(Model, "name:model", tls=liferaft.Tls(authority=authority), timeout=2)
        named = liferaft.Tls(authority=authority, name="model")
        stub = liferaft.connect(Model, "name:model", tls=named)

        assert "a" == stub.name()
        liferaft.close(stub)


def test_a_server_that_cannot_register_frees_its_address() -> None:
    address = free_addresses(1)[0].replace("127.0.0.1", "0.0.0.0")
    for _ in range(2):
        with pytest.raises(liferaft.ConfigurationError, match="cannot be registered"):
            liferaft.serve(Model(), address, register="model", is_insecure=True)


def test_only_a_stub_without_an_address_uses_the_configured_token(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    token = liferaft.new_token()
    with liferaft.serve(Model("a"), ANY_PORT, tokens=liferaft.Tokens({token: []})) as server:
        monkeypatch.setenv("LIFERAFT_ADDRESS", server.address)
        monkeypatch.setenv("LIFERAFT_TOKEN", token)
        stub = liferaft.connect(Model)

        assert "a" == stub.name()
        liferaft.close(stub)
        with pytest.raises(liferaft.Unauthenticated):
            liferaft.connect(Model, server.address)


def test_a_program_that_gives_its_addresses_imports_no_recipe_and_no_configuration() -> None:
    program = """
import sys, liferaft
class Echo:
    def echo(self) -> None: ...
with liferaft.serve(Echo(), "127.0.0.1:0") as server:
    liferaft.connect(Echo, server.address).echo()
print(*sys.modules)
"""
    modules = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    unneeded = {"liferaft.recipes", "liferaft.registry", "liferaft.settings", "liferaft.client"}

    assert (True, set()) == ("liferaft.api" in modules, unneeded.intersection(modules))


def test_a_missing_cluster_and_a_cluster_without_effect_are_reported() -> None:
    (unused,) = free_addresses(1)
    with pytest.raises(liferaft.Unreachable, match="Start a cluster with `liferaft up`"):
        liferaft.connect(Model, "name:model", cluster=unused, timeout=0.2)
    with pytest.raises(liferaft.ConfigurationError, match="no effect with an address"):
        liferaft.connect(Model, unused, cluster=unused)
    with pytest.raises(liferaft.ConfigurationError, match="no effect without register="):
        liferaft.serve(Model(), ANY_PORT, cluster=unused)
