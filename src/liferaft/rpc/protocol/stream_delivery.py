"""Streams: any number of items in one direction, complete and in order, over lossy connections.

A call can have a stream as its result (channel 0) and one for each parameter that is an iterator
(channel: the parameter's position, from 1). Each stream has a `Sender` at one end and a `Receiver`
at the other. `CallStreams` has the streams of one call at one end.

Flow control uses credit, in bytes: the sender may send another item if all earlier items total
fewer than `until` bytes. The receiver increases `until` as its reader takes items. So a slow reader
slows down the writer, and neither end buffers more than the window and one item.

Chunks that were not acknowledged are sent again, at growing intervals. The end of a stream counts
as one more item, so it is acknowledged and resent like any item. `Credit` frames are not
acknowledged, so they can be lost. A sender that waits for credit therefore sends, at the same
intervals, an empty chunk with an old sequence number. The receiver answers every such duplicate
with its current credit (as TCP probes a closed window, RFC 9293, section 3.8.6.1).
A sender probes in the same way before it repeats more than a packet of data, and while the first
item of a result is late (`Sender.announce`).

Times are passed in as `now`, in seconds. There is no I/O here, and no clock.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from liferaft.errors import ProtocolError
from liferaft.rpc.protocol.retransmission import (
    BACKOFF_MAX,
    BYTES_PER_SECOND_MIN,
    LARGE_BYTES_PER_SECOND,
    PACKET_BYTES,
)
from liferaft.rpc.wire.codec import encode
from liferaft.rpc.wire.frames import Chunk, Credit

RESULT: Final = 0
"""The channel number of a call's result stream."""
WINDOW_FIRST: Final = 64 * 1024
"""The number of bytes that a sender may send before it receives the first credit."""
WINDOW: Final = 1024 * 1024
"""Maximum number of bytes that each end buffers for one stream; less if there are many streams."""
CHUNK_BYTES: Final = 64 * 1024
"""Small items are sent together in chunks of about this size."""
RESEND_FIRST: Final = 0.1
"""Seconds until an unacknowledged chunk is resent for the first time."""
LARGE_CHUNK_BYTES: Final = 2 * CHUNK_BYTES
"""A chunk above this size contains a large item, which takes longer to arrive."""
EARLY_CHUNKS_MAX: Final = 64 * 1024
"""Maximum number of chunks that a receiver keeps while an earlier one is missing."""


class _Sent:
    """A chunk that was not acknowledged yet."""

    __slots__ = ("chunk", "end", "sent_at", "size_bytes")

    def __init__(self, chunk: Chunk, end: int, sent_at: float) -> None:
        self.chunk = chunk
        self.end = end
        self.sent_at = sent_at
        self.size_bytes = _size(chunk)


class Sender:
    """The writing end of one stream."""

    def __init__(self, window: int = WINDOW) -> None:
        self._window = window
        self.is_ended = False
        self.is_closed = False
        self._until = WINDOW_FIRST
        self._first_until: int | None = None
        self._is_announced = False
        self._offered_bytes = 0
        # Bytes of the items that the receiver has not acknowledged.
        self._held_bytes = 0
        self._offered: deque[msgspec.Raw] = deque()
        self._is_end_offered = False
        self._next_sequence = 0
        self._sent: deque[_Sent] = deque()
        self._interval = RESEND_FIRST
        self._resend_at = 0.0
        # Whether the last credit told nothing new, so that the receiver lacks a chunk.
        self._is_credit_repeated = False
        # Assumed speed of large chunks, in bytes per second.
        self._rate: float = LARGE_BYTES_PER_SECOND

    @property
    def has_space(self) -> bool:
        """Whether another item may be offered."""
        return self._offered_bytes < self._until and self._held_bytes < self._window

    @property
    def read_ahead_bytes(self) -> int:
        """How much the writer may produce in one go; 0 if only the next item.

        An item that the reader never takes is lost to the writer's source. So the writer hurries
        only until it is as far ahead of the reader as the reader has come. The receiver raises its
        credit by what the reader takes, so the growth since the first credit is a lower bound.
        """
        taken_bytes = 0 if self._first_until is None else self._until - self._first_until
        return max(2 * taken_bytes - self._offered_bytes, 0)

    @property
    def is_drained(self) -> bool:
        """Whether the receiver has acknowledged everything."""
        return not self._offered and not self._sent and not self._is_end_offered

    def announce(self) -> None:
        """Make sure that the receiver gets a chunk, even if there never is an item."""
        self._is_announced = True

    def offer(self, item: msgspec.Raw) -> None:
        """Add an encoded item; `has_space` must be True."""
        assert self.has_space or self.is_closed, "the writer must wait until there is space"
        assert not self.is_ended, "the stream has ended"
        if not self.is_closed:
            self._offered.append(item)
            size_bytes = len(item)
            self._offered_bytes += size_bytes
            self._held_bytes += size_bytes

    def end(self) -> None:
        """End the stream. May be called again."""
        if not self.is_ended:
            self.is_ended = True
            self._is_end_offered = not self.is_closed

    @property
    def _is_waiting(self) -> bool:
        """Whether the sender waits for a `Credit` frame: an acknowledgement, or more space."""
        if self._is_announced and self._first_until is None:
            return True
        return bool(self._sent) or not (self.has_space or self.is_ended or self.is_closed)

    def take_credit(self, credit: Credit) -> None:
        """Process a `Credit` frame. Stale and duplicate frames have no effect."""
        if credit.received > self._next_sequence:
            raise ProtocolError("a credit acknowledges items that were never sent")
        if self._first_until is None:
            self._first_until = credit.until
        self._is_credit_repeated = True
        if credit.until > self._until:
            self._is_credit_repeated = False
            self._until = credit.until
            self._interval = RESEND_FIRST
            self._resend_at = 0.0
        while self._sent and self._sent[0].end <= credit.received:
            self._held_bytes -= self._sent.popleft().size_bytes
            self._is_credit_repeated = False
            self._interval = RESEND_FIRST
            self._resend_at = 0.0
        if credit.is_closed and not self.is_closed:
            self.is_closed = True
            self._offered.clear()
            self._sent.clear()
            self._held_bytes = 0
            self._is_end_offered = False

    def due(self) -> float | None:
        """Return when chunks must be sent next; 0 means immediately."""
        if self._offered or self._is_end_offered:
            return 0.0
        return self._resend_at if self._is_waiting else None

    def postpone_resend(self, now: float) -> None:
        """Wait for another interval, because the chunks or their credit are still on their way."""
        if 0.0 < self._resend_at <= now:
            self._resend_at = now + BACKOFF_MAX

    def chunks(self, number: int, channel: int, now: float) -> Iterator[Chunk]:
        """Return the chunks to send now: new ones, and those not acknowledged in time."""
        if self._is_waiting and 0.0 < self._resend_at <= now:
            self._interval = min(2 * self._interval, BACKOFF_MAX)
            if any(self._large()):
                # A large chunk may still be in transit. Halve the assumed transfer rate, so that
                # resent copies do not pile up on a slow connection.
                self._rate = max(self._rate / 2, BYTES_PER_SECOND_MIN)
            self._resend_at = now + self._resend_after
            # Silence alone may mean that the connection is slow, and copies would delay it further.
            if self._sent and (self._is_credit_repeated or self._held_bytes <= PACKET_BYTES):
                self._is_credit_repeated = False
                yield from [sent.chunk for sent in self._sent]
            else:
                acknowledged = self._sent[0].chunk.sequence if self._sent else self._next_sequence
                yield Chunk(number, channel, acknowledged - 1, [], is_last=False)
        while self._offered or self._is_end_offered:
            chunk = self._next_chunk(number, channel)
            self._sent.append(_Sent(chunk, self._next_sequence, now))
            if self._sent[-1].size_bytes > LARGE_CHUNK_BYTES:
                self._resend_at = max(self._resend_at, now + self._resend_after)
            yield chunk
        if self._is_waiting and self._resend_at == 0.0:
            self._resend_at = now + self._resend_after

    @property
    def _resend_after(self) -> float:
        large_bytes = max((sent.size_bytes for sent in self._large()), default=0)
        return self._interval + large_bytes / self._rate

    def arrives_at(self, since: float) -> float:
        """Return the latest time at which the unacknowledged large chunks should arrive.

        The estimate assumes that the connection transfers only `BYTES_PER_SECOND_MIN`.

        No chunk is assumed to have left before `since`, the time at which the call was first sent
        over the current connection. Returns 0 if no large chunk is unacknowledged.
        """
        return max(
            (
                max(since, sent.sent_at) + sent.size_bytes / BYTES_PER_SECOND_MIN
                for sent in self._large()
            ),
            default=0.0,
        )

    def _large(self) -> Iterator[_Sent]:
        return (sent for sent in self._sent if sent.size_bytes > LARGE_CHUNK_BYTES)

    def _next_chunk(self, number: int, channel: int) -> Chunk:
        items: list[msgspec.Raw] = []
        size_bytes = 0
        while self._offered and (not items or size_bytes < CHUNK_BYTES):
            if items and len(self._offered[0]) > CHUNK_BYTES:
                break  # A large item may need a whole frame.
            item = self._offered.popleft()
            items.append(item)
            size_bytes += len(item)
        is_last = self._is_end_offered and not self._offered
        if is_last:
            self._is_end_offered = False
        first = self._next_sequence
        self._next_sequence += len(items) + (1 if is_last else 0)
        return Chunk(number, channel, first, items, is_last)


class Receiver:
    """The reading end of one stream."""

    def __init__(self, window: int = WINDOW) -> None:
        self._window = window
        self.needs_credit = False
        self.has_begun = False
        self.is_closed = False
        self._received = 0
        self._is_whole = False
        self._ready: deque[msgspec.Raw] = deque()
        # Chunks that arrived out of order and wait for a missing chunk.
        self._early: dict[int, Chunk] = {}
        self._early_bytes = 0
        self._arrived_bytes = 0
        self._taken_bytes = 0
        self._until = WINDOW_FIRST

    @property
    def is_ready(self) -> bool:
        """Whether an item can be read."""
        return bool(self._ready)

    @property
    def is_at_end(self) -> bool:
        """Whether every item was read, and no other will arrive."""
        return self._is_whole and not self._ready

    def take_chunk(self, chunk: Chunk) -> None:
        """Process a chunk; raises `ProtocolError` if it exceeds the credit."""
        self.needs_credit = True
        self.has_begun = True
        if self.is_closed or chunk.sequence < self._received or chunk.sequence in self._early:
            return  # a repetition whose acknowledgement was lost, or the reader has stopped
        self._check_allowed(chunk)
        if chunk.sequence > self._received:
            # A chunk for which there is no room is not a fault of the sender: a later chunk may
            # have overtaken it, and have used up the credit. The sender repeats it.
            has_space = self._last_item_at(chunk) + self._early_bytes < self._until
            if has_space and len(self._early) < EARLY_CHUNKS_MAX:
                self._early[chunk.sequence] = chunk
                self._early_bytes += _size(chunk)
            return
        self._append(chunk)
        while (following := self._early.pop(self._received, None)) is not None:
            self._early_bytes -= _size(following)
            self._check_allowed(following)
            self._append(following)

    def pop(self) -> msgspec.Raw:
        """Return the next encoded item; `is_ready` must be True."""
        item = self._ready.popleft()
        self._taken_bytes += len(item)
        if self._taken_bytes + self._window - self._until >= self._window // 2:
            self.needs_credit = True
        return item

    def close(self) -> None:
        """Stop reading and drop what has arrived."""
        if not self.is_closed and not self._is_whole:
            self.is_closed = True
            self.needs_credit = True
            self._early.clear()
        self._ready.clear()

    def credit(self, number: int, channel: int) -> Credit:
        """Return the credit to send: what has arrived, and how much more the sender may send."""
        self.needs_credit = False
        self._until = max(self._until, self._taken_bytes + self._window)
        return Credit(number, channel, self._received, self._until, self.is_closed)

    def _append(self, chunk: Chunk) -> None:
        self._received += len(chunk.items) + (1 if chunk.is_last else 0)
        self._ready.extend(chunk.items)
        self._arrived_bytes += _size(chunk)
        self._is_whole = self._is_whole or chunk.is_last

    def _check_allowed(self, chunk: Chunk) -> None:
        if chunk.items and self._last_item_at(chunk) >= self._until:
            raise ProtocolError(f"a stream exceeds its credit of {self._until} bytes")
        if self._is_whole or not (chunk.items or chunk.is_last):
            raise ProtocolError("a chunk has no items, or follows the end of its stream")

    def _last_item_at(self, chunk: Chunk) -> int:
        """Return how many bytes of the stream are at least before the chunk's last item."""
        last_bytes = len(chunk.items[-1]) if chunk.items else 0
        return self._arrived_bytes + _size(chunk) - last_bytes


class CallStreams:
    """The streams of one call at one end. Each buffers at most `window` bytes."""

    def __init__(
        self, *, sending: Iterable[int], receiving: Iterable[int], window: int = WINDOW
    ) -> None:
        self.senders = {channel: Sender(window) for channel in sending}
        self.receivers = {channel: Receiver(window) for channel in receiving}

    def take(self, frame: Chunk | Credit) -> None:
        """Process a frame of the other end; raises `ProtocolError` for an invalid one."""
        if isinstance(frame, Chunk):
            receiver = self.receivers.get(frame.channel)
            if receiver is None:
                raise ProtocolError(f"channel {frame.channel} of a call accepts no chunks")
            receiver.take_chunk(frame)
        else:
            sender = self.senders.get(frame.channel)
            if sender is None:
                raise ProtocolError(f"channel {frame.channel} of a call accepts no credit")
            sender.take_credit(frame)

    def frames(self, number: int, now: float, *, is_congested: bool = False) -> list[bytes]:
        """Return the encoded frames to send now; with `is_congested`, repeat no chunk."""
        found: list[bytes] = []
        for channel, receiver in self.receivers.items():
            if receiver.needs_credit:
                found.append(encode(receiver.credit(number, channel)))
        for channel, sender in self.senders.items():
            if is_congested:
                sender.postpone_resend(now)
            found += map(encode, sender.chunks(number, channel, now))
        return found

    def due(self) -> float | None:
        """Return when `frames` must be called next; 0 means immediately."""
        deadlines = [due for sender in self.senders.values() if (due := sender.due()) is not None]
        if any(receiver.needs_credit for receiver in self.receivers.values()):
            return 0.0
        return min(deadlines, default=None)

    def arrives_at(self, since: float) -> float:
        """Return the maximum of `Sender.arrives_at` over all streams of the call."""
        return max((sender.arrives_at(since) for sender in self.senders.values()), default=0.0)

    def close(self) -> None:
        """Release all buffers, because the call has ended."""
        for receiver in self.receivers.values():
            receiver.close()


def _size(chunk: Chunk) -> int:
    return sum(map(len, chunk.items))
