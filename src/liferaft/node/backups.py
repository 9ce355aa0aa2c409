"""Scheduled backups: a node copies a snapshot of its own state, with its blobs, into a directory.

Each node with the setting writes its own files, so the backups do not depend on which node leads.
The time in the name of the newest file determines the next backup, so a restart changes nothing.

When their volume lacks space, the node deletes its oldest backups: while it writes a new one, and
also while its data grows.
"""

import asyncio
import datetime as dt
import math
import re
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from liferaft.cluster.admin.backup import copy_backup
from liferaft.cluster.admin.service import AdminService
from liferaft.cluster.engine.pending import Barrier, ReadKind
from liferaft.cluster.node import ClusterNode
from liferaft.cluster.status.events import EventKind
from liferaft.cluster.status.problems import ProblemKind
from liferaft.cluster.status.report import BackupFigures, NodeStatus
from liferaft.errors import ChangeRefused, DiskFull, LiferaftError
from liferaft.storage.disk import SystemDisk
from liferaft.storage.snapshots.backup_file import INCOMPLETE_SUFFIX, CheckSpace, is_complete
from liferaft.storage.snapshots.file import SYNC_BYTES
from liferaft.system.files import create_private
from liferaft.system.sizes import size_text

RETRY_AFTER: Final = 30.0
"""Seconds after a failed backup, unless the interval is shorter."""

RETRY_FACTOR: Final = 10
"""The pause is at least this many times as long as the attempt, which may have copied gigabytes."""

CHECK_INTERVAL: Final = 1.0

KEEP_MIN: Final = 2
"""A lack of space leaves this many backups, because one of them may turn out to be damaged."""

SPACE_FACTOR: Final = 2
"""Old backups are deleted below this multiple of the free space that the node needs. So they are
gone before the node reports a low disk, and before the cluster refuses the growth of actors."""

SMALL_BYTES: Final = 16 * 1024 * 1024
"""Old backups of this total size would not help the node, so they only give way to a new backup."""

_MARGIN_BYTES: Final = 1024 * 1024
"""A file takes more space than its size: whole blocks, and the file system's own data."""

_TIME_FORMAT: Final = "%Y%m%dT%H%M%SZ"


class BackupPolicy(msgspec.Struct, frozen=True):
    """Where a node writes backups, after how many seconds, and how many of them it keeps."""

    directory: str
    interval: float
    keep: int


class Backups:
    """Writes the backups of one node, and deletes its oldest ones.

    `name` is the node's configured name, which stays the same when `--auto-join` renames the node.
    """

    def __init__(self, node: ClusterNode, name: str, policy: BackupPolicy) -> None:
        self._node = node
        self._policy = policy
        self._directory = Path(policy.directory).absolute()
        self._name = name
        self._newest_wall: float | None = None
        self._problem = ""
        self._has_looked = False  # for the backups from before this start
        self._deleted_for_space = 0
        self._deleting = threading.Lock()

    def complete(self, status: NodeStatus) -> NodeStatus:
        """Add the time of the newest backup, and the last failure, to the node's status."""
        is_known = self._has_looked or bool(self._problem)
        # A cluster that still has its initial state gets no backup, so none is missing.
        is_missing = is_known and self._newest_wall is None and not self._node.machine.is_initial
        directory, problems = str(self._directory), status.problems
        stats = BackupFigures(
            directory, self._policy.interval, self._newest_wall, is_missing, self._deleted_for_space
        )
        if self._problem:
            failed = ProblemKind.BACKUP_FAILED
            problems += (failed.of(status.node_id, cause=self._problem, directory=directory),)
        return replace(status, backups=stats, problems=problems)

    @property
    def _prefix(self) -> str:
        # A cluster that is created again after a disaster has the same name, and must not delete
        # the backups of its predecessor. So use the whole unique id, which begins with the name.
        return re.sub(r"[^\w.-]", "_", f"{self._node.member_table.cluster}-{self._name}-")

    @property
    def _aside(self) -> Path:
        # After a crash, an incomplete file must not have the name of a backup.
        return self._directory / f".{self._prefix}new"

    async def run(self) -> None:
        """Write a backup whenever one is due, until this is cancelled."""
        while True:
            pause = CHECK_INTERVAL
            began = asyncio.get_running_loop().time()
            try:
                # Look also if no backup can be written now: their age matters most then.
                if not self._has_looked and self._node.is_in_cluster:
                    existing, _ = await asyncio.to_thread(self._existing, self._prefix)
                    self._newest_wall = max(existing, default=None)
                    # The rest of an interrupted backup could leave no room for the next snapshot.
                    await asyncio.to_thread(self._aside.unlink, missing_ok=True)
                    self._has_looked, self._problem = True, ""
                if self._is_due():
                    await self._back_up()
                    self._problem = ""
            except ChangeRefused as error:
                # The state must not be stored now, as during an upgrade. That is a problem only
                # when a whole backup is missed.
                if time.time() > (self._newest_wall or math.inf) + 2 * self._policy.interval:
                    self._problem = str(error)
            except (LiferaftError, OSError) as error:
                self._problem = str(error)
                seconds = asyncio.get_running_loop().time() - began
                pause = min(max(RETRY_AFTER, RETRY_FACTOR * seconds), self._policy.interval)
                self._node.event_log.note(EventKind.BACKUP_FAILED, reason=self._problem)
            await asyncio.sleep(pause)

    async def watch_space(self) -> None:
        """Delete old backups whenever the node needs their space, until this is cancelled."""
        has_failed = False
        while True:
            await asyncio.sleep(CHECK_INTERVAL)
            if not self._has_looked:
                continue
            try:
                await asyncio.to_thread(self._space_check(), 0, 0)
                has_failed = False
            except OSError as error:
                if not has_failed:
                    reason = f"old backups cannot be deleted to make room: {error}"
                    self._node.event_log.note(EventKind.BACKUP_FAILED, reason=reason)
                has_failed = True

    def _is_due(self) -> bool:
        driver, newest = self._node.driver, self._newest_wall
        # An isolated or halted node has an old state, whose copies would displace better backups.
        is_current = driver.core.leader is not None and driver.halt is None
        if not is_current or self._node.machine.is_initial:
            return False
        # A backup is also due if the clock was set back to before the newest one.
        return newest is None or not newest <= time.time() < newest + self._policy.interval

    async def _back_up(self) -> None:
        now = int(time.time())
        name = dt.datetime.fromtimestamp(now, dt.UTC).strftime(_TIME_FORMAT)
        path = self._directory / f"{self._prefix}{name}.backup"
        aside = self._aside
        await self._catch_up()
        node = self._node
        snapshot = await node.driver.take_snapshot()
        try:
            # The directory may be on a slow disk, which must not delay heartbeats.
            await asyncio.to_thread(self._create, aside)
            lost = await copy_backup(
                AdminService(node, connect=node.connect_admin),
                snapshot,
                SystemDisk(),
                str(aside),
                bytes_per_second=node.config.snapshots.fetch_bytes_per_second,
                check_space=self._space_check(),
            )
            if lost:
                path = path.with_name(path.name + INCOMPLETE_SUFFIX)
            if await asyncio.to_thread(self._publish, aside, path, self._prefix):
                self._deleted_for_space = 0
        finally:
            await asyncio.to_thread(aside.unlink, missing_ok=True)
        self._newest_wall = now
        if lost:
            node.event_log.note(EventKind.BACKUP_INCOMPLETE, path=str(path), count=lost)
        else:
            node.event_log.note(EventKind.BACKUP_WRITTEN, path=str(path), index=snapshot.index)

    async def _catch_up(self) -> None:
        """Wait until this node has applied all that the cluster has committed by now.

        A new or lagging node knows a leader long before that, and its backup would be the newest.
        """
        behind = ChangeRefused("this node has not caught up with a leader")
        barrier = Barrier(lambda _: behind)
        self._node.driver.read(barrier, ReadKind.FOLLOW)
        try:
            await asyncio.wait_for(barrier.wait(), RETRY_AFTER)
        except TimeoutError:
            raise behind from None

    def _create(self, path: Path) -> None:
        self._directory.mkdir(parents=True, exist_ok=True)
        create_private(path).close()

    def _space_check(self) -> CheckSpace:
        """Return a blocking function that makes room for the next bytes of a backup.

        It raises `DiskFull` before a backup takes the space that the node needs for its data.
        """
        loop, prefix = asyncio.get_running_loop(), self._prefix
        data, needed_bytes = Path(self._node.config.data), self._node.needed_free_bytes()

        def check(written_bytes: int, more_bytes: int) -> None:
            self._directory.mkdir(parents=True, exist_ok=True)
            is_shared = data.exists() and data.stat().st_dev == self._directory.stat().st_dev
            reserved_bytes = needed_bytes if is_shared else 0
            # A small backup takes less than one file of the log, and is worth more on a low disk.
            is_large = written_bytes + more_bytes > SYNC_BYTES
            required_bytes = (reserved_bytes if is_large else 0) + _MARGIN_BYTES
            with self._deleting:
                left_bytes = SystemDisk().free_bytes(str(self._directory)) - more_bytes
                wanted_bytes = SPACE_FACTOR * reserved_bytes + _MARGIN_BYTES
                if left_bytes < wanted_bytes:
                    useful_bytes = left_bytes + self._old_bytes(prefix) - SMALL_BYTES
                    wanted_bytes = max(min(wanted_bytes, useful_bytes), required_bytes)
                for path in self._expendable(prefix) if left_bytes < wanted_bytes else ():
                    # Add the sizes, because some file systems report freed space only later.
                    left_bytes += path.stat().st_size
                    path.unlink()
                    loop.call_soon_threadsafe(self._note_deleted, path)
                    if left_bytes >= wanted_bytes:
                        break
            if is_shared and is_large and left_bytes < reserved_bytes:
                raise DiskFull(
                    f"the backup would leave less than {size_text(reserved_bytes)} free for the"
                    " node's data. The node keeps two backups while it writes a third. Enlarge the"
                    " volume, or put --backup-directory on another one"
                )

        return check

    def _note_deleted(self, path: Path) -> None:
        self._deleted_for_space += 1
        self._node.event_log.note(EventKind.BACKUP_DELETED, path=str(path))

    def _old_bytes(self, prefix: str) -> int:
        """Return the size of all but the newest backups. Unlike `_expendable`, it reads no file."""
        past, future = self._existing(prefix)
        old = [*future.values(), *past.values()][:-KEEP_MIN]
        return sum(each.stat().st_size for each in old)

    def _expendable(self, prefix: str) -> list[Path]:
        """Return the backups that may be deleted for lack of space, in the order of deletion."""
        past, future = self._existing(prefix)
        # After the clock was set back, either group may have the newest state.
        return _oldest(past, KEEP_MIN) + _oldest(future, max(1, KEEP_MIN - len(past)))

    def _publish(self, aside: Path, path: Path, prefix: str) -> bool:
        """Give a verified file its name. Delete old backups when the new one is durable.

        Returns whether there were more backups than the node should keep.
        """
        with self._deleting:
            aside.replace(path)
            SystemDisk().sync_directory(str(self._directory))
            past, _ = self._existing(prefix)
            for each in _oldest(past, self._policy.keep):
                if each != path:
                    each.unlink()
        return len(past) > self._policy.keep

    def _existing(self, prefix: str) -> tuple[dict[float, Path], dict[float, Path]]:
        """Return this node's backups from the past and from the future, each the oldest first.

        Those from the future were written with another clock, and would displace real backups.
        Other files are never touched.
        """
        self._directory.mkdir(parents=True, exist_ok=True)
        pattern = re.compile(re.escape(prefix) + r"(\d{8}T\d{6}Z)\.backup")
        past: dict[float, Path] = {}
        future: dict[float, Path] = {}
        for path in sorted(self._directory.iterdir()):
            match = pattern.fullmatch(path.name.removesuffix(INCOMPLETE_SUFFIX))
            if match and path.is_file():
                with suppress(ValueError):  # The digits are no time.
                    when = dt.datetime.fromisoformat(match[1]).timestamp()
                    (past if when <= time.time() else future)[when] = path
        return past, future


def _oldest(backups: dict[float, Path], keep: int) -> list[Path]:
    """Return the oldest backups beyond `keep`, but never the newest complete one; blocking."""
    paths = list(backups.values())
    if len(paths) <= keep:
        return []
    # Newer files may be damaged, or lack a value of which this one has the last copy.
    disk = SystemDisk(is_read_only=True)
    complete = next((each for each in reversed(paths) if is_complete(disk, str(each))), None)
    return [each for each in paths if each != complete][: len(paths) - keep]
