"""The service Watch. One `Feed` reads the changes of all keys, and serves all watchers of a front.

A client opens a *stream*, and creates *watchers* on it. A watcher is *live* if the feed serves it.
One that begins in the past, or whose stream is full, holds only a position. It *catches up* with
reads of its own, as fast as its client reads. So the feed never waits for a client.

Invariant: a watcher has been sent exactly its events before `_Watcher.revision`, or, while it is
live, before the feed's revision if that is higher. Only complete revisions are sent.
"""

import asyncio
import itertools
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, Final

from liferaft.errors import DeadlineExceeded
from liferaft.recipes.errors import Compacted
from liferaft.recipes.key_ranges import KeyRange, KeyRanges, limit_of
from liferaft.recipes.kv import KeyEvent, Status
from liferaft.rpc.runtime.typed_calls import acall
from liferaft_etcd.backend import REQUEST_BYTES_MAX, Backend, end_of, key_value
from liferaft_etcd.errors import OUTAGE, RETRIES
from liferaft_etcd.messages import Message, pb
from liferaft_etcd.streams import Stream

RESPONSE_BYTES_MAX: Final = 128 * 1024
"""A response gets no further revision beyond this size. Clients accept 4 MiB by default."""

CATCHING_UP_MAX: Final = 4
"""The watchers that read a page at a time, whose events then wait for their clients."""

PROGRESS_INTERVAL: Final = 10.0
"""Seconds between two notifications of a watcher with `progress_notify` that has no events."""

WATCHERS_MAX: Final = 10_000
"""The watchers of one stream."""

_WATCHER_BYTES: Final = 2500  # besides its keys, while it waits to catch up
_NO_WATCHER: Final = -1
_NO_PUT, _NO_DELETE = range(2)


@dataclass(eq=False)
class _Watcher:
    stream: "_Watchers"
    id: int
    start: bytes
    end: bytes | None
    revision: int
    filters: frozenset[int]
    with_previous: bool
    takes_fragments: bool
    wants_progress: bool
    is_idle: bool = True
    catching_up: asyncio.Task[None] | None = None

    @property
    def keys(self) -> KeyRange:
        return self.start, limit_of(self.start, self.end)

    def wants(self, event: KeyEvent) -> bool:
        return (_NO_DELETE if event.is_delete else _NO_PUT) not in self.filters


_revision_of: Final[Callable[[KeyEvent], int]] = attrgetter("entry.mod_revision")


def _watcher_bytes(start: bytes, end: bytes | None) -> int:
    return _WATCHER_BYTES + len(start) + len(end or b"")


def _message_of(event: KeyEvent, watcher: _Watcher) -> Message:
    previous = key_value(event.previous) if event.previous and watcher.with_previous else None
    return pb.Event(type=int(event.is_delete), kv=key_value(event.entry), prev_kv=previous)


async def _next_revisions(
    backend: Backend, start: bytes, end: bytes | None, revision: int, *, may_wait: bool
) -> tuple[list[KeyEvent], int]:
    """Return the next events of a range from `revision` on, and the revision that follows them.

    It continues after an outage. Raises `Compacted`.
    """
    first = revision
    position = 0
    events: list[KeyEvent] = []
    while revision == first:
        try:
            page = await acall(
                backend.store.changes, start, end, revision, position, True, may_wait=may_wait
            )
        except DeadlineExceeded:
            continue  # Nothing has changed, or the leader does not answer.
        except OUTAGE as error:
            await RETRIES.asleep(error)
            continue
        events = events + page.events
        revision = page.revision
        position = page.position
        if not position:
            break
    # The beginning of an incomplete revision is read again with its rest.
    return [each for each in events if each.entry.mod_revision < revision], revision


class Feed:
    """Reads the changes for as long as a stream is open."""

    def __init__(self, backend: Backend) -> None:
        self.backend: Final = backend
        self.revision = 0
        """The next revision to send to the live watchers; 0 until the feed has started."""
        self.awaiting_progress: Final[dict[_Watchers, int]] = {}
        """The streams with a progress request, and the revision that the answer must reach."""
        self.catching_up: Final = asyncio.Semaphore(CATCHING_UP_MAX)
        self._streams: set[_Watchers] = set()
        self._live = KeyRanges[_Watcher]()
        self._reading: asyncio.Task[None] | None = None

    async def watch(self, stream: Stream) -> None:
        """Serve one stream, until its client has sent the last request and has no watcher."""
        watchers = _Watchers(self, stream)
        self._streams.add(watchers)
        try:
            watchers.start(watchers.receive())
            watchers.start(watchers.notify_idle())
            await watchers.ended
        finally:
            watchers.close()
            self._streams.remove(watchers)
            if not self._streams and self._reading is not None:
                self._reading.cancel()
                self._reading = None
                self.revision = 0

    def ensure_reading(self, present: int) -> None:
        """Start the feed after the revision `present`, unless it runs."""
        if self._reading is None:
            self.revision = present + 1
            self._reading = asyncio.create_task(self._read())

    def add(self, watcher: _Watcher) -> None:
        """Make a watcher live. It must not be behind the feed."""
        assert watcher.revision >= self.revision
        self._live.add(watcher.keys, watcher)

    def discard(self, watcher: _Watcher) -> None:
        """Stop serving a watcher, if it is live."""
        self._live.discard(watcher.keys, watcher)

    async def _read(self) -> None:
        try:
            while True:
                try:
                    await self._follow()
                except Compacted as error:
                    # The history has moved past the feed. Each live watcher finds out for itself
                    # whether it has missed a change.
                    for watcher in list(itertools.chain(*self._live.items.values())):
                        watcher.stream.fall_behind(watcher, self.revision)
                    self.revision = max(self.revision + 1, error.oldest)
        except Exception as error:  # noqa: BLE001 - each stream raises it
            self._reading = None
            self.revision = 0
            for stream in self._streams:
                stream.end(error)

    async def _follow(self) -> None:
        events, following = await _next_revisions(
            self.backend, b"", b"", self.revision, may_wait=True
        )
        # Watchers of one range share their list, because thousands may follow a busy prefix.
        matches: dict[KeyRange, list[KeyEvent]] = {}
        for event in events:
            for keys in self._live.containing(event.entry.key):
                matches.setdefault(keys, []).append(event)
        for keys, matching in matches.items():
            for watcher in list(self._live.items.get(keys, ())):
                if revision := watcher.stream.send_events(watcher, matching, following):
                    watcher.stream.fall_behind(watcher, revision)
        self.revision = following
        for stream in list(self.awaiting_progress):
            stream.answer_progress()


class _Watchers:
    """The watchers of one stream."""

    def __init__(self, feed: Feed, stream: Stream) -> None:
        self.ended: Final = asyncio.Future[None]()
        self._feed = feed
        self._backend = feed.backend
        self._stream = stream
        self._watchers: dict[int, _Watcher] = {}
        self._ids = itertools.count()
        self._catching_up = asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_receiving = True

    def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run `work` until the stream is closed. Its exception ends the stream."""

        def ended(task: asyncio.Task[None]) -> None:
            self._tasks.remove(task)
            if not task.cancelled() and (error := task.exception()):
                self.end(error)

        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(ended)
        return task

    def end(self, error: BaseException | None = None) -> None:
        if self.ended.done():
            return
        if error is None:
            self.ended.set_result(None)
        else:
            self.ended.set_exception(error)

    def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        for watcher in list(self._watchers.values()):
            self._forget(watcher)
        self._feed.awaiting_progress.pop(self, None)

    # Responses.

    def _send(self, watch_id: int, revision: int | None, **fields: object) -> None:
        header = self._backend.header(revision)
        self._stream.send(pb.WatchResponse(header=header, watch_id=watch_id, **fields))

    def send_events(
        self,
        watcher: _Watcher,
        events: Iterable[KeyEvent],
        following: int,
        *,
        is_forced: bool = False,
    ) -> int:
        """Send the events before the revision `following`, for as long as there is room.

        Returns the first revision that is left, or else 0.
        """
        messages: list[Message] = []
        size_bytes = 0
        for revision, group in itertools.groupby(events, _revision_of):
            if revision < watcher.revision:
                continue
            if not (is_forced or messages) and self._stream.is_full:
                return revision
            added = [_message_of(each, watcher) for each in group if watcher.wants(each)]
            added_bytes = sum(each.ByteSize() for each in added)
            if messages and size_bytes + added_bytes > RESPONSE_BYTES_MAX:
                self._send_messages(watcher, messages, revision - 1)
                messages = []
                size_bytes = 0
                if not is_forced and self._stream.is_full:
                    return revision
            messages += added
            size_bytes += added_bytes
        if messages:
            self._send_messages(watcher, messages, following - 1)
        return 0

    def _send_messages(self, watcher: _Watcher, messages: list[Message], revision: int) -> None:
        watcher.is_idle = False
        first = 0
        size_bytes = 0
        for place, message in enumerate(messages if watcher.takes_fragments else ()):
            if size_bytes and size_bytes + message.ByteSize() > REQUEST_BYTES_MAX:
                self._send(watcher.id, revision, events=messages[first:place], fragment=True)
                first = place
                size_bytes = 0
            size_bytes += message.ByteSize()
        self._send(watcher.id, revision, events=messages[first:])

    # Requests.

    async def receive(self) -> None:
        while requests := await self._stream.receive():
            status = None  # One status is new enough for all requests that have arrived.
            for request in requests:
                await asyncio.sleep(0)  # Requests that have already arrived must not block others.
                await self._stream.wait_for_space()
                match request.WhichOneof("choice"):
                    case "create_request":
                        status = status or await self._backend.wait_status()
                        self._create(request.create_request, status)
                    case "cancel_request" if request.cancel_request.watch_id in self._watchers:
                        self._cancel(self._watchers[request.cancel_request.watch_id])
                    case "progress_request":
                        if not self._feed.revision:
                            self._feed.ensure_reading((await self._backend.wait_status()).revision)
                        # The answer covers all writes that this front has acknowledged.
                        self._feed.awaiting_progress[self] = self._backend.revision
                        self.answer_progress()
        self._is_receiving = False
        self.answer_progress()

    def _create(self, request: Message, status: Status) -> None:
        start = request.key or b"\0"
        end = end_of(request.range_end)
        refusal = ""
        if end and start >= end:
            refusal = "mvcc: watcher range is empty"
        elif request.watch_id and request.watch_id in self._watchers:
            refusal = "mvcc: duplicate watch ID provided on the WatchStream"
        elif len(self._watchers) >= WATCHERS_MAX:
            refusal = f"liferaft: a stream can have {WATCHERS_MAX:,} watchers; open another one"
        elif not self._stream.try_hold(_watcher_bytes(start, end)):
            refusal = "liferaft: this connection has too many watchers; open another one"
        if refusal:
            fields = {"created": True, "canceled": True, "cancel_reason": refusal}
            self._send(_NO_WATCHER, status.revision, **fields)
            return
        number = request.watch_id or next(n for n in self._ids if n not in self._watchers)
        revision = request.start_revision or status.revision + 1
        watcher = _Watcher(
            self,
            number,
            start,
            end,
            revision,
            filters=frozenset((_NO_PUT, _NO_DELETE)).intersection(request.filters),
            with_previous=request.prev_kv,
            takes_fragments=request.fragment,
            wants_progress=request.progress_notify,
        )
        self._watchers[number] = watcher
        self._backend.counts.watchers += 1
        self._send(number, status.revision, created=True)
        self._feed.ensure_reading(status.revision)
        if revision < status.compacted:
            self._cancel_compacted(watcher, status.oldest)
        elif revision < self._feed.revision:
            self.fall_behind(watcher, revision)
        else:
            self._feed.add(watcher)

    def _cancel(self, watcher: _Watcher, revision: int | None = None, **fields: object) -> None:
        self._forget(watcher)
        if watcher.catching_up is not None:
            watcher.catching_up.cancel()
        self._send(watcher.id, revision, canceled=True, **fields)
        self.answer_progress()

    def _forget(self, watcher: _Watcher) -> None:
        del self._watchers[watcher.id]
        self._feed.discard(watcher)
        self._stream.try_hold(-_watcher_bytes(watcher.start, watcher.end))
        self._backend.counts.watchers -= 1

    def _cancel_compacted(self, watcher: _Watcher, oldest: int) -> None:
        # Clients take a `compact_revision` of 0 for an ordinary end.
        self._cancel(watcher, 0, compact_revision=oldest or -1)

    # Catching up.

    def fall_behind(self, watcher: _Watcher, revision: int) -> None:
        """Let a watcher read the changes from `revision` on by itself."""
        self._feed.discard(watcher)
        watcher.revision = max(watcher.revision, revision)
        watcher.catching_up = self.start(self._catch_up(watcher))

    async def _catch_up(self, watcher: _Watcher) -> None:
        try:
            while watcher.revision < self._feed.revision:
                # A stream's watchers send one at a time, so it holds one page beyond its limit.
                async with self._catching_up:
                    await self._stream.wait_for_space()
                    async with self._feed.catching_up:
                        if not self._stream.is_full:
                            await self._send_page(watcher)
            watcher.catching_up = None
            self._feed.add(watcher)
        except Compacted as error:
            self._cancel_compacted(watcher, error.oldest)
        self.answer_progress()

    async def _send_page(self, watcher: _Watcher) -> None:
        events, following = await _next_revisions(
            self._backend, watcher.start, watcher.end, watcher.revision, may_wait=False
        )
        self.send_events(watcher, events, following, is_forced=True)
        watcher.revision = following

    # Progress: the client learns that it has all events up to a revision.

    def _has_progress(self, watcher: _Watcher) -> bool:
        # A client resumes after the reported revision, so that must not be before its own start.
        return watcher.catching_up is None and watcher.revision <= self._feed.revision

    def answer_progress(self) -> None:
        """Answer a progress request once all watchers have reached it; end an unused stream."""
        awaited = self._feed.awaiting_progress.get(self)
        is_reached = awaited is not None and awaited < self._feed.revision
        if is_reached and all(map(self._has_progress, self._watchers.values())):
            del self._feed.awaiting_progress[self]
            self._send(_NO_WATCHER, self._feed.revision - 1)
        # The Java client closes only its own half of each stream, so they would add up.
        if not (self._is_receiving or self._watchers or self in self._feed.awaiting_progress):
            self.end()

    async def notify_idle(self) -> None:
        while True:
            await asyncio.sleep(PROGRESS_INTERVAL)
            for watcher in self._watchers.values():
                is_due = watcher.wants_progress and watcher.is_idle
                if is_due and self._has_progress(watcher) and not self._stream.is_full:
                    self._send(watcher.id, self._feed.revision - 1)
                watcher.is_idle = True
