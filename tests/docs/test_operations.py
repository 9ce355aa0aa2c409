"""Steps of the operations guides that need more setup or checks than their pages show."""

import configparser
from pathlib import Path, PurePosixPath

import pytest

from tests.docs.pages import PAGES, blocks_of, open_shell

LOSE_THE_ROOM = """
```console
$ liferaft init n1=127.0.0.61 --worker rooms
...
$ liferaft node --config cluster/n1/liferaft.toml 2>live.log &
$ liferaft worker chat:Room --config cluster/rooms/liferaft.toml 2>&1 &
... runs Room
```
```python
import chat
import liferaft

admin = liferaft.Client(config="cluster/admin/liferaft.toml")
rooms = liferaft.Actors(chat.Room, cluster=admin)
rooms["lobby"].reset("boats", 5)
rooms["lobby"].load(5, [str(number) for number in range(5, 2500)])
liferaft.Admin(admin).save_backup("chat.backup")
rooms.delete("lobby")
assert "lobby" not in rooms
```
"""

QUERY_OF_THE_ROOM = """
    @liferaft.query
    def contents(self) -> tuple[str, list[str]]:
        return self.topic, self.messages[5:]
"""

CHECK_THE_ROOM = """
assert ("boats", [str(number) for number in range(5, 2500)]) == new.contents()
"""


@pytest.mark.slow
@pytest.mark.processes
def test_a_deleted_actor_is_copied_back_from_a_backup(tmp_path: Path) -> None:
    copy_back_a_deleted_actor(PAGES["docs/guides/operations/disk-space.md"], tmp_path)


def copy_back_a_deleted_actor(page: str, directory: Path) -> None:
    chat, reader, scratch, copy = blocks_of(page)
    (directory / "chat.py").write_text(chat.text + QUERY_OF_THE_ROOM)
    (directory / "reader.py").write_text(reader.text)

    with open_shell(directory) as shell:
        shell.follow(LOSE_THE_ROOM)
        shell.follow(f"```console\n{scratch.text}```\n```python\n{copy.text}{CHECK_THE_ROOM}```")


def test_the_unit_of_a_worker_has_the_command_and_the_folder_of_the_guide() -> None:
    """Running the unit needs systemd. The page runs the same command without it."""
    page = PAGES["docs/guides/operations/deployment.md"]
    (text,) = (block.text for block in blocks_of(page) if block.language == "ini")
    unit = configparser.ConfigParser()
    unit.read_string(text)
    command = unit["Service"]["ExecStart"].rpartition("/")[2]
    variable, _, config = unit["Service"]["Environment"].partition("=")
    folder = PurePosixPath(config).parent.name

    assert "LIFERAFT_CONFIG" == variable
    assert f"$ {command} --config cluster/{folder}/liferaft.toml" in page


@pytest.mark.slow
@pytest.mark.processes
def test_a_running_cluster_changes_a_key_and_then_its_authority(tmp_path: Path) -> None:
    """The steps of revocation-and-key-changes.md, with nodes that must accept each other."""
    with open_shell(tmp_path) as shell:

        def start(node: str) -> None:
            shell.check(f"liferaft node --config cluster/{node}/liferaft.toml 2>{node}.log &", "")
            shell.check(f"{node}=$!", "")

        shell.check("liferaft init n1=127.0.0.32 n2=127.0.0.33", "...")
        shell.check("export LIFERAFT_CONFIG=cluster/admin/liferaft.toml", "")
        start("n1")
        start("n2")
        shell.check("liferaft status", "health: healthy ...")

        shell.check("liferaft certs renew n1", "...")
        shell.check(
            "liferaft revoke --certificate cluster/authority/replaced/n1.1.crt", "n1#... is revoked"
        )

        shell.check("cp -rp cluster/admin stolen", "")
        for step in ("add-authority", "renew", "drop-authority"):
            shell.check(f"liferaft certs {step}", "...")
        for node in ("n1", "n2"):
            shell.check(f"kill ${node}; wait ${node}", "")
            start(node)
            shell.check("liferaft status", "health: healthy ...")

        shell.check("cp cluster/admin/authority.crt stolen", "")
        shell.check(
            "liferaft kv get color --config stolen/liferaft.toml --timeout 1  # exit status 3",
            "liferaft: ... does not accept the client certificate ...",
        )
