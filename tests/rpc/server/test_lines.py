"""The server's end of lines: claims, access and limits, with clients that choose each frame."""

import asyncio
import socket
import threading
from pathlib import Path
from typing import Any

import msgspec
import pytest

import liferaft
from liferaft.rpc.runtime.threads import ThreadPool
from liferaft.rpc.server.access import add_token
from liferaft.rpc.server.callee_stub import running_methods
from liferaft.rpc.server.line_threads import SharedReader
from liferaft.rpc.server.lines import IDLE_MAX, UNREAD_MAX
from liferaft.rpc.transport.base import FRAME_BYTES_MAX
from liferaft.rpc.wire import frames as wire
from tests.rpc.lines import ADMIN, SECURITY, TIMEOUT, USER, ConcurrentTally, Peer, Scene, Tally

READERS = pytest.mark.parametrize("kind", ["thread", "loop"])
WITH_TLS = pytest.mark.parametrize("is_secure", [True], ids=["tls"])
LINES = "liferaft.rpc.server.lines"
UNKNOWN = "OutcomeUnknown"
LARGE = 16_000_000
"""More than the buffers of a connection take."""


def start(scene: Scene, tally: Tally | None = None, **options: Any) -> tuple[Peer, Peer]:
    scene.serve(tally, **options)
    main = scene.main()
    return main, scene.line(main)


def hold(scene: Scene, peer: Peer, number: int) -> None:
    peer.begin(number, "hold", number)
    assert scene.tally.begun.acquire(timeout=TIMEOUT)


def sweep_after(scene: Scene, seconds: float) -> None:
    scene.on_loop(lambda: scene.server.lines.sweep(scene.server.loop.time() + seconds))


# At most once.


@READERS
@pytest.mark.parametrize("is_cut", [False, True])
def test_a_claim_gets_the_stored_reply(scene: Scene, is_cut: bool) -> None:
    main, line = start(scene)
    line.call(300, "add", 5)
    if is_cut:
        scene.cut_lines()

    assert 1 == main.call(1, "add", 5, claim=f"{line.name} 300")
    assert 1 == main.call(1, "add", 5, claim=f"{line.name} 300")
    assert UNKNOWN == main.call(2, "add", 5, claim=f"{line.name} 300")
    assert [5] == scene.tally.numbers


@READERS
def test_a_claim_joins_the_running_call(scene: Scene) -> None:
    main, line = start(scene)
    hold(scene, line, 7)
    for _ in range(2):
        main.begin(1, "hold", 7, claim=f"{line.name} 7")
    main.ping()
    scene.tally.gate.set()

    assert 1 == main.result()
    assert 1 == main.call(1, "hold", 7, claim=f"{line.name} 7")
    assert 2 == line.call(8, "add", 8)
    assert [7, 8] == scene.tally.numbers
    assert 2 == scene.callee.calls_served


def test_no_copy_of_a_call_runs_after_an_interceptor_has_denied_it(scene: Scene) -> None:
    denials = [liferaft.PermissionDenied("not now")]

    async def deny_once(invocation: Any, proceed: Any) -> Any:
        if denials:
            raise denials.pop()
        return await proceed(invocation)

    main, _ = start(scene, interceptors=[deny_once])

    assert "PermissionDenied" == main.call(1, "add", 5)
    assert "PermissionDenied" == main.call(1, "add", 5, b"another frame")
    assert 1 == main.call(2, "add", 6)


def test_a_claim_that_an_interceptor_has_refused_can_be_sent_again(scene: Scene) -> None:
    has_begun, has_slot = threading.Event(), asyncio.Event()

    async def refuse_once(invocation: Any, proceed: Any) -> Any:
        if not has_begun.is_set():
            has_begun.set()
            await has_slot.wait()
            raise liferaft.Overloaded("no slot")
        return await proceed(invocation)

    main, line = start(scene, interceptors=[refuse_once])
    line.begin(1, "add", 5)
    assert has_begun.wait(TIMEOUT)
    main.begin(1, "add", 5, claim=f"{line.name} 1")
    main.ping()
    scene.on_loop(has_slot.set)
    assert "Overloaded" == main.result()

    assert 1 == main.call(2, "add", 5, claim=f"{line.name} 1")


@READERS
def test_a_line_ignores_a_call_whose_claim_came_first(scene: Scene) -> None:
    main, line = start(scene)
    assert 1 == main.call(1, "add", 5, claim=f"{line.name} 1")
    (served,) = scene.served
    active_at = served.active_at = served.active_at - 1
    line.begin(1, "add", 5)
    scene.until(lambda: served.active_at > active_at)
    line.call(2, "add", 6)

    assert [5, 6] == scene.tally.numbers


@READERS
def test_a_refusal_on_a_line_also_answers_the_claim(scene: Scene) -> None:
    main, line = start(scene, ConcurrentTally(), limits=liferaft.Limits(in_flight_max=1))
    hold(scene, main, 1)
    assert "Overloaded" == line.call(1, "add", 5)
    scene.tally.gate.set()
    main.result()

    assert "Overloaded" == main.call(2, "add", 5, claim=f"{line.name} 1")
    assert UNKNOWN == main.call(2, "add", 5, claim=f"{line.name} 1")
    assert [1] == scene.tally.numbers


@pytest.mark.parametrize(
    "claim", ["other 1", "{}", "{} -1", "{} x", "{} " + "9" * 5000], ids=lambda text: text[:8]
)
def test_an_invalid_claim_executes_only_an_idempotent_call(scene: Scene, claim: str) -> None:
    main, line = start(scene)

    assert UNKNOWN == main.call(1, "add", 5, claim=claim.format(line.name))
    assert b"\0" == main.call(2, "zeros", 1, claim=claim.format(line.name))
    assert [] == scene.tally.numbers


@pytest.mark.parametrize("cause", ["time", "count"])
def test_a_claim_to_a_forgotten_line_is_not_executed(scene: Scene, cause: str) -> None:
    scene.patch.setattr(f"{LINES}.ENDED_MAX", 1)
    main, line = start(scene)
    line.call(1, "add", 5)
    if cause == "time":
        sweep_after(scene, 1000)
    else:
        scene.line(main)
        scene.cut_lines()

    assert UNKNOWN == main.call(1, "add", 5, claim=f"{line.name} 1")


def test_a_line_is_remembered_while_its_call_runs(scene: Scene) -> None:
    main, line = start(scene)
    hold(scene, line, 1)
    sweep_after(scene, 1000)
    scene.tally.gate.set()

    assert 1 == main.call(1, "hold", 1, claim=f"{line.name} 1")


def test_a_new_main_connection_can_claim_a_call(scene: Scene) -> None:
    main, line = start(scene)
    line.call(1, "add", 5)
    main.socket.close()

    assert line.receive() is None
    assert 1 == scene.main(main.session).call(1, "add", 5, claim=f"{line.name} 1")


def test_a_call_that_was_read_before_its_line_ended_is_not_executed(scene: Scene) -> None:
    start(scene)
    (served,) = scene.served
    call = msgspec.msgpack.encode(wire.Call(1, 0, "", "add", None, msgspec.Raw(b"\x91\x05")))
    request = served.request_in([call])
    scene.cut_lines()
    scene.on_loop(served.dispatch, request)

    assert 1 == scene.main().call(1, "add", 6)


# Access.


@READERS
def test_roles_apply_on_a_line(scene: Scene) -> None:
    _, line = start(scene)

    assert "PermissionDenied" == line.call(1, "erase")
    assert scene.line(scene.main(token=ADMIN)).call(1, "erase") is None


@pytest.mark.parametrize("token", [USER, "", "wrong" * 8], ids=["valid", "none", "wrong"])
def test_a_line_needs_the_token_of_its_main_connection(scene: Scene, token: str) -> None:
    scene.serve()

    assert not scene.peer(scene.main(token=ADMIN).session, token).attach()


@WITH_TLS
def test_a_line_needs_the_certificate_of_its_main_connection(scene: Scene) -> None:
    main, _ = start(scene)

    assert not scene.peer(main.session, name="host").attach()


def test_a_line_needs_a_session_that_has_bound_its_object(scene: Scene) -> None:
    main, _ = start(scene)
    scene.callee.host(Tally(), name="Other")

    assert not scene.peer().attach()
    assert not scene.peer(main.session).attach("Other")


def test_a_connection_that_has_bound_an_object_cannot_become_a_line(scene: Scene) -> None:
    scene.serve()
    first = scene.main()
    scene.main(first.session)

    assert not first.attach()


def test_a_claim_of_another_session_gets_no_reply_and_bars_no_call(scene: Scene) -> None:
    _, line = start(scene)
    line.call(1, "add", 5)
    other = scene.main()

    assert UNKNOWN == other.call(1, "add", 5, claim=f"{line.name} 1")
    assert UNKNOWN == other.call(2, "add", 5, claim=f"{line.name} 2")
    assert 2 == line.call(2, "add", 6)


def test_a_claim_at_another_object_gets_no_reply(scene: Scene) -> None:
    main, line = start(scene)
    scene.callee.host(Tally(), name="Other")
    line.call(1, "add", 5)
    main.send(wire.Bind("Other", {}, is_resumed=False))
    main.receive()
    claim = {wire.LINE_KEY: f"{line.name} 1"}
    main.send(wire.Call(1, 0, "Other", "add", None, msgspec.Raw(b"\x91\x05"), claim))

    assert UNKNOWN == main.result()


@READERS
@pytest.mark.parametrize(
    "frame",
    [
        wire.Call(1, 0, "Other", "add", None, msgspec.Raw(b"\x91\x05")),
        wire.Call(1, 0, "", "add", -1.0, msgspec.Raw(b"\x91\x05")),
        wire.Call(1, 0, "", "add_as_stream", None, msgspec.Raw(b"\x91\x05")),
        wire.Call(1, 0, "", "add_with", None, msgspec.Raw(b"\x92\x05\x01")),
        wire.Notify("", "post", msgspec.Raw(b"\x91\x05")),
        wire.Bind("Tally", {}, is_resumed=False),
    ],
    ids=["object", "deadline", "stream", "reference", "one-way", "bind"],
)
def test_any_frame_but_a_plain_call_of_its_object_ends_a_line(scene: Scene, frame: Any) -> None:
    main, line = start(scene)
    line.send(frame)

    assert line.receive() is None
    assert 1 == main.call(1, "add", 6)


@READERS
def test_revoking_a_token_ends_its_lines(scene: Scene, tmp_path: Path) -> None:
    path = tmp_path / "tokens.json"
    tokens = [add_token(path, name, ["user"]) for name in ("leaked", "kept")]
    scene.serve(tokens=liferaft.Tokens.from_file(path))
    leaked, kept = (scene.line(scene.main(token=token)) for token in tokens)
    scene.on_loop(scene.server.access.revoke, frozenset({"leaked"}))

    assert "closed" == leaked.call(1, "add", 5)
    assert 1 == kept.call(1, "add", 6)


@WITH_TLS
def test_revoking_a_name_ends_its_lines_and_drops_their_waiting_calls(scene: Scene) -> None:
    main, line = start(scene)
    hold(scene, main, 1)
    line.begin(1, "add", 5)
    scene.until(lambda: line_has_begun(scene, main))
    scene.on_loop(scene.server.access.revoke, frozenset({"caller"}))
    scene.tally.gate.set()

    assert "closed" == line.result()
    scene.until(lambda: not scene.server.objects.dispatchers["Tally"].workers.jobs)
    assert [1] == scene.tally.numbers


def line_has_begun(scene: Scene, main: Peer) -> bool:
    """Let the loop read the lines of the busy object, as it does before each other frame."""
    main.send(wire.Ping(0))
    return any(each.last.number for each in scene.server.lines.open.values())


# Limits.


@pytest.mark.parametrize("limit", ["LINES_MAX", "CLIENT_LINES_MAX"])
def test_the_number_of_lines_is_limited(scene: Scene, limit: str) -> None:
    scene.patch.setattr(f"{LINES}.{limit}", 1)
    main, _ = start(scene)

    assert not scene.peer(main.session).attach()
    assert (limit == "CLIENT_LINES_MAX") == scene.peer(scene.main().session).attach()


@READERS
def test_lines_make_room_for_first_connections(scene: Scene) -> None:
    main, line = start(scene, limits=liferaft.Limits(connections_max=4))
    assert not scene.peer(main.session).attach()
    others = [scene.main() for _ in range(3)]

    assert line.receive() is None
    assert [1, 2, 3, 4] == [each.call(1, "add", 0) for each in (main, *others)]


@READERS
@pytest.mark.parametrize("is_claimed", [False, True])
def test_a_call_on_a_line_counts_as_in_flight(scene: Scene, is_claimed: bool) -> None:
    main, line = start(scene, ConcurrentTally(), limits=liferaft.Limits(in_flight_max=1))
    hold(scene, line, 1)
    if is_claimed:
        main.begin(1, "hold", 1, claim=f"{line.name} 1")

    assert "Overloaded" == main.call(2, "add", 5)
    assert "Overloaded" == scene.line(main).call(1, "add", 5)
    scene.tally.gate.set()
    assert 1 == (main if is_claimed else line).result()
    assert 2 == line.call(2, "add", 5)


@READERS
@pytest.mark.parametrize("limit", ["executions_max", "execution_bytes_max"])
def test_a_call_on_a_line_counts_as_an_execution(scene: Scene, limit: str) -> None:
    main, line = start(scene, ConcurrentTally(), memory=liferaft.MemoryLimits(**{limit: 1}))
    hold(scene, line, 1)

    assert "Overloaded" == main.call(1, "add", 5)
    assert "Overloaded" == scene.line(main).call(1, "add", 5)


@READERS
def test_a_call_above_the_frame_limit_ends_a_line(scene: Scene) -> None:
    _, line = start(scene, limits=liferaft.Limits(frame_bytes_max=100_000))
    # Like a main connection, the event loop always accepts the size of a handshake.
    too_many = wire.RECEIVED_BYTES_MIN if scene.kind == "loop" else 100_000

    assert 1 == line.call(1, "add_padded", 5, bytes(99_900))
    assert "closed" == line.call(2, "add_padded", 5, bytes(too_many))


def test_a_thread_reads_a_call_that_needs_several_reads(scene: Scene) -> None:
    scene.patch.setattr("liferaft.rpc.transport.line_socket.READ_BYTES", 8)
    _, line = start(scene)

    assert 1 == line.call(1, "add_padded", 5, bytes(100))


def test_a_thread_reads_no_large_call(scene: Scene) -> None:
    _, line = start(scene)

    assert "closed" == line.call(1, "add_padded", 5, bytes(wire.LINE_CALL_BYTES_MAX))


def leave_unread(scene: Scene, line: Peer) -> None:
    line.begin(1, "zeros", LARGE)
    assert line.socket.recv(1, socket.MSG_PEEK)
    with next(each for each in scene.served if each.name == line.name).mutex:
        pass  # The line has stored the reply.


@READERS
def test_an_unread_reply_delays_no_other_call(scene: Scene) -> None:
    main, line = start(scene)
    leave_unread(scene, line)

    assert 1 == main.call(1, "add", 5)
    assert LARGE == len(line.result())


def test_a_call_behind_an_unread_reply_ends_the_line(scene: Scene) -> None:
    _, line = start(scene)
    leave_unread(scene, line)
    line.begin(2, "zeros", 1)
    scene.until(lambda: not scene.server.lines.open)

    assert "closed" == line.result()


@READERS
def test_a_reply_that_has_not_left_is_never_dropped(scene: Scene) -> None:
    scene.patch.setattr(f"{LINES}.LARGE_FRAMES_MAX", 0)
    _, line = start(scene)
    leave_unread(scene, line)
    sweep_after(scene, 0)

    assert LARGE == len(line.result())


@READERS
def test_a_claim_ends_the_line_on_which_its_reply_waits(scene: Scene) -> None:
    main, line = start(scene)
    leave_unread(scene, line)
    sweep_after(scene, 0)

    assert LARGE == len(main.call(1, "zeros", 0, claim=f"{line.name} 1"))
    assert [] == scene.served


def test_the_newest_reply_on_its_way_is_kept_although_it_is_the_largest(scene: Scene) -> None:
    scene.patch.setattr(f"{LINES}.LARGE_FRAMES_MAX", 300_000 / FRAME_BYTES_MAX)
    scene.patch.setattr(f"{LINES}.IN_TRANSIT_FOR", 1000)
    main, line = start(scene)
    line.call(1, "zeros", 150_000)
    scene.served[0].active_at -= 1  # The clock of uvloop has milliseconds.
    other_line = scene.line(other := scene.main())
    other_line.call(1, "zeros", 200_000)
    sweep_after(scene, 0)

    assert UNKNOWN == main.call(1, "zeros", 0, claim=f"{line.name} 1")
    assert bytes(200_000) == other.call(1, "zeros", 0, claim=f"{other_line.name} 1")


@pytest.mark.parametrize("limit", ["reply_bytes_max", "session_reply_bytes_max"])
@pytest.mark.parametrize("is_late", [False, True])
def test_a_reply_above_the_memory_limit_is_kept_only_while_it_is_on_its_way(
    scene: Scene, limit: str, is_late: bool
) -> None:
    scene.patch.setattr(f"{LINES}.IN_TRANSIT_FOR", -1000 if is_late else 1000)
    main, line = start(scene, memory=liferaft.MemoryLimits(**{limit: 100_000}))
    line.call(1, "zeros", 200_000)
    sweep_after(scene, 0)

    expected = UNKNOWN if is_late else bytes(200_000)
    assert expected == main.call(1, "zeros", 200_000, claim=f"{line.name} 1")


@pytest.mark.parametrize("sizes", [(10, 200_000), (40_000, 70_000)])
def test_the_client_with_the_most_replies_loses_them(scene: Scene, sizes: tuple[int, int]) -> None:
    scene.patch.setattr(f"{LINES}.IN_TRANSIT_FOR", -1000)
    main, line = start(scene, memory=liferaft.MemoryLimits(reply_bytes_max=100_000))
    line.call(1, "zeros", sizes[0])
    scene.served[0].active_at -= 1  # The clock of uvloop has milliseconds.
    other_line = scene.line(other := scene.main())
    other_line.call(1, "zeros", sizes[1])
    sweep_after(scene, 0)

    assert bytes(sizes[0]) == main.call(1, "zeros", 0, claim=f"{line.name} 1")
    assert UNKNOWN == other.call(1, "zeros", 0, claim=f"{other_line.name} 1")


def test_a_large_reply_within_the_memory_limit_can_be_claimed_late(scene: Scene) -> None:
    scene.patch.setattr(f"{LINES}.IN_TRANSIT_FOR", -1000)
    main, line = start(scene)
    line.call(1, "zeros", 500_000)
    sweep_after(scene, IDLE_MAX + 1)

    assert line.receive() is None
    assert bytes(500_000) == main.call(200, "zeros", 1, claim=f"{line.name} 1")


def test_a_line_with_an_unread_reply_may_be_idle_for_longer(scene: Scene) -> None:
    _, line = start(scene)
    leave_unread(scene, line)
    sweep_after(scene, IDLE_MAX + 1)
    assert 1 == len(scene.served)

    sweep_after(scene, UNREAD_MAX + 1)
    assert [] == scene.served


# The end of a server.


@READERS
@SECURITY
@pytest.mark.parametrize("end", ["stop", "unhost"])
def test_no_line_answers_after_its_object_is_gone(scene: Scene, end: str) -> None:
    _, line = start(scene)
    scene.callee.stop() if end == "stop" else scene.callee.unhost("Tally")

    assert line.receive() is None


def test_stopping_waits_for_a_call_on_a_line_and_cancels_it(scene: Scene) -> None:
    _, line = start(scene)
    line.begin(1, "until_cancelled")
    assert scene.tally.begun.acquire(timeout=TIMEOUT)
    scene.submit(scene.callee.stop).result(TIMEOUT)

    assert scene.tally.was_cancelled.is_set()


def test_a_thread_closes_its_line_while_a_stopping_server_waits_for_it(scene: Scene) -> None:
    _, line = start(scene, ConcurrentTally())
    line.call(1, "add", 5)
    (served,) = scene.served
    is_closed = threading.Event()
    close = served.end.socket.close
    scene.patch.setattr(served.end.socket, "close", lambda: (close(), is_closed.set()))

    assert scene.on_loop(lambda: served.close() or is_closed.wait(TIMEOUT / 4))


def test_no_line_answers_after_the_event_loop_was_closed(scene: Scene) -> None:
    _, line = start(scene)
    (served,) = scene.served
    closed = asyncio.new_event_loop()
    closed.close()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(served, "loop", closed)

        assert "closed" == line.call(1, "add", 5)
    assert [] == scene.tally.numbers


def test_a_call_on_a_line_is_among_the_running_methods(scene: Scene) -> None:
    _, line = start(scene)
    hold(scene, line, 1)

    assert ["Tally.hold"] == running_methods(scene.callee)


def test_the_reply_of_a_client_that_has_left_is_freed(scene: Scene) -> None:
    main, line = start(scene)
    line.call(1, "add", 5)
    main.send(wire.Goodbye("closed", is_final=True))
    assert line.receive() is None

    assert {} == scene.on_loop(lambda: scene.server.lines._ended)


def test_a_draining_server_opens_no_line(scene: Scene) -> None:
    main, _ = start(scene)
    scene.server.is_draining = True

    assert not scene.peer(main.session).attach()


# Threads.


def test_a_call_in_a_line_of_a_busy_object_runs_before_a_later_call(scene: Scene) -> None:
    main, line = start(scene)
    hold(scene, scene.line(main), 1)
    line.begin(1, "add", 2)
    waiting = next(each for each in scene.served if each.name == line.name)
    assert waiting.end.socket.wait(1000 * TIMEOUT)
    main.begin(1, "add", 3)
    main.ping()
    scene.tally.gate.set()

    assert 3 == main.result()
    assert [1, 2, 3] == scene.tally.numbers


def test_a_line_waits_while_an_async_method_has_the_object(scene: Scene) -> None:
    entered = threading.Event()
    gate = asyncio.Event()

    class Waiting(Tally):
        async def add_async(self, number: int) -> int:
            entered.set()
            await gate.wait()
            return self.add(number)

    main, line = start(scene, Waiting())
    main.begin(1, "add_async", 1)
    assert entered.wait(TIMEOUT)
    line.begin(1, "add", 2)
    (served,) = scene.served
    scene.until(lambda: served.last.number)
    scene.on_loop(gate.set)

    assert 2 == line.result()


def test_lines_give_their_threads_back_to_calls_from_the_event_loop(scene: Scene) -> None:
    main, line = start(scene, ConcurrentTally(), threads=2)
    hold(scene, main, 1)
    hold(scene, main, 2)

    assert line.receive() is None


def test_lines_take_at_most_half_of_the_threads(scene: Scene) -> None:
    main, first = start(scene, ConcurrentTally(), threads=2)
    second = scene.line(main)

    assert 1 == len(scene.server.objects.dispatchers["Tally"].workers.line_pool.lent)
    assert [1, 2] == [each.call(1, "add", 0) for each in (first, second)]


def test_a_thread_does_not_return_to_a_reader_that_it_has_closed() -> None:
    """The event loop may be interrupted right after it has passed the closing to the thread."""
    pool = ThreadPool(1, "liferaft-test")
    reader = pool.reader = SharedReader(pool)
    start_in_pool = pool.start
    readers = []

    def start_and_note(function: Any) -> None:
        readers.append(pool.reader)
        start_in_pool(function)

    pool.submit(int).result(TIMEOUT)
    pool.start = start_and_note  # type: ignore[method-assign]
    reader.close_if_unused()
    pool.close()
    pool.join()

    assert [None] == readers
