"""Only causes that a restart cannot cure keep a node down."""

import errno
import os
import re
import socket
from collections.abc import Callable
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from liferaft import errors
from liferaft.cli import main
from liferaft.cluster.members import auto_join
from liferaft.cluster.node import ClusterNode
from liferaft.node import runner
from liferaft.storage.directory import lock_directory
from liferaft.storage.disk import SystemDisk, SystemFile
from liferaft.system import owners
from tests.cli.harness import run_nodes_in_this_thread

IsRestarted = Callable[..., bool]


@pytest.fixture
def is_restarted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> IsRestarted:
    """Return a function that runs a failing node, and says what its systemd unit would do."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)  # This restores what the node adds to the path.
    run_nodes_in_this_thread(monkeypatch)
    assert 0 == main.run(["init", "n1=127.0.0.1", "--object", "liferaft.recipes:KeyValue"])
    monkeypatch.chdir("cluster/n1")
    unit = dict(re.findall(r"^(\w+)=(.*)$", Path("liferaft.service").read_text(), re.MULTILINE))
    assert ("always", "0") == (unit["Restart"], unit["StartLimitIntervalSec"])
    assert "continue" == unit["OOMPolicy"]  # The node itself decides after its child was killed.
    for name in ("LISTEN", "HTTP_LISTEN"):
        monkeypatch.setenv(f"LIFERAFT_{name}", "127.0.0.1:0")

    def run(*options: str) -> bool:
        status = main.run(["node", "--config=liferaft.toml", "--segment-bytes=65536", *options])
        assert 0 != status
        return str(int(status)) not in unit["RestartPreventExitStatus"].split()

    return run


@pytest.mark.slow
@pytest.mark.parametrize("option", ["--listen", "--http-listen"])
def test_an_address_may_become_usable(
    option: str, is_restarted: IsRestarted, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unknown(*_: object, **__: object) -> None:
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    assert is_restarted(option, "192.0.2.1:7400")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        assert is_restarted(option, f"127.0.0.1:{taken.getsockname()[1]}")
    look_up = socket.getaddrinfo
    monkeypatch.setattr(
        socket,
        "getaddrinfo",
        lambda host, *a, **k: (unknown if host == "db.example" else look_up)(host, *a, **k),
    )
    assert is_restarted(option, "db.example:7400")


@pytest.mark.slow
def test_the_previous_process_may_release_its_socket_and_its_directory(
    is_restarted: IsRestarted,
) -> None:
    with socket.create_server("n1.sock", family=socket.AF_UNIX):
        assert is_restarted("--listen", "unix:n1.sock")
    unlock = lock_directory(SystemDisk(), "data")
    assert is_restarted()
    unlock()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["liferaft.toml", "n1.key", "tokens.json"])
def test_a_missing_file_may_be_mounted(name: str, is_restarted: IsRestarted) -> None:
    Path(name).unlink()

    assert is_restarted()


def test_root_does_not_start_a_node_in_the_folder_of_another_user(
    is_restarted: IsRestarted, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    if os.geteuid() == 0:
        os.chown(".", 10001, -1)
    monkeypatch.setattr(owners, "is_root", lambda: True)
    monkeypatch.setattr(runner, "serve_node", AsyncMock())

    assert not is_restarted()
    assert "sudo -u" in capsys.readouterr().err


def test_the_journal_gets_the_name_of_the_program_and_its_failure_as_an_error(
    is_restarted: IsRestarted, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("JOURNAL_STREAM", f"{os.fstat(2).st_dev}:{os.fstat(2).st_ino}")
    is_restarted("--bogus")

    assert capfd.readouterr().err.startswith("<3>liferaft: ")
    assert "SyslogIdentifier=liferaft" in Path("liferaft.service").read_text().splitlines()


def test_the_disk_may_be_mounted(
    is_restarted: IsRestarted, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "access", lambda *_: False)  # the user of the tests may be root

    assert is_restarted()
    Path("data").mkdir()
    assert is_restarted()


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EIO])
@pytest.mark.slow
def test_a_full_or_failing_disk_may_work_again(
    number: int, is_restarted: IsRestarted, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(SystemFile, "allocate", fail)

    assert is_restarted()


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (MemoryError(), True),
        (ImportError("a package is half installed"), True),
        (errors.LiferaftError("the driver has met a bug"), True),
        (errors.InvariantViolated("a bug"), True),
        (errors.DiskFull("no room for the log"), True),
        (errors.Removed("by the operator"), False),
        (errors.DamagedLog("a wrong checksum"), False),
        (errors.DataDirectoryError("of another node"), False),
    ],
)
def test_the_failures_of_a_running_node(
    error: Exception, expected: bool, is_restarted: IsRestarted, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: object, **__: object) -> None:
        raise error

    monkeypatch.setattr(runner, "serve_node", fail)

    assert expected == is_restarted()


@pytest.mark.parametrize("option", ["--listen=7400", "--id=n9", "--backup-keep=0", "--bogus"])
def test_wrong_settings_keep_a_node_down(option: str, is_restarted: IsRestarted) -> None:
    assert not is_restarted(option)


@pytest.mark.slow
def test_a_node_with_a_new_disk_is_restarted_only_if_it_can_take_a_new_name(
    is_restarted: IsRestarted, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def wait_failed(node: ClusterNode) -> errors.LiferaftError:
        node.driver.fail(errors.OutdatedDirectory("not the directory that the cluster knows"))
        assert node.failure is not None
        return node.failure

    monkeypatch.setattr(ClusterNode, "wait_failed", wait_failed)
    monkeypatch.setattr(auto_join, "QUESTION_TIMEOUT", 0.01)
    joining = ("--join", "--peers=n1=127.0.0.1:7400,n2=127.0.0.1:1")

    assert not is_restarted(*joining)
    assert is_restarted(*joining, "--auto-join")
