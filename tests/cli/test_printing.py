"""The output of the user's methods, if it goes to a pipe."""

import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.cli.harness import DEADLINE
from tests.cli.recipes import LIFERAFT, Up, line_of
from tests.support.running import output_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]

SOURCE = """
class Greeter:
    def greet(self) -> None:
        print("hello")
"""

EMBEDDED = """
import liferaft, app
with liferaft.Node(app.Greeter, data=":memory:") as node:
    print(node.address, flush=True)
    input()
"""


@pytest.mark.parametrize("command", ["serve", "node", "worker"])
def test_a_printed_line_appears_at_once(tmp_path: Path, command: str) -> None:
    (tmp_path / "app.py").write_text(SOURCE)
    up = Up(tmp_path)
    up.env.pop("PYTHONUNBUFFERED", None)
    up.env["LIFERAFT_TIMEOUT"] = "50"
    arguments = ["app:Greeter"]
    stub = "liferaft.connect(Greeter)"

    with ExitStack() as stack:
        if command == "node":
            arguments = ["--id=n1", f"--peers=n1={up.address}", "--data=n1", "--object=app:Greeter"]
        elif command == "worker":
            stack.enter_context(up.cluster())
            stub = "liferaft.Actors(Greeter)['a']"
        process = stack.enter_context(up.start(*LIFERAFT, command, *arguments))
        program = f"import liferaft; from app import Greeter; {stub}.greet()"
        with up.start(sys.executable, "-c", program) as client:
            assert 0 == client.wait(DEADLINE)

        assert "hello\n" in output_of(process)


@pytest.mark.parametrize("kind", ["command", "embedded"])
def test_a_print_to_a_closed_pipe_does_not_fail_a_command(tmp_path: Path, kind: str) -> None:
    (tmp_path / "app.py").write_text(SOURCE)
    up = Up(tmp_path)
    up.env["LIFERAFT_TIMEOUT"] = "50"
    options = ["--id=n1", f"--peers=n1={up.address}", "--data=n1", "--object=app:Greeter"]
    arguments = ["-m", "liferaft", "node", *options] if kind == "command" else ["-c", EMBEDDED]

    with up.start(sys.executable, *arguments) as node:
        first_line = line_of(node)
        output_of(node).close()
        done = up.run("call", up.address if kind == "command" else first_line, "greet")

    assert 0 == done.returncode, done.stderr
