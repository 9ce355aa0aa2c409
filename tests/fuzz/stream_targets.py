"""Fuzz target for the streams of a call."""

from collections.abc import Iterable

import msgspec

from liferaft.errors import ProtocolError
from liferaft.rpc.protocol.stream_delivery import RESULT, WINDOW_FIRST, CallStreams
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import decode_frame, encode
from tests.fuzz.target import Broken, Target, join, pieces

ITEM = msgspec.Raw(encode("item"))
WINDOW = WINDOW_FIRST
"""The smallest window that the first credit does not exceed."""

LARGE_ITEM = msgspec.Raw(encode(bytes(WINDOW // 4)))
"""Replaces each received item, because an input is much too short to fill a window."""

HELD_BYTES_MAX = WINDOW + len(LARGE_ITEM)


def run_streams(data: bytes) -> None:
    """The pieces are frames from the peer. Buffers stay bounded, and no deadline is missed."""
    streams = CallStreams(sending=(RESULT,), receiving=(1, 2), window=WINDOW)
    sender, reader = streams.senders[RESULT], streams.receivers[1]
    now = 0.0
    for piece in pieces(data):
        try:
            _take(streams, decode_frame(piece))
        except ProtocolError:
            break  # The connection ends.
        if sender.has_space:
            sender.offer(ITEM)
        if reader.is_ready:
            reader.pop()
        streams.frames(1, now)
        due = streams.due()
        if due is not None and due < now:
            raise Broken("a deadline was missed")
        now += 0.3
    for receiver in streams.receivers.values():
        held_bytes = 0
        while receiver.is_ready:
            held_bytes += len(receiver.pop())
        if held_bytes > HELD_BYTES_MAX:
            raise Broken("more data was accepted than the credit allows")


def _take(streams: CallStreams, frame: wire.Frame) -> None:
    if isinstance(frame, wire.Chunk):
        streams.take(msgspec.structs.replace(frame, items=[LARGE_ITEM] * len(frame.items)))
    elif isinstance(frame, wire.Credit):
        streams.take(frame)


def stream_examples() -> Iterable[bytes]:
    """Return the frames of a stream that continues, that closes early, and that sends too much."""
    chunks = [
        wire.Chunk(1, 1, 0, [ITEM, ITEM], is_last=False),
        wire.Chunk(1, 1, 4, [ITEM], is_last=True),
        wire.Chunk(1, 1, 2, [ITEM, ITEM], is_last=False),
        wire.Chunk(1, 2, 0, [], is_last=True),
    ]
    credits_given = [
        wire.Credit(1, RESULT, 0, WINDOW, is_closed=False),
        wire.Credit(1, RESULT, 1, 2 * WINDOW, is_closed=True),
    ]
    yield join(map(encode, chunks))
    yield join(map(encode, [*credits_given, *chunks]))
    yield join(encode(wire.Chunk(1, 2, number, [ITEM], is_last=False)) for number in range(8))


TARGETS = (Target("streams", run_streams, stream_examples),)
