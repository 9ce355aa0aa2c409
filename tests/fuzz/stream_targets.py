"""Fuzz target for the streams of a call."""

from collections.abc import Iterable

import msgspec

from liferaft.errors import ProtocolError
from liferaft.rpc.protocol.stream_delivery import RESULT, WINDOW, CallStreams
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import decode_frame, encode
from tests.fuzz.target import Broken, Target, join, pieces

ITEM = msgspec.Raw(encode("item"))
HELD_BYTES_MAX = 2 * WINDOW


def run_streams(data: bytes) -> None:
    """The pieces are frames from the peer. Buffers stay bounded, and no deadline is missed."""
    streams = CallStreams(sending=(RESULT,), receiving=(1, 2))
    sender, reader = streams.senders[RESULT], streams.receivers[1]
    now, arrived_bytes = 0.0, 0
    for piece in pieces(data):
        frame = decode_frame(piece)
        if isinstance(frame, wire.Chunk | wire.Credit):
            streams.take(frame)
        if sender.has_space:
            sender.offer(ITEM)
        if reader.is_ready:
            arrived_bytes += len(memoryview(reader.pop()))
        streams.frames(1, now)
        due = streams.due()
        if due is not None and due < now:
            raise Broken("a deadline was missed")
        now += 0.3
    if arrived_bytes > HELD_BYTES_MAX:
        raise Broken("more data was accepted than the credit allows")


def stream_examples() -> Iterable[bytes]:
    """Return the frames of a stream that continues, and of one that closes early."""
    chunks = [
        wire.Chunk(1, 1, 0, [ITEM, ITEM], is_last=False),
        wire.Chunk(1, 1, 4, [ITEM], is_last=True),
        wire.Chunk(1, 1, 2, [ITEM, ITEM], is_last=False),
        wire.Chunk(1, 2, 0, [], is_last=True),
    ]
    credits_given = [
        wire.Credit(1, RESULT, 0, WINDOW, is_closed=False),
        wire.Credit(1, RESULT, 2, 2 * WINDOW, is_closed=True),
    ]
    yield join(map(encode, chunks))
    yield join(map(encode, [*credits_given, *chunks]))


TARGETS = (Target("streams", run_streams, (ProtocolError,), stream_examples),)
