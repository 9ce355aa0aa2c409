"""`LeaderPart`: code of a replicated class that answers some of its queries from a node's memory.

Only liferaft's own classes have one. Such a class names it in its attribute `_LIFERAFT_LEADER_PART`
as "module:Class", because the clients that import the class must not import the node. The part is
neither replicated nor deterministic, and never changes the state.
"""

import pkgutil
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from typing import Final, Protocol

from liferaft.cluster.engine.driver import Driver
from liferaft.replicated.hosted_object import ReplicatedObject
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.object_api import running_in
from liferaft.rpc.protocol.dispatch import Request


class ReplyHolder(Protocol):
    """Delays the replies to some commands of one object, to send a later result with them."""

    def note_call(self, request: Request) -> None:
        """Take note of a call of the object that has just arrived."""

    def hold(self, request: Request, reply: bytes) -> bool:
        """Take over the reply to an applied command with metadata, or return False."""

    def release_ready(self) -> None:
        """Send the held replies whose results the latest commands have produced."""


class LeaderPart(Protocol):
    """Is made from a `PartHost`. The queries and gauges of its object find it in their context."""

    @property
    def methods(self) -> Mapping[str, Callable[[Request], None]]:
        """The queries that it answers. It gets a call only while `PartHost.is_serving`."""

    @property
    def holder(self) -> ReplyHolder:
        """Decides when the commands of its object are answered."""


class PartHost:
    """Makes the `LeaderPart` of an object if it has one, and gives it access to the node."""

    def __init__(
        self, hosted: ReplicatedObject, machine: ReplicatedMachine, driver: Driver
    ) -> None:
        self.hosted: Final = hosted
        self.driver: Final = driver
        self._machine = machine
        self.methods: Mapping[str, Callable[[Request], None]] = {}
        self.holder: ReplyHolder | None = None
        if name := getattr(type(hosted.instance), "_LIFERAFT_LEADER_PART", None):
            part: LeaderPart = pkgutil.resolve_name(name)(self)
            hosted.leader_part = part
            self.methods = part.methods
            self.holder = part.holder

    @property
    def is_serving(self) -> bool:
        """Whether the node believes that it leads, and has a state that queries may read."""
        driver = self.driver
        is_running = not driver.is_stopped and driver.halt is None
        return driver.core.role == "leader" and is_running and self._machine.is_readable

    def reading(self) -> AbstractContextManager[None]:
        """Let a block read the state like a query."""
        return running_in(self._machine.query_context)
