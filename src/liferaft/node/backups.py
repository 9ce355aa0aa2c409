"""Scheduled backups: a node copies a snapshot of its own state, with its blobs, into a directory.

Each node with the setting writes its own files, so the backups do not depend on which node leads.
The time in the name of the newest file determines the next backup, so a restart changes nothing.
"""

import asyncio
import datetime as dt
import math
import re
import time
from contextlib import suppress
from functools import partial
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
from liferaft.operating_system import create_private
from liferaft.storage.disk import SystemDisk, size_text
from liferaft.storage.snapshots.backup_file import INCOMPLETE_SUFFIX

RETRY_AFTER: Final = 30.0
"""Seconds after a failed backup, unless the interval is shorter."""

RETRY_FACTOR: Final = 10
"""The pause is at least this many times as long as the attempt, which may have copied gigabytes."""

CHECK_INTERVAL: Final = 1.0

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

    def complete(self, status: NodeStatus) -> NodeStatus:
        """Add the time of the newest backup, and the last failure, to the node's status."""
        is_known = self._has_looked or bool(self._problem)
        # A cluster that still has its initial state gets no backup, so none is missing.
        is_missing = is_known and self._newest_wall is None and not self._node.machine.is_initial
        directory, problems = str(self._directory), status.problems
        figures = BackupFigures(directory, self._policy.interval, self._newest_wall, is_missing)
        if self._problem:
            failed = ProblemKind.BACKUP_FAILED
            problems += (failed.of(status.node_id, cause=self._problem, directory=directory),)
        return replace(status, backups=figures, problems=problems)

    @property
    def _prefix(self) -> str:
        # A cluster that is founded again after a disaster has the same name, and must not delete
        # the backups of its predecessor. So use the whole unique id, which begins with the name.
        return re.sub(r"[^\w.-]", "_", f"{self._node.member_table.cluster}-{self._name}-")

    async def run(self) -> None:
        """Write a backup whenever one is due, until this is cancelled."""
        while True:
            pause = CHECK_INTERVAL
            began = asyncio.get_running_loop().time()
            try:
                # Look also if no backup can be written now: their age matters most then.
                if not self._has_looked and self._node.is_in_cluster:
                    existing = await asyncio.to_thread(self._existing, self._prefix)
                    self._newest_wall = max(existing, default=None)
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
        # After a crash, an incomplete file must not have the name of a backup.
        aside = self._directory / f".{self._prefix}new"
        await self._catch_up()
        node = self._node
        snapshot = await node.driver.take_snapshot()
        try:
            # The directory may be on a slow disk, which must not delay heartbeats.
            await asyncio.to_thread(self._create, aside)
            lost = await copy_backup(
                AdminService(node, reach=node.peers.reach_admin),
                snapshot,
                SystemDisk(),
                str(aside),
                bytes_per_second=node.config.snapshots.fetch_bytes_per_second,
                # With less, the backups of all nodes together would cost the cluster its tolerance.
                check_space=partial(self._check_space, 2 * node.needed_free_bytes()),
            )
            if lost:
                path = path.with_name(path.name + INCOMPLETE_SUFFIX)
            await asyncio.to_thread(self._publish, aside, path, self._prefix)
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
            await asyncio.wait_for(barrier.reached, RETRY_AFTER)
        except TimeoutError:
            raise behind from None

    def _create(self, path: Path) -> None:
        self._directory.mkdir(parents=True, exist_ok=True)
        create_private(path).close()

    def _check_space(self, reserved_bytes: int) -> None:
        """Raise `DiskFull` before a backup takes the space that the node needs for its data."""
        data = Path(self._node.config.data)
        is_shared = data.exists() and data.stat().st_dev == self._directory.stat().st_dev
        if is_shared and SystemDisk().free_bytes(str(data)) < reserved_bytes:
            raise DiskFull(
                f"the backup would leave less than {size_text(reserved_bytes)} free for the node's"
                f" data. Delete old backups in {self._directory} and lower --backup-keep, or put"
                " --backup-directory on another volume"
            )

    def _publish(self, aside: Path, path: Path, prefix: str) -> None:
        """Give a verified file its name. Delete old backups when the new one is durable."""
        aside.replace(path)
        SystemDisk().sync_directory(str(self._directory))
        older = [each for _, each in sorted(self._existing(prefix).items()) if each != path]
        complete = [each for each in (*older, path) if each.suffix != INCOMPLETE_SUFFIX]
        for each in older[: max(0, len(older) + 1 - self._policy.keep)]:
            # The newest complete backup may have the last copy of a lost value.
            if each not in complete[-1:]:
                each.unlink()

    def _existing(self, prefix: str) -> dict[float, Path]:
        """Return this node's backups by their time. Other files are never touched.

        Files from the future were written with a wrong clock, and would displace real backups.
        """
        self._directory.mkdir(parents=True, exist_ok=True)
        pattern = re.compile(re.escape(prefix) + r"(\d{8}T\d{6}Z)\.backup")
        found = {}
        for path in self._directory.iterdir():
            if match := pattern.fullmatch(path.name.removesuffix(INCOMPLETE_SUFFIX)):
                with suppress(ValueError):  # The digits are no time.
                    found[dt.datetime.fromisoformat(match[1]).timestamp()] = path
        return {when: path for when, path in found.items() if when <= time.time()}
