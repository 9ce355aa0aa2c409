"""`liferaft up`, and the configuration that all commands share."""

import json
import re
import shutil
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from liferaft.cli.commands.up import _Copies
from liferaft.cli.up_data import UpData
from liferaft.rpc.transport.address import parse_address
from tests.cli.harness import DEADLINE
from tests.cli.recipes import LIFERAFT, Up, is_alive, line_of
from tests.docs.pages import wait_until
from tests.support.running import output_of, running

pytestmark = [pytest.mark.slow, pytest.mark.processes]

TODO = "liferaft.recipes.todo:TodoList"


def test_up_restarts_a_killed_node_stops_on_ctrl_c_and_keeps_its_data(tmp_path: Path) -> None:
    up = Up(tmp_path, nodes=3)
    with up.cluster(TODO, "--recipes") as process:
        killed = json.loads(up.run("kill", "leader", "--json").stdout)
        assert up.pids[killed["node"]] == killed["pid"]
        assert wait_until(lambda: not is_alive(killed["pid"]))
        assert 0 == up.run("kv", "put", "color", "blue").returncode
        assert 0 == up.run("call", "TodoList.add", "milk").returncode
        assert wait_until(lambda: up.run("status").returncode == 0)
        process.send_signal(signal.SIGINT)
        assert 0 == process.wait(DEADLINE)
    assert not any(map(is_alive, up.pids.values()))
    assert "no cluster runs in liferaft-data" in up.run("kill", "n1").stderr
    assert (
        f"liferaft: liferaft-data holds the data of 3 nodes with {TODO} and the recipes. To keep"
        f" using it, run this command with `{TODO} --recipes`. For a new cluster, add --data"
        " FOLDER to use another folder, or --reset to delete the data\n"
    ) == up.run("up").stderr

    with up.cluster(TODO, "--recipes"):
        assert "blue\n" == up.run("kv", "get", "color").stdout


def test_up_continues_without_a_removed_node(tmp_path: Path) -> None:
    up = Up(tmp_path, nodes=2)
    remaining = up.address.split(",")[1]
    command = (*LIFERAFT, "up", TODO)
    with running(*command, stderr=subprocess.STDOUT, env=up.env, cwd=tmp_path) as process:
        lines = iter(output_of(process))
        assert next(lines).startswith("The cluster is ready at")
        assert 0 == up.run("member", "remove", "n1", "--force").returncode
        assert f"n1 was removed, and stays down. The cluster continues at {remaining}\n" in lines
        assert 0 == up.run("call", "add", "milk").returncode
        process.terminate()
        assert 0 == process.wait(DEADLINE)

    (tmp_path / "liferaft-data" / "n1" / "excluded-removed").unlink()  # as if it had been down
    assert {"n1"} == UpData(tmp_path / "liferaft-data").removed()

    shutil.rmtree(tmp_path / "liferaft-data" / "n1")  # The node has said that it is not needed.
    unused = parse_address(up.address.split(",")[0])
    with socket.create_server((unused.host, unused.port)), up.start(*command, "--json") as process:
        facts = json.loads(line_of(process))
        assert remaining == facts["address"]
        assert ["n2"] == list(facts["pids"])
        assert "milk" in up.run("call", remaining, "items").stdout
        process.terminate()
        assert 0 == process.wait(DEADLINE)

    with up.start(*command, "--reset", "--json") as process:
        assert ["n1", "n2"] == list(json.loads(line_of(process))["pids"])


def test_up_refuses_a_port_in_use_and_its_nodes_end_with_it(tmp_path: Path) -> None:
    up = Up(tmp_path)
    with up.start("liferaft", "up", TODO, "--json") as process:
        pid = json.loads(line_of(process))["pids"]["n1"]
        second = up.run("up", "--data", "other")
        assert "start its nodes with --recipes" in up.run("kv", "list").stderr

    assert (2, True) == (second.returncode, f"{up.address} is in use" in second.stderr)
    assert not (tmp_path / "other").exists()
    assert wait_until(lambda: not is_alive(pid))


def test_one_file_configures_the_node_the_commands_and_the_helpers(tmp_path: Path) -> None:
    up = Up(tmp_path)
    del up.env["LIFERAFT_ADDRESS"]
    up.run("certs", "authority", "tls")
    up.run("certs", "issue", "tls", "all")
    token = json.loads(
        up.run(
            "certs", "token", "--file=tokens", "--name=all", "--role=peer", "--role=admin", "--json"
        ).stdout
    )["token"]
    (tmp_path / "token").write_text(token)
    (tmp_path / "liferaft.toml").write_text(
        f'id = "n1"\npeers = "n1={up.address}"\ndata = "data"\ntimeout = 30\n'
        'tls_authority = "tls/authority.crt"\ntls_certificate = "tls/all.crt"\n'
        'tls_key = "tls/all.key"\ntokens = "tokens"\ntoken_file = "token"\n'
    )
    program = "from liferaft.recipes import Store; print(Store().get('k'))"
    with up.start("liferaft", "node") as node:
        assert "listens on" in line_of(node)
        assert 0 == up.run("kv", "put", "k", "v").returncode
        assert 0 == up.run("member", "list").returncode
        with up.start("python", "-c", program) as helper:
            assert "v" == line_of(helper)
        up.env.update(LIFERAFT_TOKEN_FILE="wrong")  # noqa: S106 - a file
        (up.directory / "wrong").write_text("w" * 43)
        assert 5 == up.run("kv", "get", "k").returncode
        assert 0 == up.run("kv", "get", "k", "--token-file", "token").returncode


def test_bash_completes_commands_and_options(tmp_path: Path) -> None:
    up = Up(tmp_path)
    script = """
        source <(liferaft completion bash)
        function=$(complete -p liferaft | sed 's/.*-F \\([^ ]*\\).*/\\1/')
        try() { COMP_WORDS=(liferaft "$@") COMP_CWORD=$#; $function; echo "${COMPREPLY[@]}"; }
        try ele
        try kv put --tt
    """

    assert "elect\n--ttl\n" == subprocess.check_output(
        ["bash", "-c", script], env=up.env, text=True
    )


def test_up_is_quiet_reloads_its_classes_and_resets_its_data(tmp_path: Path) -> None:
    up, file = Up(tmp_path, nodes=3), tmp_path / "shop.py"
    source = "class Shop:\n    total: int = 0\n    def add(self) -> int:\n"
    source += "        self.total += 1\n        return self.total\n"
    file.write_text(source)
    command = (*LIFERAFT, "up", "shop:Shop", "--reload")
    with running(*command, stderr=subprocess.STDOUT, env=up.env, cwd=tmp_path) as process:
        lines = iter(output_of(process))
        assert next(lines).startswith("The cluster is ready at")
        assert "1\n" == up.run("call", "add").stdout
        assert "a cluster already runs" in up.run("up", "--reset").stderr

        file.write_text("class Shop(")
        assert any("waiting for a change" in line for line in lines)
        file.write_text(source.replace("+= 1", "+= 10"))
        assert any("The cluster is ready." in line for line in lines)
        assert "11\n" == up.run("call", "add").stdout
        process.terminate()
        assert 0 == process.wait(DEADLINE)

    file.write_text(source.replace("total", "count"))
    reason, advice = up.run("up", "shop:Shop").stderr.splitlines()
    assert ("Shop.total" in reason, "--reset" in advice) == (True, True)
    file.write_text(source.replace("(self)", "(self, amount)"))
    refused = up.run("up", "shop:Shop", "--reset").stderr
    assert "Shop.add(amount): the parameter is not annotated" in refused.splitlines()[1]

    file.write_text(source.replace("+= 1", "+= 10"))
    (notes := tmp_path / "liferaft-data" / "copy" / "identity").parent.mkdir()
    notes.touch()
    with up.cluster("shop:Shop", "--reset", "--nodes=1"):
        assert ("10\n", True) == (up.run("call", "add").stdout, notes.exists())


def test_a_reload_repairs_an_invalid_state(tmp_path: Path) -> None:
    up = Up(tmp_path, nodes=3)
    file = tmp_path / "shop.py"
    faulty = "class Shop:\n    cents: int = 1000\n    def cut(self) -> str:\n"
    faulty += "        self.cents /= 2\n        return repr(self.cents)\n"
    corrected = faulty.replace("/=", "//=")
    file.write_text(faulty)
    command = (*LIFERAFT, "up", "shop:Shop", "--reload")
    with running(*command, stderr=subprocess.STDOUT, env=up.env, cwd=tmp_path) as process:
        lines = iter(output_of(process))
        assert next(lines).startswith("The cluster is ready at")
        assert '"500.0"\n' == up.run("call", "cut").stdout
        assert any("Shop.cents is invalid" in line for line in lines)

        file.write_text(second_version(corrected, "None"))
        assert any("the migration failed" in line for line in lines)
        file.write_text(second_version(corrected, "setattr(_, 'cents', round(_.cents))"))
        assert any("The cluster is ready." in line for line in lines)
        assert '"250"\n' == up.run("call", "cut").stdout
        process.terminate()
        assert 0 == process.wait(DEADLINE)


def test_one_start_with_the_old_code_keeps_the_data_after_a_crash(tmp_path: Path) -> None:
    up, file = Up(tmp_path), tmp_path / "shop.py"
    old_code = "class Shop:\n    total: int = 0\n    def add(self) -> int:\n"
    old_code += "        self.total += 1\n        return self.total\n"
    edited_code = old_code.replace("+= 1", "+= 10")
    file.write_text(old_code)
    with up.cluster("shop:Shop"):
        assert 0 == up.run("call", "add").returncode
        # A node that stops takes a snapshot. This copy has only the log, as after a crash.
        shutil.copytree(
            tmp_path / "liferaft-data", tmp_path / "crashed", ignore=shutil.ignore_patterns("*.new")
        )
    file.write_text(edited_code)
    answer = up.run("up", "shop:Shop", "--data=crashed")

    assert (2, "") == (answer.returncode, answer.stdout)
    assert re.search("crashed holds calls .*Shop was edited.* old code.* --reset", answer.stderr)
    assert "To keep the data, start `liferaft up` once with the old code" in answer.stderr

    file.write_text(old_code)
    with up.cluster("shop:Shop", "--data=crashed"):
        pass
    file.write_text(edited_code)
    with up.cluster("shop:Shop", "--data=crashed"):
        assert "11\n" == up.run("call", "add").stdout


def test_up_names_the_way_out_after_a_command_that_never_ends(tmp_path: Path) -> None:
    up, file = Up(tmp_path), tmp_path / "plan.py"
    source = (
        "class Plan:\n"
        "    next: int = 0\n"
        "    def advance(self, step: int, beyond: int) -> int:\n"
        "        while self.next <= beyond:\n"
        "            self.next += step\n"
        "        return self.next\n"
    )
    file.write_text(source)
    command = (*LIFERAFT, "up", "plan:Plan")
    with running(*command, stderr=subprocess.STDOUT, env=up.env, cwd=tmp_path) as process:
        lines = iter(output_of(process))
        assert next(lines).startswith("The cluster is ready at")
        assert "30\n" == up.run("call", "advance", "10", "25").stdout
        up.run("call", "advance", "0", "40", "--timeout=2")
        assert any("has been stuck" in line for line in lines)
        process.terminate()
        assert 0 == process.wait(DEADLINE)

    file.write_text(source.replace("+= step", "+= step or 1"))
    refusal = up.run("up", "plan:Plan").stderr
    assert "is stuck or cannot store its state, see --accept-changed-code" in refusal

    with up.cluster("plan:Plan", "--accept-changed-code"):
        assert "41\n" == up.run("call", "advance", "1", "0").stdout


def second_version(source: str, migration: str) -> str:
    lines = ["liferaft_version = 2", f"liferaft_migrations = {{2: lambda _: {migration}}}"]
    return source + "".join(f"    {line}\n" for line in lines)


def test_up_names_the_way_out_after_a_committed_migration_has_failed(tmp_path: Path) -> None:
    up, file = Up(tmp_path), tmp_path / "shop.py"
    old = (
        "from liferaft.storage.fork import is_forked\nclass Shop:\n    def add(self) -> None: ...\n"
    )
    file.write_text(old)
    with up.cluster("shop:Shop", "--nodes=1"):
        assert 0 == up.run("call", "add").returncode
    file.write_text(second_version(old, "1 / is_forked()"))  # It passes each dry run.
    failed = up.run("up", "shop:Shop", "--nodes=1").stderr
    file.write_text(old)
    undone = up.run("up", "shop:Shop", "--nodes=1").stderr

    assert re.search("ZeroDivisionError.*Correct the migration.*--accept-changed-code", failed)
    assert "correct only that function" in undone
    assert "old code" not in undone
    file.write_text(second_version(old, "1"))
    with up.cluster("shop:Shop", "--nodes=1", "--accept-changed-code"):
        assert 0 == up.run("call", "add").returncode


def test_up_refuses_a_default_that_cannot_be_stored_only_on_a_new_folder(tmp_path: Path) -> None:
    up = Up(tmp_path)
    file = tmp_path / "shop.py"
    source = "import dataclasses, typing\n@dataclasses.dataclass\nclass Item:\n"
    source += "    tags: typing.Sequence[str]{}\nclass Shop:\n    item: Item | None = None\n"
    source += "    def clear(self) -> None: ...\n"
    command = (*LIFERAFT, "up", "shop:Shop")

    def first_line(default: str, *options: str) -> str:
        file.write_text(source.format(default))
        with running(*command, *options, stderr=subprocess.STDOUT, env=up.env, cwd=tmp_path) as run:
            line = output_of(run).readline()
            if "ready" in line:
                run.terminate()
            run.wait(DEADLINE)
        return line

    assert "Item.tags cannot be stored with its default" in first_line(" = ()")
    assert "The cluster is ready" in first_line("")
    assert "Item.tags cannot be stored with its default" in first_line(" = ()", "--reset")
    assert "The cluster is ready" in first_line(" = ()")


def test_up_accepts_changed_code_only_without_reload(tmp_path: Path) -> None:
    refused = Up(tmp_path).run("up", "--reload", "--accept-changed-code")

    assert 2 == refused.returncode
    assert "Start once without --reload" in refused.stderr


def test_up_shows_a_traceback_of_all_nodes_once_for_each_call(tmp_path: Path) -> None:
    up = Up(tmp_path, nodes=3)
    (tmp_path / "shop.py").write_text(
        "import sys\n"
        "class Shop:\n"
        "    def sell(self) -> None: 1 / 0\n"
        "    def say(self) -> None: print('hello', file=sys.stderr)\n"
    )
    command = (*LIFERAFT, "up", "shop:Shop")
    with running(*command, stderr=subprocess.STDOUT, env=up.env, cwd=tmp_path) as process:
        lines = iter(output_of(process))
        assert next(lines).startswith("The cluster is ready at")
        assert 1 == up.run("call", "sell").returncode
        assert 0 == up.run("call", "say").returncode
        shown: list[str] = []
        while sum(line.endswith("hello\n") for line in shown) < 3:  # Other lines are not hidden.
            shown.append(next(lines))
        process.terminate()

    assert 1 == "".join(shown).count("ZeroDivisionError: division by zero")


def test_a_record_is_a_copy_only_if_another_node_has_just_logged_it() -> None:
    copies = _Copies()
    records = [("n1", 0.0), ("n2", 0.1), ("n1", 0.2), ("n2", 0.3), ("n3", 0.4), ("n3", 60.0)]

    found = [copies.is_copy(node, "Shop.sell raised KeyError", at) for node, at in records]

    assert [False, True, False, True, True, False] == found
    assert not copies.is_copy("n1", "Shop.sell raised ValueError", 60.0)


def test_up_is_not_ready_while_the_migration_fails(tmp_path: Path) -> None:
    up, file = Up(tmp_path), tmp_path / "shop.py"
    old = "class Shop:\n    def add(self) -> None: ...\n"
    file.write_text(old)
    with up.cluster("shop:Shop", "--nodes=1"):
        assert 0 == up.run("call", "add").returncode
    file.write_text(second_version(old, "1 / 0"))
    # The option skips the dry run at the start, so only the leader finds the mistake.
    refused = up.run("up", "shop:Shop", "--nodes=1", "--accept-changed-code")

    assert "ZeroDivisionError" in refused.stderr
    assert "is ready" not in refused.stdout


def test_up_shows_a_state_that_cannot_be_stored_and_the_way_out(tmp_path: Path) -> None:
    up, file = Up(tmp_path), tmp_path / "shop.py"
    file.write_text(
        "EMPTY: list[int] = []\n"
        "class Shop:\n"
        "    def __init__(self) -> None:\n"
        "        self.rows: list[list[int]] = [[]]\n"
        "    def add(self) -> int:\n"
        "        self.rows[-1:] = [EMPTY, EMPTY]\n"
        "        return len(self.rows)\n"
    )
    command = (*LIFERAFT, "up", "shop:Shop")
    with running(*command, stderr=subprocess.STDOUT, env=up.env, cwd=tmp_path) as process:
        lines = iter(output_of(process))
        assert next(lines).startswith("The cluster is ready at")
        assert "2\n" == up.run("call", "add").stdout
        assert any(re.search(r"Shop\.rows\[1\] .* global variable", line) for line in lines)
        backup = up.run("snapshot", "save", up.address, "backup")
        assert backup.stderr.startswith("liferaft: no snapshot was taken: the state is invalid")
        assert "A state that cannot be stored" in backup.stderr
        process.terminate()
        assert 0 == process.wait(DEADLINE)

    file.write_text(file.read_text().replace("EMPTY, EMPTY", "[], []"))
    assert "the value, see --accept-changed-code" in up.run("up", "shop:Shop").stderr
    with up.cluster("shop:Shop", "--accept-changed-code"):
        assert "3\n" == up.run("call", "add").stdout
        assert 0 == up.run("snapshot", "save", up.address, "backup").returncode


def test_up_continues_with_a_backup_that_was_restored_into_its_folder(tmp_path: Path) -> None:
    up = Up(tmp_path, nodes=3)
    with up.cluster(TODO):
        assert 0 == up.run("call", "TodoList.add", "milk").returncode
        assert 0 == up.run("snapshot", "save", "today.backup").returncode
    with up.cluster("--reset"):
        assert 0 == up.run("kv", "put", "color", "blue").returncode
    restored = up.run("snapshot", "restore", "today.backup", "--replace", "--data=liferaft-data")

    assert 0 == restored.returncode, restored.stderr
    with up.cluster(TODO):
        assert "milk" in up.run("call", "TodoList.items").stdout
