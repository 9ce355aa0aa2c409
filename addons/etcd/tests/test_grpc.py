"""The limits of one gRPC connection, with a scripted client and methods without a cluster."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Callable
from typing import Any
from unittest.mock import Mock, patch

import pytest
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from hpack import Encoder
from hyperframe import frame

from addons.etcd.tests.harness import EtcdCluster, connected
from liferaft_etcd import grpc
from liferaft_etcd.backend import Backend
from liferaft_etcd.grpc import MIB, GrpcServer
from liferaft_etcd.messages import Message, pb
from liferaft_etcd.methods import Streaming, Unary
from liferaft_etcd.streams import STREAM_BYTES_MAX, Stream

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame.SettingsFrame().serialize()
virtual_time = pytest.mark.looptime(noop_cycles=0)


def headers_of(method: str) -> list[tuple[str, str]]:
    pseudo = {":method": "POST", ":scheme": "http", ":path": f"/etcdserverpb.{method}"}
    return [*pseudo.items(), (":authority", "front"), ("content-type", "application/grpc")]


class Lab:
    """Put answers with `lease` bytes once `may_answer` is set. Watch sends without end."""

    def __init__(self) -> None:
        self.may_answer = asyncio.Event()
        self.may_answer.set()
        self.begun = self.produced_bytes = 0
        self.output = bytearray()
        self.transport = Mock(write=self.output.extend, get_write_buffer_size=lambda: 0)
        self.transport.is_closing = lambda: self.transport.close.called
        store = Mock()
        backend = Backend(
            store, stale_store=store, lease_store=store, timeout=7, cluster="", node=""
        )
        put = Unary("KV/Put", "", pb.PutRequest, self.put)
        wait = Unary("KV/Wait", "", pb.PutRequest, self.put, may_wait=True)
        watch = Streaming("Watch/Watch", "", pb.PutRequest, self.watch)
        server = GrpcServer(backend, [put, wait, watch])
        self.server = server.accept(self.transport)
        self.client = H2Connection(H2Configuration(header_encoding="ascii"))
        self.client.initiate_connection()
        self.client.increment_flow_control_window(2**30)
        self.unsent: dict[int, bytes] = {}
        self.outcomes: dict[int, str] = {}
        self.received_bytes = defaultdict[int, int](int)

    async def put(self, request: Message) -> Message:
        self.begun += 1
        await self.may_answer.wait()
        return pb.PutRequest(value=bytes(request.lease))

    async def watch(self, stream: Stream) -> None:
        (request,) = await stream.receive()
        while request.lease:
            await stream.wait_for_space(is_urgent=request.prev_kv)
            stream.send(pb.PutRequest(value=bytes(request.lease)))
            self.produced_bytes += request.lease
            await asyncio.sleep(0)  # as a read of the store would
        await stream.receive()

    def call(self, method: str = "KV/Put", **fields: Any) -> int:
        number = self.client.get_next_available_stream_id()
        self.client.send_headers(number, headers_of(method))
        request = pb.PutRequest(**fields).SerializeToString()
        self.unsent[number] = len(request).to_bytes(5) + request
        self.send_what_fits(number, is_last=method == "KV/Put")
        return number

    def send_what_fits(self, number: int, *, is_last: bool = True) -> None:
        while (rest := self.unsent[number]) and number not in self.outcomes:
            if not (size := min(len(rest), self.client.local_flow_control_window(number), 16_384)):
                break
            self.client.send_data(number, rest[:size], end_stream=is_last and size == len(rest))
            self.unsent[number] = rest[size:]

    async def exchange(self, seconds: float = 0.001) -> None:
        """Send the client's frames, and read the answers. This opens no window."""
        self.server.data_received(self.client.data_to_send())
        await asyncio.sleep(seconds)
        data, self.output[:] = bytes(self.output), b""
        for event in self.client.receive_data(data):
            if isinstance(event, events.DataReceived):
                self.received_bytes[event.stream_id] += len(event.data)
            elif isinstance(event, events.ResponseReceived | events.TrailersReceived):
                found: dict[Any, Any] = dict(event.headers)
                if "grpc-status" in found:
                    self.outcomes[event.stream_id] = found.get("grpc-message", "OK")
            elif isinstance(event, events.StreamReset):
                self.outcomes.setdefault(event.stream_id, "reset")


@pytest.fixture
async def lab() -> AsyncIterator[Lab]:
    found = Lab()
    yield found
    found.server.connection_lost(None)


@virtual_time
async def test_calls_beyond_the_limits_are_refused_and_the_others_continue(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(grpc, "CALLS_MAX", 3)
    monkeypatch.setattr(grpc, "RUNNING_MAX", 2)
    lab.may_answer.clear()
    streams = [lab.call("Watch/Watch") for _ in range(4)]
    puts = [lab.call() for _ in range(4)]
    await lab.exchange()

    assert (2, [streams[3], puts[3]]) == (lab.begun, list(lab.outcomes))
    assert "can have 3 streams" in lab.outcomes[streams[3]]
    assert 2**31 - 1 == lab.client.remote_settings.max_concurrent_streams
    lab.may_answer.set()
    await lab.exchange()
    assert ["OK"] * 3 + ["etcdserver: too many requests"] == [lab.outcomes[each] for each in puts]


@virtual_time
@pytest.mark.parametrize(("response_bytes", "collections"), [(0, 0), (-1, 2)])
async def test_only_failed_requests_start_garbage_collections(
    lab: Lab, response_bytes: int, collections: int
) -> None:
    with patch("liferaft_etcd.backend.GARBAGE_BYTES_MAX", 25_000), patch("gc.collect") as collect:
        for _ in range(7):
            lab.call(value=bytes(10_000), lease=response_bytes)
            await lab.exchange()

    assert collections == collect.call_count


@virtual_time
async def test_a_refused_waiting_call_counts_for_the_garbage_collection(lab: Lab) -> None:
    with (
        patch("liferaft_etcd.backend.GARBAGE_BYTES_MAX", 5000),
        patch.object(grpc, "HELD_BYTES_MAX", grpc.RESERVED_BYTES + 20_000),
        patch("gc.collect") as collect,
    ):
        refused = lab.call("KV/Wait", value=bytes(10_000))
        await lab.exchange()

    assert ("etcdserver: too many requests", 1) == (lab.outcomes[refused], collect.call_count)


@virtual_time
async def test_resets_are_no_way_around_the_limit_of_running_calls(lab: Lab) -> None:
    lab.may_answer.clear()
    for _ in range(grpc.RUNNING_MAX + 50):
        number = lab.call()
        await lab.exchange()
        lab.client.reset_stream(number)
    await lab.exchange()

    assert grpc.RUNNING_MAX == lab.begun
    lab.may_answer.set()
    last = lab.call()
    await lab.exchange()
    assert ({last: "OK"}, 0) == (lab.outcomes, lab.server._held_bytes)


@virtual_time
async def test_large_requests_are_completed_a_few_at_a_time(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(grpc, "GRANTED_BYTES_MAX", MIB)
    numbers, most_bytes = [lab.call(value=bytes(400_000)) for _ in range(20)], 0
    too_large = lab.call(value=bytes(3 * MIB))
    while len(lab.outcomes) <= len(numbers):
        lab.may_answer.clear()
        for _ in range(5):
            await lab.exchange()
            for number in lab.unsent:
                lab.send_what_fits(number)
        most_bytes = max(most_bytes, lab.server._held_bytes)
        lab.may_answer.set()
        await lab.exchange()

    assert "larger than max" in lab.outcomes.pop(too_large)
    assert {"OK"} == set(lab.outcomes.values())
    assert MIB < most_bytes < 3 * 400_000 + 21 * 65_535


@virtual_time
async def test_a_request_beyond_the_memory_of_its_connection_is_refused(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(grpc, "HELD_BYTES_MAX", grpc.RESERVED_BYTES + 25_000)
    lab.may_answer.clear()
    numbers = [lab.call(value=bytes(10_000)) for _ in range(3)]
    lab.call("Watch/Watch", value=bytes(10_000))
    waiting = lab.call("KV/Wait", value=bytes(2000))
    await lab.exchange()

    assert dict.fromkeys([numbers[2], waiting], "etcdserver: too many requests") == lab.outcomes


@virtual_time
async def test_an_unread_stream_holds_little_and_continues_after_any_pause(lab: Lab) -> None:
    stream = lab.call("Watch/Watch", lease=10_000)
    await lab.exchange(3600)
    put = lab.call()
    await lab.exchange()

    assert {put: "OK"} == lab.outcomes
    assert lab.produced_bytes < 65_535 + STREAM_BYTES_MAX + 20_000
    lab.client.increment_flow_control_window(MIB, stream)
    await lab.exchange()
    assert 65_535 + MIB == lab.received_bytes[stream]


@virtual_time
async def test_unread_streams_that_fill_a_connection_end_only_when_a_call_waits(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(grpc, "FULL_BYTES", 100_000)
    monkeypatch.setattr(grpc, "BLOCKED_BYTES", 200_000)
    unread = lab.call(lease=MIB)
    await lab.exchange(3600)
    put = lab.call()
    await lab.exchange()

    assert (1, {}) == (lab.begun, lab.outcomes)
    await lab.exchange(grpc.STALL_TIMEOUT + 1)
    assert {unread: "reset", put: "OK"} == lab.outcomes


@virtual_time
async def test_a_full_connection_stops_its_watchers_but_no_call_and_no_renewal(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(grpc, "FULL_BYTES", 100_000)
    lab.call("Watch/Watch", lease=MIB)
    await lab.exchange()
    watch, renewal = (lab.call("Watch/Watch", lease=1000, prev_kv=each) for each in (False, True))
    put = lab.call()
    await lab.exchange()

    assert {put: "OK"} == lab.outcomes
    assert [0, 65_535] == [lab.received_bytes[each] for each in (watch, renewal)]


@virtual_time
async def test_a_stop_accepts_calls_only_until_the_client_can_know_of_it(lab: Lab) -> None:
    await lab.exchange()
    lab.server.shutdown()
    for _ in range(2):
        lab.call()
        lab.server.data_received(lab.client.data_to_send())
        await asyncio.sleep(grpc.GOAWAY_TIMEOUT + 0.1)

        assert 1 == lab.begun


@virtual_time
async def test_a_stream_continues_after_the_goaway_of_its_client(lab: Lab) -> None:
    stream = lab.call("Watch/Watch", lease=100_000)
    await lab.exchange()
    before = lab.received_bytes[stream]

    lab.server.data_received(frame.GoAwayFrame().serialize())
    lab.client.increment_flow_control_window(1000, stream)
    await lab.exchange()

    assert before + 1000 == lab.received_bytes[stream]


async def test_a_stop_leaves_out_a_connection_that_has_violated_the_protocol(lab: Lab) -> None:
    lab.server.data_received(PREFACE + frame.DataFrame(1).serialize())
    lab.server.shutdown()

    assert lab.transport.close.called


@virtual_time
async def test_responses_beyond_the_memory_of_a_connection_are_replaced_by_an_error(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(grpc, "UNSENT_BYTES_MAX", MIB)
    unread, large, small = lab.call(lease=2 * MIB), lab.call(lease=MIB), lab.call()
    await lab.exchange()
    lock, stream = lab.call("KV/Wait"), lab.call("Watch/Watch", lease=1000, prev_kv=True)
    await lab.exchange()
    lab.client.increment_flow_control_window(grpc.SMALL_BYTES, stream)
    await lab.exchange()

    assert (None, "OK") == (lab.outcomes.get(unread), lab.outcomes[small])
    assert "OK" == lab.outcomes[lock]
    assert all("the request was executed" in lab.outcomes[each] for each in (large, stream))


@virtual_time
@pytest.mark.parametrize("is_complete", [False, True])
async def test_only_a_client_that_stops_inside_its_headers_is_disconnected(
    lab: Lab, *, is_complete: bool
) -> None:
    lab.call()
    await lab.exchange()
    await lab.exchange()
    if not is_complete:
        lab.server.data_received(frame.HeadersFrame(3, b"\x83").serialize())
        lab.client.data_to_send = lambda _=None: b""  # type: ignore[method-assign,assignment]
    for _ in range(25):
        await lab.exchange(1)

    assert is_complete != lab.transport.abort.called


def resets(count: int) -> bytes:
    encoder, frames = Encoder(), list[frame.Frame]()
    for number in range(1, 2 * count, 2):
        block = encoder.encode(headers_of("Watch/Watch"))
        frames += (
            frame.HeadersFrame(number, block, flags=["END_HEADERS"]),
            frame.RstStreamFrame(number, 8),
        )
    return b"".join(each.serialize() for each in frames)


def streams(count: int) -> bytes:
    encoder, flags = Encoder(), ["END_HEADERS"]
    return b"".join(
        frame.HeadersFrame(
            number, encoder.encode(headers_of("Watch/Watch")), flags=flags
        ).serialize()
        for number in range(1, 2 * count, 2)
    )


def pings(count: int) -> bytes:
    return frame.PingFrame(0, bytes(8)).serialize() * count


def continuations(count: int) -> bytes:
    return (
        frame.HeadersFrame(1).serialize() + frame.ContinuationFrame(1, b"\x83").serialize() * count
    )


def settings(count: int) -> bytes:
    return frame.SettingsFrame(0, {4: 70_000}).serialize() * count


@pytest.mark.parametrize("flood", [resets, streams, pings, continuations, settings])
async def test_a_flood_is_parsed_in_slices_or_ends_its_connection(
    lab: Lab, monkeypatch: pytest.MonkeyPatch, flood: Callable[[int], bytes]
) -> None:
    monkeypatch.setattr(grpc, "_SLICE_SECONDS", 0)
    data = PREFACE + flood(2000)
    lab.server.data_received(data)

    if flood in (continuations, settings):
        assert lab.transport.close.called
    else:
        assert lab.transport.pause_reading.called
        assert len(data) - grpc._SLICE_BYTES == len(lab.server._input)


async def test_a_client_that_reads_nothing_cannot_send_further_pings(lab: Lab) -> None:
    lab.transport.get_write_buffer_size = lambda: grpc.FULL_BYTES
    lab.server.data_received(PREFACE + pings(10))

    assert lab.transport.pause_reading.called
    assert len(PREFACE + pings(10)) == len(lab.server._input)


@pytest.mark.slow
@pytest.mark.processes
async def test_floods_on_other_connections_fail_no_call() -> None:
    floods = resets(30_000), streams(30_000), pings(300_000), continuations(9999), settings(9999)
    async with EtcdCluster(1) as cluster, connected(cluster.fronts["n1"]) as client:
        await client.put(b"a")
        writers = [(await asyncio.open_connection(*client.address.split(":")))[1] for _ in floods]
        for writer, flood in zip(writers, floods, strict=True):
            writer.write(PREFACE + flood)
        revisions = [await client.put(b"a") for _ in range(20)]
        for writer in writers:
            writer.transport.abort()

    assert list(range(3, 23)) == revisions
