"""The to-do list works on a bad network, on one server and on three nodes."""

import runpy
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import liferaft
from liferaft.rpc.transport.address import parse_address
from tests.docs.pages import ROOT, open_shell
from tests.support.running import output_of, run_python, running

pytestmark = pytest.mark.processes

EXAMPLE = ROOT / "examples" / "todo"
TIMEOUT = 120.0

# In a copy of network.py, this function replaces the imported class.
PRINT_LEAKS = """
def LeakySocket(connection, random, **leaks):
    for direction, leak in leaks.items():
        print(f"{direction}:", leak.loss, leak.duplicate, leak.delay_max, flush=True)
    return connection
"""

# Runs server.py with a `print` that sends SIGTERM, like a parent that reacts without any delay.
TERMINATE_WHEN_READY = f"""
import runpy, signal, sys

def print_and_terminate(*words, **options):
    print(*words, **options)
    signal.raise_signal(signal.SIGTERM)

sys.path.insert(0, {str(EXAMPLE)!r})
runpy.run_module("server", {{"print": print_and_terminate}}, "__main__")
"""


@pytest.fixture
def address() -> Iterator[str]:
    """Run a server of the list; yield its address."""
    with running(sys.executable, f"{EXAMPLE}/server.py", "127.0.0.1:0") as server:
        line = output_of(server).readline()
        try:
            yield line.removeprefix("the list is served at ").strip()
        finally:
            server.terminate()
            server.communicate(timeout=TIMEOUT)
    assert 0 == server.returncode


def run(script: str, *words: str, typed: str = "") -> subprocess.CompletedProcess[str]:
    return run_python(f"{EXAMPLE}/{script}", *words, typed=typed)


@pytest.mark.slow
def test_the_steps_of_the_readme_print_what_it_shows(tmp_path: Path) -> None:
    for program in EXAMPLE.glob("*.py"):
        shutil.copy(program, tmp_path)

    with open_shell(tmp_path) as shell:
        shell.follow((EXAMPLE / "README.md").read_text(encoding="utf-8"))
        shell.check(
            "liferaft up todo:TodoList", "The cluster is ready", "own terminal, after Ctrl-C"
        )
        shell.check("python client.py $NODES list", "[ ] 1 bake bread ... 40 of 41 done")


@pytest.mark.slow
def test_the_interactive_client_continues_after_an_invalid_command(address: str) -> None:
    result = run("client.py", address, typed="bogus\ndone 7\nadd buy milk\nlist\nquit\n")

    assert 0 == result.returncode
    assert "'bogus' is not a command" in result.stdout
    assert "the list has no item 7" in result.stdout
    assert "0 of 1 done" in result.stdout


@pytest.mark.slow
def test_a_watching_client_sees_items_that_others_add(address: str) -> None:
    with running(sys.executable, f"{EXAMPLE}/client.py", address, "watch") as watcher:
        before = output_of(watcher).readline()
        run("client.py", address, "add", "buy", "milk")
        after = output_of(watcher).readline()

    assert ("0 of 0 done\n", "[ ] 1 buy milk\n") == (before, after)


@pytest.mark.slow
def test_many_clients_can_fill_the_same_list_twice(address: str) -> None:
    command = ("many_clients.py", address, "--clients", "2", "--items", "2")
    run(*command)

    assert "all 4 new items are there exactly once, and done\n" == run(*command).stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    "falsify",
    [lambda items: items * 2, lambda items: [replace(each, is_done=False) for each in items]],
    ids=["repeated", "not done"],
)
def test_many_clients_reports_a_wrong_item(falsify: Callable[[list[Any]], list[Any]]) -> None:
    example = runpy.run_path(f"{EXAMPLE}/todo.py")
    todo = example["TodoList"]()
    items = todo.items
    todo.items = lambda: falsify(items())
    with liferaft.serve(todo, example["TodoList"], "127.0.0.1:0") as server:
        result = run("many_clients.py", server.address, "--clients", "1", "--items", "1")

    assert 1 == result.returncode
    assert "missing, repeated or not done: item 1 of client 1" in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize("command", ["client.py list", "many_clients.py --clients 1 --items 1"])
def test_the_clients_use_the_bad_network(address: str, tmp_path: Path, command: str) -> None:
    for program in EXAMPLE.glob("*.py"):
        shutil.copy(program, tmp_path)
    with (tmp_path / "network.py").open("a", encoding="utf-8") as network:
        network.write(PRINT_LEAKS)
    script, *words = command.split()

    result = run_python(f"{tmp_path}/{script}", address, *words)

    assert "outgoing: 0.1 0.1 0.01" in result.stdout
    assert "incoming: 0.1 0.1 0.01" in result.stdout


@pytest.mark.slow
async def test_the_bad_network_returns_leaky_connections(address: str) -> None:
    network = runpy.run_path(f"{EXAMPLE}/network.py")["BadNetwork"]()
    connection = await network.connect(parse_address(address))
    connection.close()

    assert isinstance(connection, liferaft.LeakySocket)


@pytest.mark.slow
def test_the_server_can_be_stopped_as_soon_as_it_has_printed_its_address() -> None:
    result = run_python("-c", TERMINATE_WHEN_READY, "127.0.0.1:0")

    assert result.stdout.startswith("the list is served at ")
    assert (0, "") == (result.returncode, result.stderr)


@pytest.mark.slow
def test_an_invalid_address_prints_one_line() -> None:
    result = run("client.py", "127.0.0.1", "list")

    assert (1, 1) == (result.returncode, len(result.stderr.splitlines()))
    assert result.stderr.startswith("client.py: '127.0.0.1' has no port")
