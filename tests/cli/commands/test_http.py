"""`liferaft http` checks `--listen`, and waits for its server. The test of its guide calls it."""

import signal
import socket
import subprocess
import sys
from unittest.mock import Mock

import pytest

import liferaft
from liferaft.cli import main
from liferaft.cli.exits import ExitStatus
from liferaft.cli.remote import RemoteServer
from liferaft.node.local_cluster import free_addresses
from liferaft.recipes.counter import Counter


@pytest.mark.parametrize("listen", ["8080", "unix:/run/gateway.sock"])
def test_the_gateway_needs_a_host_and_a_port(
    listen: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert ExitStatus.USAGE == main.run(["http", "127.0.0.1:1", "--listen", listen])
    assert listen in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.processes
def test_a_port_in_use_is_an_invalid_argument() -> None:
    with liferaft.serve(Counter(), "127.0.0.1:0") as server:
        address = server.address
        command = (sys.executable, "-m", "liferaft", "http", address, "--listen", address)
        done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert ExitStatus.USAGE == done.returncode
    assert f"liferaft: the gateway cannot listen on {address}" in done.stderr


def test_a_gateway_on_the_network_warns_that_it_lends_its_access(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    create_server = socket.create_server
    monkeypatch.setattr(socket, "create_server", lambda *_, **__: create_server(("127.0.0.1", 0)))
    monkeypatch.setattr(RemoteServer, "names", Mock(side_effect=liferaft.TlsFailed("refused")))
    options = ["--listen=0.0.0.0:0", "--allow-unauthenticated"]

    assert ExitStatus.UNREACHABLE == main.run(["http", "127.0.0.1:1", *options])
    assert "Warning: each process that reaches 0.0.0.0:" in capsys.readouterr().err


def test_a_gateway_allows_the_host_on_which_it_listens(monkeypatch: pytest.MonkeyPatch) -> None:
    gateway = Mock(side_effect=liferaft.UsageError("stop before listening"))
    monkeypatch.setattr("liferaft.cli.commands.http.Gateway", gateway)

    main.run(["http", "127.0.0.1:1", "--listen=db1:8080", "--allow-host=shop.example"])

    assert ["db1", "shop.example"] == gateway.call_args.kwargs["allow_host"]


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize(
    ("stop", "status"),
    [(None, None), (signal.SIGINT, ExitStatus.INTERRUPTED), (signal.SIGTERM, -signal.SIGTERM)],
)
def test_the_gateway_waits_until_its_server_starts_or_a_signal_arrives(stop, status, tmp_path):
    (address,) = free_addresses(1)
    options = ["--listen=127.0.0.1:0", "--timeout=0.2"]
    command = [sys.executable, "-m", "liferaft", "http", address, *options]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, cwd=tmp_path
    ) as gateway:
        try:
            assert gateway.stderr.readline().startswith("The gateway waits for its server: ")
            if stop is None:
                with liferaft.serve(Counter(), address):
                    assert gateway.stdout.readline().startswith("The gateway is at ")
            else:
                gateway.send_signal(stop)
                assert status == gateway.wait(60)
        finally:
            gateway.kill()


@pytest.mark.slow
@pytest.mark.processes
def test_a_waiting_gateway_takes_no_request_that_it_would_execute_later(tmp_path):
    address, listen = free_addresses(2)
    host, port = listen.split(":")
    options = [f"--listen={listen}", "--timeout=0.2"]
    command = [sys.executable, "-m", "liferaft", "http", address, *options]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, cwd=tmp_path) as gateway:
        try:
            assert gateway.stderr.readline().startswith("The gateway waits for its server: ")
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection((host, int(port))).close()
        finally:
            gateway.kill()
