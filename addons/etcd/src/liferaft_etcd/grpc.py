"""The methods over gRPC. jh2 implements HTTP/2, and this module adds gRPC's framing and the limits.

The protocol is that of https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md. A unary call
needs no task: its method may return a future. No limit lets a call wait for another client, and
none that HTTP/2 announces is ever reached, because a client would then wait in silence.

- Requests: a stream may send one small window ahead. A larger message waits for a *grant*, so that
  some large messages are completed before the others fill the memory.
- Responses: while a connection is full, its watchers send nothing. Unary calls wait only at a
  higher limit, and renewals of leases never do.
- Time: input is parsed in slices, so that a flood of small frames does not stop other connections.
"""

import asyncio
import struct
import time
from collections import OrderedDict
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final
from urllib.parse import quote

from jh2 import events
from jh2.config import H2Configuration
from jh2.connection import ConnectionInputs, H2Connection, H2ConnectionStateMachine
from jh2.errors import ErrorCodes
from jh2.exceptions import ProtocolError, StreamClosedError
from jh2.hpack import NeverIndexedHeaderTuple
from jh2.settings import SettingCodes, Settings
from typing_extensions import override

from liferaft_etcd import errors
from liferaft_etcd.backend import MESSAGE_BYTES_MAX, Backend
from liferaft_etcd.errors import EtcdError, Problem, Status, invalid, log, problem_of
from liferaft_etcd.messages import Message, from_bytes
from liferaft_etcd.methods import Method, Streaming, Unary, unimplemented
from liferaft_etcd.streams import STREAM_BYTES_MAX

MIB: Final = 1024 * 1024

CALLS_MAX: Final = 10_000
"""The unary calls of one connection. It can have as many streams, which include waiting locks."""
RUNNING_MAX: Final = 256
"""The unary calls of one connection that are executed at a time. The others wait."""

HELD_BYTES_MAX: Final = 96 * MIB
"""The requests and the watchers of one connection."""
RESERVED_BYTES: Final = 8 * MIB
"""The part of it that only the requests of streams can use, so that no write ends a renewal."""
GRANTED_BYTES_MAX: Final = 16 * MIB
FULL_BYTES: Final = 16 * MIB
"""A connection is full while this much waits for its client."""
BLOCKED_BYTES: Final = 48 * MIB
"""Beyond this, no unary call begins. Watchers alone stay below it."""
UNSENT_BYTES_MAX: Final = 128 * MIB
SMALL_BYTES: Final = 10 * 1024
"""Beyond the former, a call ends with an error if more than the latter would wait for its client.
The response of a lock is smaller, so no client holds a lock without knowing it."""

STALL_TIMEOUT: Final = 10.0
"""Seconds after which an unread stream ends, if it keeps a full connection from other work."""
HEADERS_TIMEOUT: Final = 10.0
"""Seconds in which a client must complete a frame or its headers, and again to answer a ping."""
GOAWAY_TIMEOUT: Final = 1.0
"""Seconds in which a client should confirm GOAWAY, and then again to close its connection."""

_SLICE_BYTES: Final = 10_000
_SLICE_SECONDS: Final = 0.001
_SLICE_PAUSE: Final = 4
"""Iterations of the event loop between two slices. The calls of a slice need them to reach the
cluster, which then works while the next slice is parsed."""
_SETTINGS_MAX: Final = 32
"""The settings of a client, and its SETTINGS frames in a slice. Each frame visits all streams."""

_STREAM_WINDOW: Final = 65_535  # the default, which a client uses before it has our settings
_CONNECTION_WINDOW: Final = 16 * MIB
_WRITE_BYTES: Final = 256 * 1024
_STREAM_ID_MAX: Final = 2**31 - 1

_PREFIX: Final = struct.Struct(">?I")  # whether a message is compressed, and its length
_HEADERS: Final = [(b":status", b"200"), (b"content-type", b"application/grpc")]
_OK: Final[Problem] = Status.OK, ""
_OK_TRAILERS: Final = [(b"grpc-status", b"0")]
_UNQUOTED: Final = bytes(range(0x20, 0x7F)).replace(b"%", b"")
_PROGRESS: Final = (events.RequestReceived, events.DataReceived, events.PingAckReceived)
_GOAWAYS: Final = ConnectionInputs.SEND_GOAWAY, ConnectionInputs.RECV_GOAWAY
_GOAWAY_PING: Final = b"goodbye."


class _StaysOpen(H2ConnectionStateMachine):  # type: ignore[misc] # jh2 has no types
    """Both ends finish their calls after GOAWAY (RFC 9113, 6.8), but jh2 would refuse that."""

    def process_input(self, input_: ConnectionInputs) -> Any:
        if input_ in _GOAWAYS:
            return []
        return super().process_input(input_)


class _Http2(H2Connection):  # type: ignore[misc] # jh2 has no types
    """jh2 with the settings of this server."""

    MAX_CLOSED_STREAMS = 1024  # By default, each connection keeps several megabytes of them.

    def __init__(self) -> None:
        # The headers that are sent are constant, and only three received ones are used.
        checks = (
            "validate_inbound",
            "validate_outbound",
            "normalize_inbound",
            "normalize_outbound",
        )
        super().__init__(H2Configuration(False, **{f"{each}_headers": False for each in checks}))
        self.state_machine = _StaysOpen()
        # jh2 assumes a browser's values, also for a client that has not announced them.
        defaults = {
            SettingCodes.INITIAL_WINDOW_SIZE: _STREAM_WINDOW,
            SettingCodes.HEADER_TABLE_SIZE: 4096,
        }
        own = {
            SettingCodes.MAX_CONCURRENT_STREAMS: _STREAM_ID_MAX,
            SettingCodes.MAX_HEADER_LIST_SIZE: self.DEFAULT_MAX_HEADER_LIST_SIZE,
        }
        self.remote_settings = Settings(client=True, initial_values=defaults)
        self.local_settings = Settings(client=False, initial_values=defaults | own)
        self._count_at = 0

    @property
    def open_inbound_streams(self) -> int:
        """Return 0, because the server counts its calls.

        jh2 asks for each new stream, and visits all others. That also frees the closed ones.
        """
        if len(self.streams) > self._count_at:
            self._count_at = 64 + 2 * super().open_inbound_streams
        return 0

    def clear_outbound_data_buffer(self) -> None:
        """Keep the frames, which jh2 would drop when it receives GOAWAY."""


class GrpcServer:
    """Serves the methods on connections that begin with the preface of HTTP/2."""

    def __init__(self, backend: Backend, methods: Iterable[Method]) -> None:
        self._backend = backend
        self._methods = {each.grpc_path.encode(): each for each in methods}

    def accept(self, transport: asyncio.Transport) -> "GrpcConnection":
        """Return the connected protocol for a new connection."""
        return GrpcConnection(self._backend, self._methods, transport)


class _Call:
    """One stream of HTTP/2. For a streaming method, it is the `Stream`."""

    # These are class attributes until they change, because most calls never change them.
    is_request_complete = False
    has_sent_headers = False
    is_running = False
    held_bytes = 0
    granted_bytes = 0
    request_bytes = 0
    written_at = 0.0
    outcome: Problem | None = None
    task: asyncio.Task[None] | None = None
    changed: asyncio.Event

    def __init__(
        self, connection: "GrpcConnection", number: int, method: Method, *, needs_leader: bool
    ) -> None:
        self._connection = connection
        self.number = number
        self.method = method
        self.needs_leader = needs_leader
        self.began = time.perf_counter()
        self.received = bytearray()
        self.unsent = bytearray()

    def message_bytes(self, start: int = 0) -> int:
        """Return the size of a message with its prefix, as far as known. Raises `EtcdError`."""
        if len(self.received) < start + _PREFIX.size:
            return _PREFIX.size
        is_compressed, size = _PREFIX.unpack_from(self.received, start)
        if is_compressed:
            raise EtcdError(Status.UNIMPLEMENTED, "liferaft accepts no compressed requests")
        if size > MESSAGE_BYTES_MAX:
            text = f"grpc: received message larger than max ({size} vs. {MESSAGE_BYTES_MAX})"
            raise EtcdError(Status.RESOURCE_EXHAUSTED, text)
        return _PREFIX.size + int(size)

    def only_request(self) -> Message:
        """Return the request of a unary call. Raises `EtcdError`."""
        if self.message_bytes() != len(self.received):
            raise invalid("the call must have one complete request")
        data = bytes(self.received[_PREFIX.size :])
        self.received = bytearray()
        return from_bytes(self.method.request, data)

    async def receive(self) -> list[Message]:
        while len(self.received) < self.message_bytes():
            if self.is_request_complete:
                if self.received:
                    raise invalid("the request is incomplete")
                return []
            await self._wait()
        requests = []
        start = 0
        while (end := start + self.message_bytes(start)) <= len(self.received):
            data = bytes(self.received[start + _PREFIX.size : end])
            requests.append(from_bytes(self.method.request, data))
            start = end
        del self.received[:start]
        self._connection.consumed(self, start)
        return requests

    def send(self, response: Message) -> None:
        self._connection.send(self, response.SerializeToString())

    @property
    def is_full(self) -> bool:
        return len(self.unsent) > STREAM_BYTES_MAX or self._connection.is_full

    async def wait_for_space(self, *, is_urgent: bool = False) -> None:
        while len(self.unsent) > STREAM_BYTES_MAX if is_urgent else self.is_full:
            if self._connection.is_full:
                self._connection.awaiting_space[self] = None
            await self._wait()

    def try_hold(self, size_bytes: int) -> bool:
        return self._connection.try_hold(self, size_bytes, HELD_BYTES_MAX - RESERVED_BYTES)

    async def _wait(self) -> None:
        self.changed.clear()
        await self.changed.wait()


class GrpcConnection(asyncio.Protocol):
    """One connection of a gRPC client."""

    def __init__(
        self, backend: Backend, methods: dict[bytes, Method], transport: asyncio.Transport
    ) -> None:
        self._backend = backend
        self._methods = methods
        self._transport = transport
        self._loop = asyncio.get_running_loop()
        self._http = _Http2()
        self._input = bytearray()
        self._calls: dict[int, _Call] = {}
        self._stream_count = 0
        self._running_count = 0
        self._held_bytes = 0
        self._granted_bytes = 0
        self._unsent_bytes = 0
        # Calls that wait, each in order: to begin, for a grant, to be written, for the connection
        # to have space. A call whose own window is closed is in none of them.
        self._queued = OrderedDict[_Call, None]()
        self._awaiting_grant = OrderedDict[_Call, None]()
        self._writable = OrderedDict[_Call, None]()
        self.awaiting_space: Final = OrderedDict[_Call, None]()
        self._is_flush_scheduled = False
        self._is_reading_paused = False
        self._is_writing_paused = False
        self._is_leaving = False
        self._timers: dict[str, asyncio.TimerHandle] = {}
        transport.set_write_buffer_limits(MIB)
        self._set_timer("headers", HEADERS_TIMEOUT, self._ask_if_alive)
        self._http.initiate_connection()
        self._http.increment_flow_control_window(_CONNECTION_WINDOW - _STREAM_WINDOW)
        self._schedule_flush()

    @property
    def is_full(self) -> bool:
        """Whether the client has to read before further responses are made."""
        return self._unsent_bytes > FULL_BYTES

    # Input.

    @override
    def data_received(self, data: bytes) -> None:
        self._input += data
        if not self._is_reading_paused:
            self._parse()

    def _parse(self) -> None:
        end = time.perf_counter() + _SLICE_SECONDS
        # Each ping and each refusal adds output, so a client that does not read cannot send.
        while self._input and self._transport.get_write_buffer_size() < FULL_BYTES:
            data = bytes(self._input[:_SLICE_BYTES])
            del self._input[:_SLICE_BYTES]
            try:
                self._handle(self._http.receive_data(data))
            except ProtocolError as error:
                log.debug("a client of the etcd API has violated HTTP/2: %s", error)
                self._close()
                return
            if self._input and time.perf_counter() > end:
                self._parse_after(_SLICE_PAUSE)
                break
        if self._is_reading_paused != bool(self._input) and not self._transport.is_closing():
            self._is_reading_paused = bool(self._input)
            (self._transport.pause_reading if self._input else self._transport.resume_reading)()
        # The limits are in the windows of the streams. If this one closed, all calls would hang.
        if (window := self._http.inbound_flow_control_window) < _CONNECTION_WINDOW // 2:
            self._http.increment_flow_control_window(_CONNECTION_WINDOW - window)
        self._schedule_flush()

    def _parse_after(self, iterations: int) -> None:
        following = partial(self._parse_after, iterations - 1) if iterations else self._parse
        self._set_timer("parse", 0, following)

    def _handle(self, received: list[Any]) -> None:
        if not received:
            if "headers" not in self._timers:
                self._set_timer("headers", HEADERS_TIMEOUT, self._ask_if_alive)
            return
        if "headers" in self._timers and any(isinstance(each, _PROGRESS) for each in received):
            self._cancel_timer("headers")
        # jh2 has already closed these streams, so it would refuse each frame for them.
        reset = {each.stream_id for each in received if type(each) is events.StreamReset}
        for number in reset & self._calls.keys():
            self._remove(self._calls[number])
        settings_count = 0
        for event in received:
            kind = type(event)
            if kind is events.RequestReceived:
                if event.stream_id not in reset:
                    self._open(event.stream_id, dict(event.headers))
            elif kind is events.DataReceived or kind is events.StreamEnded:
                if call := self._calls.get(event.stream_id):
                    self._take(call, event)
            elif kind is events.WindowUpdated:
                if (call := self._calls.get(event.stream_id)) and call.unsent:
                    self._writable[call] = None
            elif kind is events.RemoteSettingsChanged:
                settings_count += 1
            elif kind is events.PingAckReceived and event.ping_data == _GOAWAY_PING:
                self._refuse_new_calls()
        if settings_count:
            if max(settings_count, len(self._http.remote_settings)) > _SETTINGS_MAX:
                self._http.close_connection(ErrorCodes.ENHANCE_YOUR_CALM)
                raise ProtocolError("too many settings")
            self._writable.update((each, None) for each in self._calls.values() if each.unsent)

    def _ask_if_alive(self) -> None:
        # The client may be idle after a complete frame. Only then can it answer a ping.
        self._http.ping(bytes(8))
        self._set_timer("headers", HEADERS_TIMEOUT, self._transport.abort)
        self._schedule_flush()

    def _open(self, number: int, headers: dict[bytes, bytes]) -> None:
        if self._is_leaving:
            self._http.reset_stream(number, ErrorCodes.REFUSED_STREAM)
            return
        if not headers.get(b"content-type", b"").startswith(b"application/grpc"):
            self._http.send_headers(number, [(b":status", b"415")], end_stream=True)
            self._end_request(number)
            return
        path = headers.get(b":path", b"")
        needs_leader = headers.get(b"hasleader") == b"true"
        try:
            method = self._admit(path, needs_leader=needs_leader)
        except EtcdError as error:
            known = self._methods.get(path)
            self._backend.counts.note(known.name if known else "unknown", error.status, 0.0)
            self._http.send_headers(number, _HEADERS + _trailers(problem_of(error)), True)
            self._end_request(number)
            return
        call = _Call(self, number, method, needs_leader=needs_leader)
        self._calls[number] = call
        if method.may_wait:
            self._stream_count += 1
            call.changed = asyncio.Event()
            call.task = self._loop.create_task(self._run_stream(call))
            call.task.add_done_callback(partial(self._stream_ended, call))

    def _admit(self, path: bytes, *, needs_leader: bool) -> Method:
        """Return the method of a new call. Raises `EtcdError` to refuse it."""
        if (method := self._methods.get(path)) is None:
            raise unimplemented(path.decode(errors="replace"))
        if needs_leader:
            self._backend.require_leader()
        streams = self._stream_count
        if (streams if method.may_wait else len(self._calls) - streams) >= CALLS_MAX:
            raise EtcdError(*errors.too_many_calls(CALLS_MAX, are_streams=method.may_wait))
        return method

    def _take(self, call: _Call, event: Any) -> None:
        """Handle a piece of a call's requests, or their end."""
        if type(event) is events.StreamEnded:
            call.is_request_complete = True
            if call.task is None and call.outcome is None:
                self._queued[call] = None
                self._begin_queued()
        elif call.outcome is None:
            limit = HELD_BYTES_MAX - (RESERVED_BYTES if call.task is None else 0)
            if not self.try_hold(call, len(event.data), limit):
                self._finish(call, errors.TOO_MANY_REQUESTS)
                return
            call.received += event.data
            call.request_bytes += len(event.data)
            if event.stream_ended is None:
                self._open_window(call)
        if call.task is not None:
            call.changed.set()

    # Flow control of requests.

    def try_hold(self, call: _Call, size_bytes: int, limit_bytes: int) -> bool:
        """See `Stream`."""
        if size_bytes > 0 and self._held_bytes + size_bytes > limit_bytes:
            return False
        if call.number in self._calls:  # Otherwise its memory is released already.
            call.held_bytes += size_bytes
            self._held_bytes += size_bytes
        return True

    def consumed(self, call: _Call, size_bytes: int) -> None:
        """Let the client send more, after the method of a stream has taken requests."""
        call.try_hold(-size_bytes)
        self._end_grant(call)
        self._open_window(call)
        self._schedule_flush()

    def _open_window(self, call: _Call) -> None:
        if call.is_request_complete or call.outcome is not None:
            return
        try:
            needed_bytes = call.message_bytes()
        except EtcdError as error:
            self._finish(call, problem_of(error))
            return
        if needed_bytes > _STREAM_WINDOW and not call.granted_bytes:
            if self._granted_bytes > GRANTED_BYTES_MAX:
                self._awaiting_grant[call] = None
                return
            call.granted_bytes = needed_bytes
            self._granted_bytes += needed_bytes
        window = self._http.remote_flow_control_window(call.number)
        increment = max(_STREAM_WINDOW, call.granted_bytes) - len(call.received) - window
        if increment > 0 and (call.granted_bytes or window < _STREAM_WINDOW // 2):
            self._http.increment_flow_control_window(increment, call.number)

    def _end_grant(self, call: _Call) -> None:
        self._granted_bytes -= call.granted_bytes
        call.granted_bytes = 0

    # The methods.

    def _begin_queued(self) -> None:
        while (
            self._queued
            and self._running_count < RUNNING_MAX
            and self._unsent_bytes <= BLOCKED_BYTES
        ):
            call, _ = self._queued.popitem(last=False)
            assert isinstance(call.method, Unary)
            try:
                result = asyncio.ensure_future(
                    call.method.call(call.only_request()), loop=self._loop
                )
            except Exception as error:  # noqa: BLE001 - the client gets it
                self._finish(call, problem_of(error))
                continue
            call.is_running = True
            self._running_count += 1
            result.add_done_callback(partial(self._unary_ended, call))

    def _unary_ended(self, call: _Call, result: asyncio.Future[Message]) -> None:
        call.is_running = False
        self._running_count -= 1
        outcome = _outcome_of(result)
        if call.number not in self._calls:
            self._release(call)
            self._schedule_flush()
            return
        if outcome is _OK:
            self.send(call, result.result().SerializeToString())
        self._finish(call, outcome)

    async def _run_stream(self, call: _Call) -> None:
        async with self._backend.waiting(needs_leader=call.needs_leader):
            if isinstance(call.method, Streaming):
                self.send(call, None)  # Some clients wait for the headers before they send.
                await call.method.call(call)
            elif requests := await call.receive():
                # A waiting call keeps its request, and up to two copies of it.
                if not call.try_hold(3 * requests[0].ByteSize()):
                    raise EtcdError(*errors.TOO_MANY_REQUESTS)
                call.send(await call.method.call(requests[0]))
            else:
                raise invalid("the call has no request")

    def _stream_ended(self, call: _Call, task: asyncio.Task[None]) -> None:
        self._finish(call, _outcome_of(task))

    def _finish(self, call: _Call, outcome: Problem) -> None:
        """End a call with a status, after its responses."""
        if call.outcome is None and call.number in self._calls:
            call.outcome = outcome
            if call.task is not None:
                call.task.cancel()
            self._writable[call] = None
            self._schedule_flush()

    def _remove(self, call: _Call) -> None:
        """Forget a call that has ended, or that was reset."""
        del self._calls[call.number]
        for waiting in (self._queued, self._awaiting_grant, self._writable, self.awaiting_space):
            if waiting:
                waiting.pop(call, None)
        self._unsent_bytes -= len(call.unsent)
        if call.task is not None:
            self._stream_count -= 1
            if call.outcome is None:
                call.task.cancel()
        # A running call keeps its share of the limits, or resets would be a way around them.
        if not call.is_running:
            self._release(call)
        status = call.outcome[0] if call.outcome and not call.unsent else Status.CANCELLED
        self._backend.counts.note(call.method.name, status, time.perf_counter() - call.began)

    def _release(self, call: _Call) -> None:
        self._held_bytes -= call.held_bytes
        if call.outcome is not _OK:
            self._backend.note_failure(call.request_bytes)
        self._end_grant(call)

    # Output.

    def send(self, call: _Call, message: bytes | None) -> None:
        """Queue an encoded response, or with None only the headers."""
        if call.outcome is not None or call.number not in self._calls:
            return
        is_beyond = self._unsent_bytes > UNSENT_BYTES_MAX
        if is_beyond and len(call.unsent) + len(message or b"") > SMALL_BYTES:
            self._finish(call, errors.UNREAD)
            return
        if not call.has_sent_headers:
            call.has_sent_headers = True
            self._http.send_headers(call.number, _HEADERS)
        if message is not None:
            if not call.unsent:
                call.written_at = self._loop.time()
            call.unsent += _PREFIX.pack(False, len(message)) + message
            self._unsent_bytes += _PREFIX.size + len(message)
            self._writable[call] = None
        self._schedule_flush()

    def _schedule_flush(self) -> None:
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        """Write what the windows allow, and continue the work that has waited for that."""
        self._is_flush_scheduled = False
        if self._transport.is_closing():
            return
        while self._awaiting_grant and self._granted_bytes <= GRANTED_BYTES_MAX:
            self._open_window(self._awaiting_grant.popitem(last=False)[0])
        written_bytes = 0
        while self._writable and not self._is_writing_paused:
            call = next(iter(self._writable))
            if call.unsent and self._http.outbound_flow_control_window <= 0:
                break
            del self._writable[call]
            written_bytes += self._write(call)
            if written_bytes >= _WRITE_BYTES:
                self._transport.write(self._http.data_to_send())  # This may pause writing.
                written_bytes = 0
        if data := self._http.data_to_send():
            self._transport.write(data)
        if self.is_full:
            if "stall" not in self._timers:
                self._set_timer("stall", STALL_TIMEOUT, self._end_stalled)
        else:
            while self.awaiting_space:
                self.awaiting_space.popitem(last=False)[0].changed.set()
        self._begin_queued()
        if self._is_leaving and not self._calls and "close" not in self._timers:
            # If the server closed first, unread input would reset the connection.
            self._set_timer("close", GOAWAY_TIMEOUT, self._close)

    def _write(self, call: _Call) -> int:
        """Send one frame of a call, and its trailers after the last one. Return its size."""
        http = self._http
        unsent = call.unsent
        size = 0
        if unsent:
            window = http.local_flow_control_window(call.number)
            size = min(len(unsent), window, http.max_outbound_frame_size, _WRITE_BYTES)
            if size <= 0:
                return 0
            http.send_data(call.number, bytes(unsent[:size]))
            del unsent[:size]
            self._unsent_bytes -= size
            if call.task is not None and len(unsent) <= STREAM_BYTES_MAX:
                call.changed.set()
        if unsent:
            call.written_at = self._loop.time()
            self._writable[call] = None  # The calls are served round-robin.
        elif call.outcome is not None:
            trailers = _trailers(call.outcome)
            headers = trailers if call.has_sent_headers else _HEADERS + trailers
            http.send_headers(call.number, headers, end_stream=True)
            if not call.is_request_complete:
                self._end_request(call.number)
            self._remove(call)
        return size

    def _end_request(self, number: int) -> None:
        """Free an answered stream whose client may not have sent all (RFC 9113, 8.1)."""
        with suppress(StreamClosedError):
            self._http.reset_stream(number, ErrorCodes.NO_ERROR)

    def _end_stalled(self) -> None:
        # If the client reads nothing at all, no other call would gain from this.
        is_blocked = self._queued and self._unsent_bytes > BLOCKED_BYTES
        if self.is_full and not self._writable and (is_blocked or self.awaiting_space):
            before = self._loop.time() - STALL_TIMEOUT
            for call in list(self._calls.values()):
                if call.unsent and call.written_at <= before:
                    self._http.reset_stream(call.number, ErrorCodes.ENHANCE_YOUR_CALM)
                    self._remove(call)
        self._schedule_flush()

    @override
    def pause_writing(self) -> None:
        self._is_writing_paused = True

    @override
    def resume_writing(self) -> None:
        self._is_writing_paused = False
        self._parse_after(0)

    # The end of the connection.

    def shutdown(self) -> None:
        """Tell the client to use another server, finish its calls, and close (RFC 9113, 6.8)."""
        if self._transport.is_closing():
            return
        # Calls that are on their way are still accepted. The ping shows when they have arrived.
        self._http.close_connection(last_stream_id=_STREAM_ID_MAX)
        self._http.ping(_GOAWAY_PING)
        self._set_timer("goaway", GOAWAY_TIMEOUT, self._refuse_new_calls)
        self._schedule_flush()

    def _refuse_new_calls(self) -> None:
        if not self._is_leaving:
            self._is_leaving = True
            self._http.close_connection()
            self._schedule_flush()

    def _close(self) -> None:
        self._transport.write(self._http.data_to_send())
        self._transport.close()
        self._forget_calls()
        self._set_timer("abort", HEADERS_TIMEOUT, self._transport.abort)  # if it does not read

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._forget_calls()

    def _forget_calls(self) -> None:
        self._input.clear()
        for call in list(self._calls.values()):
            self._remove(call)
        for name in list(self._timers):
            self._cancel_timer(name)

    def _set_timer(self, name: str, seconds: float, function: Callable[[], None]) -> None:
        def fire() -> None:
            del self._timers[name]
            function()

        self._cancel_timer(name)
        self._timers[name] = self._loop.call_later(seconds, fire)

    def _cancel_timer(self, name: str) -> None:
        if timer := self._timers.pop(name, None):
            timer.cancel()


def _outcome_of(result: asyncio.Future[Any]) -> Problem:
    if result.cancelled():
        return errors.STOPPING
    error = result.exception()
    return _OK if error is None else problem_of(error)


def _trailers(outcome: Problem) -> list[Any]:
    if outcome is _OK:
        return _OK_TRAILERS
    # An indexed text would stay in a table whose size the client chooses.
    text = quote(outcome[1], _UNQUOTED, errors="replace").encode()
    return [(b"grpc-status", b"%d" % outcome[0]), NeverIndexedHeaderTuple(b"grpc-message", text)]
