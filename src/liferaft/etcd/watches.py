"""The service Watch. One `Feed` reads the changes of all keys, and serves all watchers of a front.

A client opens a *stream*, and creates *watchers* on it. A watcher is *live* if the feed serves it.
One that begins in the past, or whose stream is full, *catches up* with reads of its own, as fast as
its client reads. So the feed never waits for a client.

Invariant: a watcher has been sent exactly its events before `_Watcher.revision`, or, while it is
live, before the feed's revision if that is higher. Only complete revisions are sent.
"""

import asyncio
import itertools
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Coroutine
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any, Final

import liferaft
from liferaft import acall
from liferaft.etcd.backend import REQUEST_BYTES_MAX, Backend, end_of, key_value
from liferaft.etcd.errors import OUTAGE, RETRIES
from liferaft.etcd.messages import Message, pb
from liferaft.recipes import Compacted, KeyEvent

OUTBOX_BYTES_MAX: Final = 4 * 1024 * 1024
"""A stream is full if this much waits for its client."""

STALL_TIMEOUT: Final = 10.0
"""Seconds in which the client of a full stream must read a response, or lose its watchers."""

PROGRESS_INTERVAL: Final = 10.0
"""Seconds between two notifications of a watcher with `progress_notify` that has no events."""

WATCHERS_MAX: Final = 10_000
"""The watchers of one stream."""

_RESPONSE_BYTES: Final = 256  # the memory of a waiting response besides its encoded size
_NO_WATCHER: Final = -1
_NO_PUT, _NO_DELETE = range(2)


@dataclass(eq=False)
class _Watcher:
    stream: "_Stream"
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

    def covers(self, key: bytes) -> bool:
        return self.start <= key and (not self.end or key < self.end)


async def _complete_revisions(
    backend: Backend, start: bytes, end: bytes | None, revision: int, *, may_wait: bool
) -> AsyncGenerator[tuple[list[KeyEvent], int]]:
    """Yield the events of a range from `revision` on, each time with the next revision to read.

    It continues after an outage. Raises `Compacted`.
    """
    position = 0
    held: list[KeyEvent] = []
    while True:
        try:
            page = await acall(
                backend.store.changes, start, end, revision, position, True, may_wait=may_wait
            )
        except liferaft.DeadlineExceeded:
            continue  # Nothing has changed, or the leader does not answer.
        except OUTAGE as error:
            await RETRIES.asleep(error)
            continue
        events, revision, position = held + page.events, page.revision, page.position
        held = [each for each in events if each.entry.mod_revision >= revision]
        yield events[: len(events) - len(held)], revision


class Feed:
    """Reads the changes for as long as a stream is open."""

    def __init__(self, backend: Backend) -> None:
        self.backend: Final = backend
        self.revision = 0
        """The next revision to send to the live watchers; 0 until the feed has started."""
        self.awaiting_progress: Final[dict[_Stream, int]] = {}
        """The streams with a progress request, and the revision that the answer must reach."""
        self._streams: set[_Stream] = set()
        self._of_key: dict[bytes, set[_Watcher]] = {}
        self._of_ranges: set[_Watcher] = set()
        self._reading: asyncio.Task[None] | None = None

    async def watch(self, requests: AsyncIterator[Message]) -> AsyncGenerator[Message]:
        """Serve one stream. It stays open after the client's last request."""
        stream = _Stream(self)
        self._streams.add(stream)
        try:
            stream.start(stream.receive(requests))
            stream.start(stream.notify_idle_watchers())
            while True:
                yield await stream.next_response()
        finally:
            stream.close()
            self._streams.remove(stream)
            if not self._streams and self._reading is not None:
                self._reading.cancel()
                self._reading, self.revision = None, 0

    def ensure_reading(self, present: int) -> None:
        """Start the feed after the revision `present`, unless it runs."""
        if self._reading is None:
            self.revision = present + 1
            self._reading = asyncio.create_task(self._read())

    def add(self, watcher: _Watcher) -> None:
        """Make a watcher live. It must not be behind the feed."""
        assert watcher.revision >= self.revision
        if watcher.end is None:
            self._of_key.setdefault(watcher.start, set()).add(watcher)
        else:
            self._of_ranges.add(watcher)

    def discard(self, watcher: _Watcher) -> None:
        """Stop serving a watcher, if it is live."""
        self._of_ranges.discard(watcher)
        if (same_key := self._of_key.get(watcher.start)) is not None:
            same_key.discard(watcher)
            if not same_key:
                del self._of_key[watcher.start]

    async def _read(self) -> None:
        try:
            while True:
                try:
                    await self._follow()
                except Compacted as error:
                    # The history has moved past the feed. Each live watcher finds out for itself
                    # whether it has missed a revision.
                    for watcher in [*self._of_ranges, *itertools.chain(*self._of_key.values())]:
                        watcher.stream.fall_behind(watcher, self.revision)
                    self.revision = max(self.revision + 1, error.oldest)
        except Exception as error:  # noqa: BLE001 - each stream raises it
            self._reading, self.revision = None, 0
            for stream in self._streams:
                stream.fail(error)

    async def _follow(self) -> None:
        pages = _complete_revisions(self.backend, b"", b"", self.revision, may_wait=True)
        async with aclosing(pages):
            async for events, following in pages:
                for revision, group in itertools.groupby(events, lambda e: e.entry.mod_revision):
                    self._dispatch(revision, list(group))
                self.revision = following
                for stream in list(self.awaiting_progress):
                    stream.answer_progress()

    def _dispatch(self, revision: int, events: list[KeyEvent]) -> None:
        matches: dict[_Watcher, list[KeyEvent]] = {}
        for event in events:
            key = event.entry.key
            in_range = [each for each in self._of_ranges if each.covers(key)]
            for watcher in (*self._of_key.get(key, ()), *in_range):
                if revision >= watcher.revision:
                    matches.setdefault(watcher, []).append(event)
        for watcher, matching in matches.items():
            if watcher.stream.is_full:
                watcher.stream.fall_behind(watcher, revision)
            else:
                watcher.stream.send_events(watcher, matching, revision)


class _Stream:
    """The watchers of one stream, and the responses that wait for its client."""

    def __init__(self, feed: Feed) -> None:
        self._feed = feed
        self._backend = feed.backend
        self._watchers: dict[int, _Watcher] = {}
        self._ids = itertools.count()
        self._outbox: deque[tuple[Message, int]] = deque()
        self._outbox_bytes = 0
        self._has_news = asyncio.Event()
        self._has_room = asyncio.Event()
        self._responses_read = 0
        self._catching_up = asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()
        self._error: BaseException | None = None

    @property
    def is_full(self) -> bool:
        return self._outbox_bytes > OUTBOX_BYTES_MAX

    def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run `work` until the stream is closed. Its exception ends the stream."""

        def ended(task: asyncio.Task[None]) -> None:
            self._tasks.remove(task)
            if not task.cancelled() and (error := task.exception()):
                self.fail(error)

        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(ended)
        return task

    def fail(self, error: BaseException) -> None:
        self._error = error
        self._has_news.set()

    def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        for watcher in self._watchers.values():
            self._feed.discard(watcher)
        self._feed.awaiting_progress.pop(self, None)

    # Responses.

    async def next_response(self) -> Message:
        while self._error is None and not self._outbox:
            self._has_news.clear()
            await self._has_news.wait()
        if self._error is not None:
            raise self._error
        response, size_bytes = self._outbox.popleft()
        self._outbox_bytes -= size_bytes
        self._responses_read += 1
        if not self.is_full:
            self._has_room.set()
        return response

    def _send(self, watch_id: int, revision: int | None, **fields: object) -> None:
        header = self._backend.header(revision)
        response = pb.WatchResponse(header=header, watch_id=watch_id, **fields)
        size_bytes = response.ByteSize() + _RESPONSE_BYTES
        self._outbox.append((response, size_bytes))
        self._outbox_bytes += size_bytes
        self._has_news.set()

    def send_events(self, watcher: _Watcher, events: list[KeyEvent], revision: int) -> None:
        size_bytes = 0
        messages: list[Message] = []
        for event in events:
            if (_NO_DELETE if event.is_delete else _NO_PUT) in watcher.filters:
                continue
            previous = (
                key_value(event.previous) if event.previous and watcher.with_previous else None
            )
            kv = key_value(event.entry)
            message = pb.Event(type=int(event.is_delete), kv=kv, prev_kv=previous)
            if watcher.takes_fragments:
                if messages and size_bytes + message.ByteSize() > REQUEST_BYTES_MAX:
                    self._send(watcher.id, revision, events=messages, fragment=True)
                    messages, size_bytes = [], 0
                size_bytes += message.ByteSize()
            messages.append(message)
        if messages:
            watcher.is_idle = False
            self._send(watcher.id, revision, events=messages)

    async def _wait_room(self) -> None:
        """Wait until the stream is not full. Cancel all watchers if the client does not read."""
        while self.is_full:
            self._has_room.clear()
            read_before = self._responses_read
            try:
                async with asyncio.timeout(STALL_TIMEOUT):
                    await self._has_room.wait()
            except TimeoutError:
                if self._responses_read == read_before:
                    reason = f"liferaft: the client has read no events for {STALL_TIMEOUT:g} s"
                    for watcher in list(self._watchers.values()):
                        self._cancel(watcher, cancel_reason=reason)

    # Requests.

    async def receive(self, requests: AsyncIterator[Message]) -> None:
        async for request in requests:
            await asyncio.sleep(0)  # Requests that have already arrived must not block others.
            await self._wait_room()
            match request.WhichOneof("choice"):
                case "create_request":
                    await self._create(request.create_request)
                case "cancel_request" if request.cancel_request.watch_id in self._watchers:
                    self._cancel(self._watchers[request.cancel_request.watch_id])
                case "progress_request":
                    if not self._feed.revision:
                        self._feed.ensure_reading((await self._backend.wait_status()).revision)
                    # The answer covers all writes that this front has acknowledged.
                    self._feed.awaiting_progress[self] = self._backend.revision
                    self.answer_progress()

    async def _create(self, request: Message) -> None:
        status = await self._backend.wait_status()
        start, end = request.key or b"\0", end_of(request.range_end)
        refusal = ""
        if end and start >= end:
            refusal = "mvcc: watcher range is empty"
        elif request.watch_id and request.watch_id in self._watchers:
            refusal = "mvcc: duplicate watch ID provided on the WatchStream"
        elif len(self._watchers) >= WATCHERS_MAX:
            refusal = f"liferaft: a stream can have {WATCHERS_MAX:,} watchers; open another one"
        if refusal:
            fields = {"created": True, "canceled": True, "cancel_reason": refusal}
            self._send(_NO_WATCHER, status.revision, **fields)
            return
        number = request.watch_id or next(n for n in self._ids if n not in self._watchers)
        revision = request.start_revision or status.revision + 1
        watcher = self._watchers[number] = _Watcher(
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
        self._send(number, status.revision, created=True)
        self._feed.ensure_reading(status.revision)
        if revision < status.oldest:
            self._cancel_compacted(watcher, status.oldest)
        elif revision < self._feed.revision:
            self.fall_behind(watcher, revision)
        else:
            self._feed.add(watcher)

    def _cancel(self, watcher: _Watcher, revision: int | None = None, **fields: object) -> None:
        del self._watchers[watcher.id]
        self._feed.discard(watcher)
        if watcher.catching_up is not None:
            watcher.catching_up.cancel()
        self._send(watcher.id, revision, canceled=True, **fields)
        self.answer_progress()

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
        pages = _complete_revisions(
            self._backend, watcher.start, watcher.end, watcher.revision, may_wait=False
        )
        try:
            async with aclosing(pages):
                while watcher.revision < self._feed.revision:
                    # The watchers take turns, so a stream holds at most one page beyond its limit.
                    async with self._catching_up:
                        await self._wait_room()
                        events, watcher.revision = await anext(pages)
                        self.send_events(watcher, events, watcher.revision - 1)
                watcher.catching_up = None
                self._feed.add(watcher)
        except Compacted as error:
            self._cancel_compacted(watcher, error.oldest)
        self.answer_progress()

    # Progress: the client learns that it has all events up to a revision.

    def _has_progress(self, watcher: _Watcher) -> bool:
        # A client resumes after the reported revision, so that must not be before its own start.
        return watcher.catching_up is None and watcher.revision <= self._feed.revision

    def answer_progress(self) -> None:
        """Answer a progress request, if there is one and all watchers have reached its revision."""
        awaited = self._feed.awaiting_progress.get(self)
        is_reached = awaited is not None and awaited < self._feed.revision
        if is_reached and all(map(self._has_progress, self._watchers.values())):
            del self._feed.awaiting_progress[self]
            self._send(_NO_WATCHER, self._feed.revision - 1)

    async def notify_idle_watchers(self) -> None:
        while True:
            await asyncio.sleep(PROGRESS_INTERVAL)
            await self._wait_room()
            for watcher in self._watchers.values():
                is_due = watcher.wants_progress and watcher.is_idle
                if is_due and self._has_progress(watcher) and not self.is_full:
                    self._send(watcher.id, self._feed.revision - 1)
                watcher.is_idle = True
