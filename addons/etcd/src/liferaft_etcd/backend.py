"""`Backend`: a front's stubs of `KeyValue`, and what the front last learnt about the store."""

import asyncio
import gc
import hashlib
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Final, ParamSpec, TypeVar

from liferaft.errors import LiferaftError, Overloaded
from liferaft.recipes.kv import Entry, KeyValue, Status
from liferaft.rpc.client.retry_policy import RetryPolicy
from liferaft.rpc.context.deadline import deadline
from liferaft.rpc.runtime.typed_calls import acall
from liferaft_etcd.errors import NO_LEADER, RETRIES, STOPPING, EtcdError, log
from liferaft_etcd.messages import Message, pb
from liferaft_etcd.metrics import Counts

ResultT = TypeVar("ResultT")
Params = ParamSpec("Params")

REQUEST_BYTES_MAX: Final = 1536 * 1024
"""The size of a request that changes keys, as in etcd."""

MESSAGE_BYTES_MAX: Final = REQUEST_BYTES_MAX + 512 * 1024
"""The size of any request, as in etcd. A larger one is not even read."""

GARBAGE_BYTES_MAX: Final = 32 * 1024 * 1024
"""The size of the failed requests between two garbage collections."""

CHECK_INTERVAL: Final = 1.0
LEADER_TIMEOUT: Final = 4.0
"""Seconds without an answer after which the cluster counts as without a leader. An ordinary
election takes less, also with the profile wan."""

TERM: Final = 1
"""The term in each header. Patroni leaves a server whose term is lower than the last one that it
has seen, and fronts would learn a new term at different times. Status has the real term."""

_REFUSALS: Final = RetryPolicy(backoff=0.02, backoff_max=0.5, errors=(Overloaded,))
"""An overloaded leader has executed nothing, so even a write can be repeated."""


def id_of(name: str) -> int:
    """Return the number by which etcd's clients know a member or a cluster."""
    return int.from_bytes(hashlib.blake2b(name.encode(), digest_size=8).digest()) >> 1


def end_of(range_end: bytes) -> bytes | None:
    """Convert the end of a range from etcd's notation to that of `KeyValue`."""
    return b"" if range_end == b"\0" else range_end or None


def key_value(entry: Entry, *, has_value: bool = True) -> Message:
    """Return an entry as a message."""
    return pb.KeyValue(
        key=entry.key,
        create_revision=entry.create_revision,
        mod_revision=entry.mod_revision,
        version=entry.version,
        value=entry.value if has_value else b"",
        lease=entry.lease,
    )


class Backend:
    """The connections of the front of `node`. It also works while no node can be reached.

    `lease_store` has a connection of its own, so that no renewal waits behind a large write. A
    request fails after `timeout` seconds.
    """

    def __init__(
        self,
        store: KeyValue,
        *,
        stale_store: KeyValue,
        lease_store: KeyValue,
        timeout: float,
        cluster: str,
        node: str,
    ) -> None:
        self.store: Final = store
        self.stale_store: Final = stale_store
        self.lease_store: Final = lease_store
        self.timeout: Final = timeout
        self.counts: Final = Counts()
        self.revision = 0
        """The highest revision that this front has seen."""
        self.has_leader = True
        """False for as long as the checks get no answer from a leader."""
        self.is_stopping = False
        self._cluster_id = id_of(cluster)
        self._member_id = id_of(node)
        # The calls inside `waiting`, each with whether it needs a leader.
        self._waiting: dict[asyncio.Timeout, bool] = {}
        self._garbage_bytes = 0

    async def call(
        self, method: Callable[Params, ResultT], *args: Params.args, **kwargs: Params.kwargs
    ) -> ResultT:
        """Call a method of a stub. While the leader is overloaded, repeat it until the timeout."""
        with deadline(self.timeout):
            return await _REFUSALS.arepeat(partial(acall, method, *args, **kwargs))

    @asynccontextmanager
    async def waiting(self, *, needs_leader: bool) -> AsyncIterator[None]:
        """Run a call without a time limit. Raises `EtcdError` when its client must go elsewhere."""
        try:
            async with asyncio.timeout(None) as limit:
                if self.is_stopping:
                    raise EtcdError(*STOPPING)
                self._waiting[limit] = needs_leader
                yield
        except TimeoutError:
            if not limit.expired():
                raise
            raise EtcdError(*(STOPPING if self.is_stopping else NO_LEADER)) from None
        finally:
            self._waiting.pop(limit, None)

    def note_failure(self, request_bytes: int) -> None:
        """Free the requests of failed calls from time to time.

        The traceback of an exception holds the request in a reference cycle. Python starts a
        collection by the number of new objects, so hundreds of large requests would wait for it.
        """
        self._garbage_bytes += request_bytes
        if self._garbage_bytes > GARBAGE_BYTES_MAX:
            self._garbage_bytes = 0
            gc.collect()

    @property
    def waiting_count(self) -> int:
        """The number of streams and waiting locks."""
        return len(self._waiting)

    def stop(self) -> None:
        """End the calls that have no time limit, now and in the future."""
        self.is_stopping = True
        self._end_waiting(list(self._waiting))

    def _end_waiting(self, limits: list[asyncio.Timeout]) -> None:
        for limit in limits:
            del self._waiting[limit]
            limit.reschedule(0)

    def header(self, revision: int | None = None) -> Message:
        """Return the header of a response at `revision`; by default at the highest one seen."""
        if revision is None:
            revision = self.revision
        elif revision > self.revision:
            self.revision = revision
        return pb.Header(
            cluster_id=self._cluster_id,
            member_id=self._member_id,
            revision=revision,
            raft_term=TERM,
        )

    def require_leader(self) -> None:
        """Raise `EtcdError` if the last check has found no leader."""
        if not self.has_leader:
            raise EtcdError(*NO_LEADER)

    async def status(self) -> Status:
        """Read the present status of the store from the leader."""
        status = await self.call(self.store.status)
        self.revision = max(self.revision, status.revision)
        self.has_leader = True
        return status

    async def wait_status(self) -> Status:
        """Read the status, and wait for the end of an outage."""
        return await RETRIES.arepeat(self.status)

    async def run(self) -> None:
        """Check the store and its leader again and again, until this is cancelled."""
        while True:
            pause = CHECK_INTERVAL
            try:
                with deadline(LEADER_TIMEOUT):
                    await self.status()
            except Overloaded as error:
                log.debug("the leader is busy: %s", error)
                pause = max(pause, RETRIES.pause(error))
            except LiferaftError as error:
                if self.has_leader:
                    log.warning("the etcd API gets no answer from the cluster: %s", error)
                self.has_leader = False
                self._end_waiting([each for each, needs in self._waiting.items() if needs])
                pause = RETRIES.pause(error)  # Requests fail until a check succeeds.
            await asyncio.sleep(pause)
