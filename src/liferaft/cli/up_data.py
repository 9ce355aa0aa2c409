"""The data of `liferaft up`: a directory for each node, and a note of what they hold.

Only a node can read which objects its log has. With the note, `up` refuses other classes before it
starts any node, and `liferaft kill` finds the cluster. The note lists the nodes with which the
cluster began. Only the nodes' own files say which of them were removed since.
"""

import shutil
from collections.abc import Collection
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

import msgspec

from liferaft.cluster.members.exclusion import stored_exclusion
from liferaft.errors import ConfigurationError, StorageError
from liferaft.node.catalog import RECIPES
from liferaft.storage.directory import lock_directory, lock_path
from liferaft.storage.disk import SystemDisk, lock_holder
from liferaft.storage.inspection import inspect, read_configurations
from liferaft.storage.snapshots.store import newest_valid
from liferaft.system.operating_system import IS_WINDOWS

DATA_DEFAULT: Final = Path("liferaft-data")

START_ANEW: Final = "add --data FOLDER to use another folder, or --reset to delete the data"

NO_MEMBER_LEFT: Final = (
    "The cluster's data is with the members that you added, which you start with `liferaft node`."
    " For a new cluster, add --data FOLDER"
)

_GITIGNORE: Final = """\
# The data of `liferaft up`.
/.gitignore
/up.json
/n[1-9]/
/n[1-9].log
"""
"""It has no `*`, because `--data` may name a folder that has the user's files too."""


class Contents(msgspec.Struct, frozen=True):
    """The addresses of the nodes, and the user's classes (`module:Class`) by object name."""

    addresses: list[str] = []
    classes: dict[str, str] = {}
    has_recipes: bool = False

    @property
    def objects(self) -> set[str]:
        """The names of all objects."""
        return {*self.classes, *(RECIPES if self.has_recipes else ())}


class UpData:
    """The directory of `liferaft up --data`, which need not exist."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._note = path / "up.json"

    def read(self) -> Contents:
        """Return the note. It is empty if there is none, or if the nodes' data was deleted."""
        return self._read_note() if self._node_directories() else Contents()

    def has_data(self) -> bool:
        """Return whether any node has a directory here."""
        return bool(self._node_directories())

    def nodes(self) -> dict[str, str]:
        """Return the addresses of the nodes of the last run, even if their data was deleted."""
        addresses = self._read_note().addresses
        return {f"n{number}": address for number, address in enumerate(addresses, 1)}

    def size(self) -> int | None:
        """Return the number of nodes, the removed ones included, or None if there is no data."""
        numbers = [int(each.name[1:]) for each in self._node_directories()]
        return len(self.read().addresses) or max(numbers, default=None)

    def knows_removal(self, node: str) -> bool:
        """Return whether a node has recorded that it was removed, as it does before it ends."""
        return stored_exclusion(SystemDisk(is_read_only=True), str(self._path / node)) == "removed"

    def removed(self) -> set[str]:
        """Return the nodes that were removed from the cluster. No node may run."""
        disk = SystemDisk(is_read_only=True)
        directories = self._node_directories()
        names = {each.name for each in directories if self.knows_removal(each.name)}
        # A node may have been down at its removal, or its directory may have been deleted since.
        # Each stop stores a snapshot. After a crash, only the logs may have the removal, but they
        # are slow to read, and a node that still has its directory learns it from the others.
        is_complete = len(directories) == self.size()
        for directory in directories:
            with suppress(StorageError, ConfigurationError, OSError):  # The node reports damage.
                if not is_complete:
                    for each in read_configurations(disk, inspect(disk, str(directory))):
                        # The removal of a voter is final once any log has it. But if only its own
                        # log has it, the others may still need its vote to complete the change.
                        names |= set(each.retired) - {directory.name}
                elif newest := newest_valid(disk, str(directory)):
                    names |= set(newest.snapshot.configuration.retired)
        return names

    def _read_note(self) -> Contents:
        if not self._note.exists():
            return Contents()
        try:
            return msgspec.json.decode(self._note.read_bytes(), type=Contents)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise ConfigurationError(f"{self._note} is damaged: delete this file") from error

    def write(self, contents: Contents) -> None:
        """Replace the note, and keep the data out of git."""
        self._path.mkdir(parents=True, exist_ok=True)
        # The user may have a file of that name already, as with `--data .`.
        with suppress(FileExistsError), (self._path / ".gitignore").open("x") as file:
            file.write(_GITIGNORE)
        new = self._note.with_suffix(".new")
        new.write_bytes(msgspec.json.encode(contents))
        new.replace(self._note)

    def processes(self) -> dict[str, int]:
        """Return the process id of each node that runs."""
        found = {each.name: lock_holder(lock_path(str(each))) for each in self._node_directories()}
        return {node: pid for node, pid in found.items() if pid is not None}

    def check_fits(self, size: int, objects: Collection[str], removed: Collection[str]) -> None:
        """Raise `ConfigurationError` unless `size` nodes with these objects can use the data.

        `size` includes the nodes that were `removed`.
        """
        held = self.read()
        # The members are stored in the data, so another number of nodes does not change them.
        held_size = self.size() or size
        members = {f"n{number}" for number in range(1, held_size + 1)}.difference(removed)
        if not members:
            raise ConfigurationError(
                f"all nodes in {self._path} were removed from their cluster. {NO_MEMBER_LEFT}"
            )
        lost = members.difference(each.name for each in self._node_directories())
        # The note names objects only after all nodes have made their directories.
        if held.objects and lost:
            raise ConfigurationError(
                f"{self._path} holds the directories of only {len(members - lost)} of its"
                f" {len(members)} nodes, and `liferaft up` cannot replace a node that has lost its"
                f" data. Put the directories back. For a new cluster, {START_ANEW}"
            )
        missing = held.objects.difference(objects)
        if held_size == size and not missing:
            return
        needed = [spec for name, spec in held.classes.items() if name in missing]
        # The recipes are the default only while the command names no class.
        if missing and (held.has_recipes or set(objects) == RECIPES.keys()):
            needed.append("--recipes")
        if held_size != size:
            needed.append(f"--nodes {len(members)}")
        hosted = [*held.classes.values(), *(["the recipes"] if held.has_recipes else [])]
        what = "1 node" if len(members) == 1 else f"{len(members)} nodes"
        what += f" with {' and '.join(hosted)}" if hosted else ""
        raise ConfigurationError(
            f"{self._path} holds the data of {what}. To keep using it, run this command with"
            f" `{' '.join(needed)}`. For a new cluster, {START_ANEW}"
        )

    def reset(self) -> None:
        """Delete only the directories of the nodes. Raises `DataDirectoryError` if one runs."""
        directories = self._node_directories()
        with ExitStack() as locks:
            for directory in directories:
                locks.callback(lock_directory(SystemDisk(), str(directory)))
            if IS_WINDOWS:  # It cannot delete a directory that has an open file.
                locks.close()
            for directory in directories:
                try:
                    _delete(directory)
                except OSError as error:
                    raise ConfigurationError(
                        f"only a part of the data was deleted: {error}. Close the programs that use"
                        f" {directory}, and repeat --reset"
                    ) from error

    def _node_directories(self) -> list[Path]:
        return sorted(each.parent for each in self._path.glob("n[1-9]/identity"))


def _delete(directory: Path) -> None:
    # The identity is deleted last, so that the next reset finds what an interrupted one has left.
    for each in sorted(directory.iterdir(), key=lambda each: each.name == "identity"):
        if each.is_dir() and not each.is_symlink():
            shutil.rmtree(each)
        else:
            each.unlink()
    if not directory.is_symlink():
        directory.rmdir()
