"""`liferaft init`. The guide Deployment runs the whole cluster, and replaces a machine."""

import os
import shutil
import socket
import stat
import subprocess
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from liferaft.cli import main
from liferaft.recipes import Store
from tests.cli.harness import DEADLINE
from tests.cli.provisioned import Provisioned
from tests.docs.pages import wait_until


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    before = os.umask(0)
    yield
    os.umask(before)


def init(words: str) -> int:
    return main.run(["init", *words.split()])


def settings_of(folder: str) -> dict[str, Any]:
    return tomllib.loads(Path("cluster", folder, "liferaft.toml").read_text())


def files() -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in Path().rglob("*") if path.is_file()}


def test_only_the_owner_can_read_secrets_and_each_folder_has_only_its_own() -> None:
    assert 0 == init("n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3")

    for path in Path().rglob("*"):
        is_public = path.suffix in (".crt", ".toml", ".service") or path.name == ".gitignore"
        assert not stat.S_IMODE(path.stat().st_mode) & (0o033 if is_public else 0o077), path
    keys = {str(path) for path in Path("cluster").rglob("*.key")}
    folders = ("n1", "n2", "n3", "admin", "client", "authority")
    assert {f"cluster/{each}/{each}.key" for each in folders} == keys
    assert 6 == len({path.read_text() for path in Path("cluster").rglob("*.key")})
    assert {
        ".gitignore",
        "authority.crt",
        "n1.crt",
        "n1.key",
        "liferaft.toml",
        "liferaft.service",
        "tokens.json",
    } == {each.name for each in Path("cluster/n1").iterdir()}
    assert "[]\n" == Path("cluster/n1/tokens.json").read_text()
    assert not Path("cluster/client/tokens.json").exists()


def test_hosts_may_be_names_or_ipv6_addresses_and_may_have_ports() -> None:
    assert 0 == init("a=db.example:8000 b=fd00::2 c=[::1]:7401 --object shop:Till --recipes")

    peers = {"a": "db.example:8000", "b": "[fd00::2]:7400", "c": "[::1]:7401"}
    assert peers == settings_of("a")["peers"] == settings_of("client")["peers"]
    assert ["[::]:8100", "[fd00::2]:7500"] == [settings_of(n)["http_listen"] for n in "ab"]
    assert 0 == init("d=10.0.0.4 --replaces b")
    added = settings_of("d")
    assert (["shop:Till"], True, "b") == (added["object"], added["recipes"], added["replaces"])
    assert ["a", "c", "d"] == list(settings_of("client")["peers"])


def test_each_client_gets_the_new_addresses_and_keeps_its_own_settings() -> None:
    assert 0 == init("n1=10.0.0.1 --client web")
    config = Path("cluster/web/liferaft.toml")
    config.write_text(f"timeout = 3\n{config.read_text()}")
    assert 0 == init("n2=10.0.0.2")

    assert (3, ["n1", "n2"]) == (settings_of("web")["timeout"], list(settings_of("web")["peers"]))


def test_only_a_node_that_lists_only_itself_gets_the_new_addresses(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert 0 == init("n1=10.0.0.1")
    first = settings_of("n1")
    assert 0 == init("n2=10.0.0.2")
    said = capsys.readouterr().out
    assert "cluster/n1      has the new addresses; copy its liferaft.toml" in said
    assert "If n1 has never run, start it once with only n1" in said
    assert "Then put the others back." in said
    assert 0 == init("n3=10.0.0.3")

    assert "n1" not in capsys.readouterr().out
    assert first | {"peers": {"n1": "10.0.0.1:7400", "n2": "10.0.0.2:7400"}} == settings_of("n1")


def test_the_folder_of_a_replaced_node_stays_as_it_is() -> None:
    assert 0 == init("n1=10.0.0.1")
    config = Path("cluster/n1/liferaft.toml")
    alone = config.read_text()
    assert 0 == init("n2=10.0.0.2")
    config.write_text(alone)

    assert 0 == init("n3=10.0.0.3 --replaces n1")
    assert alone == config.read_text()


def test_a_first_node_whose_folder_was_moved_must_be_edited_by_hand(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert 0 == init("n1=10.0.0.1")
    Path("cluster/n1").rename("moved")
    assert 0 == init("n2=10.0.0.2")

    assert "Add the new nodes to [peers] in the liferaft.toml of n1" in capsys.readouterr().out


def test_a_new_node_does_not_undo_the_edits_of_a_folder() -> None:
    assert 0 == init("n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3 --client web")
    Path("cluster/web/liferaft.toml").write_text('peers = "n1=tunnel:7400,n2=10.0.0.2:7400"')
    Path("cluster/client/liferaft.toml").write_text('address = "proxy:7400"')
    admin = Path("cluster/admin/liferaft.toml")
    admin.write_text(f"timeout = 3\n{admin.read_text()}")
    assert 0 == init("n4=10.0.0.4 --replaces n2 --cluster second")

    assert {"peers": {"n1": "tunnel:7400", "n4": "10.0.0.4:7400"}} == settings_of("web")
    assert {"address": "proxy:7400"} == settings_of("client")
    assert (3, "second") == (settings_of("admin")["timeout"], settings_of("admin")["cluster"])


def test_a_damaged_folder_is_found_before_a_node_is_added() -> None:
    assert 0 == init("n1=10.0.0.1")
    Path("cluster/client/liferaft.toml").write_text("[peers")
    before = files()

    assert 2 == init("n2=10.0.0.2")
    assert before == files()


def init_with_authority_of(days: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("liferaft.node.certificates.AUTHORITY_DAYS", days)
        assert 0 == init("n1=10.0.0.1")


def test_a_change_of_all_folders_names_those_that_it_skips(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert 0 == init("n1=10.0.0.1")
    Path("cluster/client").rename("moved")

    for command in ("add-authority", "renew", "drop-authority"):
        assert 0 == main.run(["certs", command])
        assert "were skipped: client." in capsys.readouterr().err
    assert 0 == main.run(["certs", "renew", "n1"])
    assert "" == capsys.readouterr().err
    assert 0 == main.run(["certs", "renew", "client"])
    assert Path("cluster/client/client.crt").exists()


@pytest.mark.parametrize("command", ["certs renew", "init --client shop", "init n2=10.0.0.2"])
def test_an_authority_that_has_ended_signs_nothing(
    command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    init_with_authority_of(days=0)
    capsys.readouterr()
    before = files()

    assert 2 == main.run(command.split())
    assert "`liferaft certs add-authority`" in capsys.readouterr().err
    assert before == files()


@pytest.mark.parametrize(("days", "warnings"), [(1, 1), (89, 1), (91, 0)])
def test_an_authority_renews_with_a_warning_in_its_last_90_days(
    days: int, warnings: int, capsys: pytest.CaptureFixture[str]
) -> None:
    init_with_authority_of(days)
    assert warnings == capsys.readouterr().err.count("`liferaft certs add-authority`")
    key = Path("cluster/n1/n1.key")
    before = key.read_bytes()

    assert 0 == main.run(["certs", "renew", "--json"])
    assert warnings == capsys.readouterr().err.count("`liferaft certs add-authority`")
    assert before != key.read_bytes()


@pytest.mark.parametrize("days", [0, 89])
def test_a_new_authority_ends_the_refusal_and_the_warning(
    days: int, capsys: pytest.CaptureFixture[str]
) -> None:
    init_with_authority_of(days)
    capsys.readouterr()

    assert 0 == main.run(["certs", "add-authority"])
    assert 0 == main.run(["certs", "renew"])
    assert "" == capsys.readouterr().err


def test_the_old_authority_stays_until_all_certificates_are_renewed(
    capsys: pytest.CaptureFixture[str],
) -> None:
    init("n1=10.0.0.1")
    assert 0 == main.run(["certs", "add-authority"])
    assert 0 == main.run(["certs", "renew", "n1", "admin"])
    before = files()

    assert 2 == main.run(["certs", "drop-authority"])
    assert "client would be locked out" in capsys.readouterr().err
    assert before == files()


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("", "name the nodes"),
        ("n4", "NAME=HOST"),
        ("../x=h", "NAME=HOST"),
        ("client=h", "is taken"),
        ("n4=a n4=b", "is taken"),
        ("n4=0.0.0.0", "cannot reach"),
        ("n4=h:65500", "cannot reach"),
        ("n1=10.0.0.9", "never used twice"),
        ("n4=10.0.0.1", "the same address"),
        ("n4=h --replaces n9", "--replaces needs"),
        ("n4=h n5=i --replaces n1", "--replaces needs"),
        ("n4=h --cluster other", "leave out"),
        ("n4=h --replaces n1 --directory other", "has no cluster"),
        ("n4=h n5=h --directory other", "the same address"),
        ("n4=h --directory .", "is not empty"),
        ("--client n1", "never used twice"),
        ("--client web --admin web", "is taken"),
        ("n4=h --client n4", "is taken"),
        ("--client ../web", "is no name"),
        ("--client web --directory other", "name the nodes"),
    ],
)
def test_invalid_arguments_change_no_file(
    words: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    init("n1=10.0.0.1 n2=10.0.0.2")
    before = files()

    assert 2 == init(words)
    assert message in capsys.readouterr().err
    assert before == files()


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="apt install systemd")
def test_systemd_accepts_the_unit_without_a_warning() -> None:
    init("n1=10.0.0.1")
    command = ["systemd-analyze", "verify", "cluster/n1/liferaft.service"]
    verified = subprocess.run(command, capture_output=True, text=True, check=False)

    assert 0 == verified.returncode
    assert "liferaft.service" not in verified.stderr


@pytest.mark.slow
@pytest.mark.processes
def test_a_node_notifies_systemd_and_a_second_machine_adds_itself(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ExitStack() as stack, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0{tmp_path}")
        systemd.settimeout(DEADLINE)
        monkeypatch.setenv("NOTIFY_SOCKET", f"@{tmp_path}")
        cluster = Provisioned(tmp_path, stack, ("n1",))
        cluster.start("n1")

        assert b"READY=1" == systemd.recv(100)
        socket.create_connection((cluster.host("n1"), 7400)).close()
        with Store(cluster.client()) as store:
            store.put("color", "blue")
            cluster.init(f"n2={cluster.host('n2')}")
            cluster.start("n2")
            cluster.wait_for(lambda s: "n2" in s.nodes and not s.nodes["n2"].not_ready)
            cluster.kill("n2")
            cluster.start("n2")
            store.put("size", "large")  # Both nodes are needed for this.

        assert wait_until(lambda: "n2 became a voter" in cluster.log("n1"))
