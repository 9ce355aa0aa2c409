"""`liferaft serve`."""

import asyncio
import json
import re
import signal
import sys
from itertools import takewhile
from pathlib import Path
from subprocess import STDOUT
from typing import Protocol

import pytest

import liferaft
from tests.cli.harness import DEADLINE
from tests.cli.recipes import LIFERAFT, Up, line_of
from tests.support.certificates import Files
from tests.support.running import output_of, running

pytestmark = [pytest.mark.slow, pytest.mark.processes]

SOURCE = """
import asyncio, resource, signal, sqlite3, threading
import liferaft
print("a module may print")


class Model:
    def __init__(self, name: str) -> None:
        self._name = name

    def ask(self) -> str:
        print("asked", flush=True)
        return self._name + input()


model = Model("answer: ")


class Room:
    _count = 0

    async def enter(self) -> int:
        self._count += 1
        await asyncio.sleep(0.5)
        self._count -= 1
        return self._count + 1


@liferaft.concurrent
class Hall(Room):
    pass


@liferaft.concurrent
class Meeting:
    _barrier = threading.Barrier(2)

    def enter(self) -> int:
        return self._barrier.wait() + 1


class Signalled:
    def get(self) -> int:
        signal.pthread_kill(threading.get_ident(), signal.SIGTERM)
        return 1


class Table:
    def __init__(self) -> None:
        self._db = sqlite3.connect(":memory:")

    def get(self) -> int:
        return self._db.execute("select 1").fetchone()[0]


class Batcher:
    def __init__(self) -> None:
        self._task = asyncio.create_task(asyncio.sleep(0, 1))
        liferaft.serve(model, "127.0.0.1:0").stop()  # The blocking functions work too.

    async def get(self) -> int:
        return await self._task


def table():
    return Table()


async def batcher():
    return Batcher()


class Impatient(Batcher):
    def __init__(self) -> None:
        asyncio.run(asyncio.sleep(0))


def lifespan():
    yield Table()


def hanging():
    print("making the object", flush=True)
    threading.Event().wait()


class Stuck:
    async def get(self) -> int:
        print("blocked", flush=True)
        threading.Event().wait()


class Files:
    def get(self) -> int:
        return resource.getrlimit(resource.RLIMIT_NOFILE)[0]
"""


class Source(Protocol):
    def get(self) -> int: ...


def get(up: Up, name: str) -> int:
    stub = liferaft.connect(Source, up.address, name=name, timeout=DEADLINE)
    try:
        return stub.get()
    finally:
        liferaft.close(stub)


class Room(Protocol):
    async def enter(self) -> int: ...


@pytest.fixture
def up(tmp_path: Path) -> Up:
    (tmp_path / "model.py").write_text(SOURCE)
    return Up(tmp_path)


def test_a_registered_server_starts_before_its_cluster_and_drains_on_sigterm(up: Up) -> None:
    serve = (*LIFERAFT, "serve", "model:model", "--register", "model", "--json")
    watch = "from liferaft.recipes import Session\nall(Session().watch('model'))\nprint('gone')"
    with up.start(*serve) as server, up.cluster():
        assert "Model" == json.loads(line_of(server))["object"]
        with up.start(*LIFERAFT, "call", "name:model", "ask") as client:
            assert "asked" == line_of(server)
            server.send_signal(signal.SIGTERM)
            with up.start(sys.executable, "-c", watch) as watcher:
                assert "gone" == line_of(watcher)
            print("42", file=server.stdin, flush=True)

            assert '"answer: 42"' == line_of(client)
        assert 0 == server.wait(DEADLINE)


def test_a_command_does_not_send_the_token_of_the_cluster_to_a_registered_server(up: Up) -> None:
    up.env["LIFERAFT_TOKEN"] = json.loads(
        up.run("certs", "token", "--file=tokens", "--name=all", "--json").stdout
    )["token"]
    serve = (*LIFERAFT, "serve", "model:model", "--register=model", "--tokens=tokens", "--json")
    with up.start(*serve) as server, up.cluster():
        address = json.loads(line_of(server))["address"]
        direct, named = (up.run("describe", each) for each in (address, "name:model"))

        assert (0, 5) == (direct.returncode, named.returncode)
        assert f"give the address {address}" in named.stderr


def test_a_server_does_not_take_the_address_of_a_node_by_default(up: Up) -> None:
    up.env |= {"LIFERAFT_PEERS": f"n1={up.address}", "LIFERAFT_LISTEN": up.address}
    with up.start(*LIFERAFT, "serve", "model:model", "--json") as server:
        assert up.address != json.loads(line_of(server))["address"]


def test_a_server_does_not_take_the_address_of_a_node_that_gets_its_peers_elsewhere(up):
    up.env |= {"LIFERAFT_ID": "n1", "LIFERAFT_LISTEN": up.address}

    assert "may be that node's address" in up.run("serve", "model:model").stderr


def test_a_server_listens_where_its_file_says(up, tmp_path, socket_path):
    (tmp_path / "server.toml").write_text(f'listen = "unix:{socket_path}"')
    with up.start(*LIFERAFT, "serve", "model:model", "--config=server.toml", "--json") as server:
        assert f"unix:{socket_path}" == json.loads(line_of(server))["address"]


@pytest.mark.parametrize(
    ("of_server", "of_client"),
    [
        ("--tls-certificate=host.crt --tls-key=host.key", "--tls-authority=AUTHORITY.crt"),
        ("--tls-certificate=host.crt --tls-key=host.key --tls", "--tls"),
        (
            "--tls-certificate=host.crt --tls-key=host.key --tls-authority=authority.crt",
            "--tls-authority=authority.crt --tls-certificate=CLIENT.crt --tls-key=CLIENT.key",
        ),
        ("--token-file=host.token", "--token-file=CLIENT.token"),
        ("--config=host.toml", "--config=CLIENT/liferaft.toml"),
        ("--config=plain.toml", "--config=plain.toml"),
    ],
)
def test_the_examples_for_clients_name_no_credentials_of_the_server(
    up: Up, tmp_path: Path, of_server: str, of_client: str
) -> None:
    Files(tmp_path)
    (tmp_path / "host.token").write_text(liferaft.new_token())
    (tmp_path / "host.toml").write_text(
        'tls_certificate = "host.crt"\ntls_key = "host.key"\ntls_authority = "authority.crt"'
    )
    (tmp_path / "plain.toml").write_text("timeout = 20")
    with up.start(*LIFERAFT, "serve", "model:model", *of_server.split()) as server:
        *_, command, python = (line_of(server) for _ in range(4))

    assert f"liferaft describe {of_client}" == command.strip()
    assert "host." not in python


def test_mistakes_are_reported_with_advice(up: Up) -> None:
    class Other:
        def nothing(self) -> None: ...

    with liferaft.serve(Other(), up.address):
        assert "--listen sets the address" in up.run("serve", "model:model").stderr
    assert "serve it as module:name" in up.run("serve", "model:Model").stderr
    assert "To choose the place" in up.run("serve", "model:Impatient").stderr
    assert "must return the object" in up.run("serve", "model:lifespan").stderr


@pytest.mark.parametrize(("name", "most"), [("Room", 1), ("Hall", 2), ("Meeting", 2)])
async def test_calls_run_one_at_a_time_by_default(up: Up, name: str, most: int) -> None:
    with up.start(*LIFERAFT, "serve", f"model:{name}") as server:
        assert f"{name} is ready at {up.address}" == line_of(server)
        assert ("several calls" in line_of(server)) == (most > 1)
        room = await liferaft.aconnect(Room, up.address, name=name)

        assert most == max(await asyncio.gather(room.enter(), room.enter()))
        await liferaft.aclose(room)


@pytest.mark.parametrize("name", ["Table", "table", "Batcher", "batcher"])
def test_the_object_is_made_where_its_methods_run(up: Up, name: str) -> None:
    with up.start(*LIFERAFT, "serve", f"model:{name}") as server:
        assert "is ready" in line_of(server)
        assert 1 == get(up, name.title())


def test_sigterm_stops_the_server_if_another_thread_receives_it(up: Up) -> None:
    with up.start(*LIFERAFT, "serve", "model:Signalled") as server:
        assert "is ready" in line_of(server)
        up.run("call", "get")

        assert 0 == server.wait(DEADLINE)


def test_a_signal_ends_the_wait_for_a_server_if_another_thread_receives_it(up: Up) -> None:
    program = (
        "import signal, sys, liferaft, model\n"
        "signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))\n"
        "liferaft.serve(model.Signalled(), sys.argv[1]).wait()"
    )
    with (
        up.start(sys.executable, "-c", program, up.address) as server,
        up.start(*LIFERAFT, "call", f"--timeout={DEADLINE}", "get"),
    ):
        assert 7 == server.wait(DEADLINE)


def test_a_signal_names_the_running_call_and_a_second_one_stops_even_a_blocked_loop(up: Up) -> None:
    command = (*LIFERAFT, "serve", "model:Stuck")
    with running(*command, stderr=STDOUT, env=up.env, cwd=up.directory) as server:
        lines = iter(output_of(server))
        assert any("in Python" in line for line in lines)
        with up.start(*LIFERAFT, "call", "get"):
            assert "blocked\n" == next(lines)
            server.terminate()
            assert next(lines).startswith("Waiting for Stuck.get.")
            server.terminate()

            assert 130 == server.wait(DEADLINE)


def test_reload_shows_where_the_constructor_fails_and_serves_the_corrected_class(up: Up) -> None:
    def save(source: str) -> None:
        # One rename is one change. After two, the server would restart during the call.
        (up.directory / "draft").write_text(source)
        (up.directory / "draft").replace(up.directory / "model.py")

    command = (*LIFERAFT, "serve", "model:Table", "--reload")
    with running(*command, stderr=STDOUT, env=up.env, cwd=up.directory) as server:
        lines = iter(output_of(server))
        assert any("Table is ready" in line for line in lines)
        save(SOURCE.replace('":memory:"', "1 / 0"))
        failure = "".join(takewhile(lambda line: "waiting for a change" not in line, lines))
        assert re.search(r'last\):\n  File ".*model.py", line \d+, in __init__', failure)
        save(SOURCE.replace("select 1", "select 2"))
        assert any("Table is ready" in line for line in lines)
        assert 2 == get(up, "Table")
        server.terminate()

        assert 0 == server.wait(DEADLINE)


def test_one_signal_stops_a_reloading_server_that_is_not_ready(up: Up) -> None:
    command = (*LIFERAFT, "serve", "model:hanging", "--reload")
    with running(*command, stderr=STDOUT, env=up.env, cwd=up.directory) as server:
        assert any("making the object" in line for line in output_of(server))
        server.terminate()

        assert 0 == server.wait(DEADLINE)


def test_the_limit_of_open_files_is_raised(up: Up) -> None:
    with up.start("bash", "-c", "ulimit -Sn 256; exec liferaft serve model:Files") as server:
        assert "is ready" in line_of(server)
        assert get(up, "Files") > 256
