"""`StatusService`: builds the report of a running node, and decides whether the node is ready."""

import asyncio
import importlib.util
import logging
import time
from collections.abc import Callable
from contextlib import closing
from importlib.metadata import version
from pathlib import Path
from typing import Final

from liferaft.cluster.admin.service import UP_TO_DATE_ENTRIES, AdminService
from liferaft.cluster.node import ClusterNode
from liferaft.cluster.status.report import (
    STATUS_OBJECT,
    BackupFigures,
    Histogram,
    MethodFigures,
    NodeFigures,
    NodeReport,
    StatusSource,
)
from liferaft.errors import ConfigurationError
from liferaft.node.links import Links
from liferaft.node.logs import RefusalLog
from liferaft.node.recorder import Recorder, TimedDisk
from liferaft.operating_system import resident_bytes
from liferaft.raft.configuration import members
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.state_tree import STATE_OBJECT, StateSource, StateTree
from liferaft.rpc.context.deadline import deadline
from liferaft.rpc.runtime.object_dispatcher import ObjectDispatcher
from liferaft.rpc.schema.interface import Interface
from liferaft.storage.directory import segment_numbers, segment_path
from liferaft.storage.disk import Disk
from liferaft.transport.tls import Credentials

MEMBERS_TIMEOUT: Final = 0.3
"""Seconds that a leader waits for its followers to name their problems. It is short, because a
report must arrive quickly also when a follower has just been paused."""

FILES_INTERVAL: Final = 2.0
"""Seconds between two measurements of the files. A report never waits for the disk."""

_log: Final = logging.getLogger("liferaft.node")


class StatusService:
    """Implements `StatusSource` for a node that has started."""

    def __init__(
        self,
        node: ClusterNode,
        disk: Disk,
        recorder: Recorder,
        links: Links,
        backups: Callable[[], BackupFigures] | None,
    ) -> None:
        assert isinstance(node.machine, ReplicatedMachine)
        self.is_stopping = False
        self.etcd_url = ""
        self._node = node
        self._machine = node.machine
        self._disk = disk
        self._recorder = recorder
        self._links = links
        self._refusals = RefusalLog(node.event_log)
        self._backups = backups
        self._version = version("liferaft")
        self._free_bytes: int | None = None
        self._log_bytes: int | None = None
        self._expiry_wall: float | None = None
        self._compared_index, self._compared_at = 0, 0.0

    def serve(self, credentials: Credentials | None) -> None:
        """Add the status and the state to the node's server, and log its refusals."""
        server, tree = self._node.server, StateTree(self._machine, self._node.driver)
        status = ObjectDispatcher(self, Interface.of(StatusSource), threads=0)
        # An operator needs the status most when the node has too many clients.
        server.host(STATUS_OBJECT, status, is_reserved=True)
        server.host(STATE_OBJECT, ObjectDispatcher(tree, Interface.of(StateSource), threads=0))
        server.on_refused = self._refusals.refused
        if credentials is not None:
            self._refusals.watch_handshakes(credentials.context)

    async def report(self, after_event: int = 0) -> NodeReport:
        """See `StatusSource`."""
        with deadline(MEMBERS_TIMEOUT):
            membership = await AdminService(self._node, reach=self._links.reach).members()
        events = [each for each in self._recorder.events if each.number > after_event]
        return NodeReport(self._node.status(), membership, self._figures(), events)

    async def not_ready(self) -> str:
        """Return why the node is not ready, or "" if it is a member that stores the current log.

        A node that has stopped applying entries is ready. In a rolling upgrade, a node with the new
        code waits like this until the next node is restarted.
        """
        return self._not_ready()

    def _not_ready(self) -> str:
        node = self._node
        own, core = node.config.node_id, node.driver.core
        if self.is_stopping or node.driver.is_stopped:
            return "the node is stopping"
        if own not in members(core.configuration):
            return "the node is not a member of a cluster yet"
        if any(each.node == own for each in core.configuration.promotions):
            return "the node copies the log, and does not vote yet"
        if node.event_log.disk_problem:
            return node.event_log.disk_problem
        if core.leader is None:
            return "the node knows no leader"
        if core.leader != own:
            leader = self._links.statuses.get(core.leader)
            if leader is None:
                return f"the node has no answer from the leader {core.leader}"
            if (missing := leader.commit_index - core.last_index) > UP_TO_DATE_ENTRIES:
                return f"the node lacks {missing} entries of the log"
        return ""

    def _figures(self) -> NodeFigures:
        node, recorder, now = self._node, self._recorder, time.monotonic()
        core, snapshot, disk = node.driver.core.statistics(), node.store.newest, self._disk
        return NodeFigures(
            liferaft=self._version,
            data=str(Path(node.config.data).absolute()),
            uptime=now - recorder.started_at,
            not_ready=self._not_ready(),
            leader_changes=recorder.leader_changes,
            elections=core.elections_started,
            invalid_messages=core.invalid_messages,
            commands=recorder.commands,
            commands_pending=recorder.commands_pending,
            commands_failed=recorder.commands_lost + node.query_counts.refused_commands,
            queries=dict(node.query_counts.answered),
            sessions=len(self._machine.sessions),
            connections=node.server.connection_count,
            refused_connections=self._refusals.count,
            methods=[
                MethodFigures(name, method, each.is_query, each.calls, each.errors, each.seconds)
                for name, hosted in self._machine.objects.items()
                for method, each in hosted.methods.items()
                if each.calls
            ],
            links=list(self._links.last.values()),
            commit=recorder.commit.copy(),
            apply=recorder.apply.copy(),
            sync=disk.sync_times.copy() if isinstance(disk, TimedDisk) else Histogram(),
            round_trip=self._links.round_trip.copy(),
            loop_delay=recorder.loop_delay.copy(),
            memory_bytes=resident_bytes(),
            disk_free_bytes=self._free_bytes,
            log_bytes=self._log_bytes,
            snapshot_index=0 if snapshot is None else snapshot.index,
            snapshot_bytes=0 if snapshot is None else snapshot.size_bytes,
            comparison_age=now - self._compared_at if self._compared_index else None,
            certificate_expiry_wall=self._expiry_wall,
            backups=None if self._backups is None else self._backups(),
            etcd_url=self.etcd_url,
        )

    async def run(self) -> None:
        """Update the figures that change slowly, until this is cancelled."""
        while True:
            if (index := self._node.comparison.compared_index) != self._compared_index:
                self._compared_index, self._compared_at = index, time.monotonic()
            try:
                await self._disk.run_concurrently(self._measure_files)
            except (OSError, ConfigurationError) as error:
                # A file may be replaced at any moment. The node itself reports lasting faults.
                _log.debug("the files of the node could not be measured: %s", error)
            self._check_certificate()
            await asyncio.sleep(FILES_INTERVAL)

    def _check_certificate(self) -> None:
        """Avoid leading with a certificate that has ended: no new client could connect."""
        node = self._node
        is_valid = self._expiry_wall is None or time.time() < self._expiry_wall
        if is_valid != node.member_table.own.is_fit:
            node.set_fitness(is_fit=is_valid)
            if not is_valid:
                node.event_log.line(
                    "certificate",
                    logging.ERROR,
                    "its certificate or that of the authority has ended, so new connections fail."
                    " It leads only if no voter with a valid one can. Renew the certificate",
                )

    def _measure_files(self) -> None:
        disk, config = self._disk, self._node.config
        self._free_bytes = disk.free_bytes(config.data)
        sizes = []
        for number in segment_numbers(disk.names(config.data)):
            with closing(disk.open(segment_path(config.data, number))) as file:
                sizes.append(file.size())
        self._log_bytes = sum(sizes)
        if config.tls is not None and importlib.util.find_spec("cryptography"):
            from liferaft.node.certificates import expiry_wall  # noqa: PLC0415 - an optional extra

            self._expiry_wall = expiry_wall(config.tls.certificate, config.tls.authority)
