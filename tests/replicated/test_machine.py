"""A plain class as a state machine: commands in log order, exactly once, equal on all replicas."""

import threading
import uuid
from collections.abc import Iterable

import msgspec
import pytest

from liferaft import query
from liferaft.errors import ConfigurationError, InterfaceError, InvariantViolated, ProtocolError
from liferaft.raft.types import Entry, EntryKind
from liferaft.replicated import machine as machine_module
from liferaft.replicated import sessions as sessions_module
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.object_api import monotonic, now, random, uuid4
from liferaft.replicated.sessions import REPLIES_MAX, SESSION_IDLE_MAX
from liferaft.rpc.schema.decorators import raises
from liferaft.rpc.transport.frames import joined
from liferaft.rpc.wire.codec import decode_frame, encode
from liferaft.rpc.wire.frames import Call
from tests.replicated.commands import ALICE, BOB, Log, failure_of, result_of


class TooLong(ValueError):
    """The line is too long."""

    length: int

    def __init__(self, length: int) -> None:
        super().__init__(f"{length} characters do not fit")
        self.length = length


class Book:
    """A list of lines."""

    def __init__(self) -> None:
        self._lines: list[str] = []
        self._prints: int = 0

    @raises(TooLong)
    def write(self, line: str) -> int:
        self._lines.append(line)
        if len(line) > 20:
            raise TooLong(len(line))
        return len(self._lines)

    def stamp(self) -> tuple[float, float, uuid.UUID]:
        return now(), random(), uuid4()

    def print(self, size: int) -> str:
        self._prints += 1
        return "x" * size

    def prints(self) -> int:
        return self._prints

    def age(self) -> float:
        return monotonic()

    def tear(self) -> None:
        raise ZeroDivisionError("torn")

    @query
    def lines(self) -> list[str]:
        return self._lines


def machine_after(entries: Iterable[Entry]) -> ReplicatedMachine:
    machine = ReplicatedMachine({"Book": Book()})
    for entry in entries:
        machine.apply(entry)
    return machine


def test_commands_run_in_the_order_of_the_log() -> None:
    log = Log()
    machine = machine_after([log.opening(ALICE)])

    answers = [
        machine.apply(log.call(ALICE, 1, "write", "one")),
        machine.apply(log.call(ALICE, 2, "write", "two")),
    ]

    assert [1, 2] == [result_of(answer) for answer in answers]
    assert ["one", "two"] == result_of(machine.apply(log.call(ALICE, 3, "lines")))


def test_a_repeated_command_gets_the_stored_reply_and_does_not_run_again() -> None:
    """Trap 41: the client sent the command to two leaders, so the log has it twice."""
    log = Log()
    machine = machine_after([log.opening(ALICE)])
    first = machine.apply(log.call(ALICE, 1, "write", "one"))

    again = machine.apply(log.call(ALICE, 1, "write", "one"))

    assert first == again
    assert ["one"] == result_of(machine.apply(log.call(ALICE, 2, "lines")))


def test_a_delayed_call_is_not_treated_as_a_repeat() -> None:
    """Trap 43: parallel calls reach the log in any order."""
    log = Log()
    machine = machine_after([log.opening(ALICE), log.call(ALICE, 2, "write", "second")])

    late = machine.apply(log.call(ALICE, 1, "write", "first"))

    assert 2 == result_of(late)


def test_two_sessions_do_not_share_their_numbers() -> None:
    log = Log()
    machine = machine_after([log.opening(ALICE), log.opening(BOB)])
    machine.apply(log.call(ALICE, 1, "write", "alice's"))

    answer = machine.apply(log.call(BOB, 1, "write", "bob's"))

    assert 2 == result_of(answer)


def test_an_old_copy_of_an_acknowledged_call_does_not_run_again() -> None:
    log = Log()
    machine = machine_after([log.opening(ALICE), log.call(ALICE, 1, "write", "one")])
    machine.apply(log.call(ALICE, 2, "write", "two", acked_below=2))

    answer = machine.apply(log.call(ALICE, 1, "write", "one"))

    assert "OutcomeUnknown" == failure_of(answer).type_name
    assert ["one", "two"] == result_of(machine.apply(log.call(ALICE, 3, "lines")))


def test_a_forgotten_session_gets_an_error_and_never_a_second_execution() -> None:
    """Trap 42: without its session, a command cannot be recognized as a duplicate."""
    log = Log()
    later = 100.0 + SESSION_IDLE_MAX + 1
    machine = machine_after(
        [
            log.opening(ALICE),
            log.call(ALICE, 1, "write", "one"),
            log.opening(BOB, clock=later),
        ]
    )

    answer = machine.apply(log.call(ALICE, 1, "write", "one", clock=later))

    assert "SessionExpired" == failure_of(answer).type_name
    assert ["one"] == result_of(machine.apply(log.call(BOB, 1, "lines", clock=later)))


def test_a_session_that_keeps_too_many_replies_is_refused_before_anything_runs() -> None:
    log = Log()
    machine = machine_after([log.opening(ALICE)])
    for number in range(REPLIES_MAX):
        machine.apply(log.call(ALICE, number + 2, "write", ""))

    answer = machine.apply(log.call(ALICE, 1, "write", "one too many"))

    assert "Overloaded" == failure_of(answer).type_name
    assert REPLIES_MAX == len(machine.objects["Book"].instance._lines)  # type: ignore[attr-defined] # it is a Book


def test_a_declared_exception_is_the_result_of_the_command() -> None:
    """Trap 46: the exception is stored, and a repeated call gets it."""
    log = Log()
    machine = machine_after([log.opening(ALICE)])
    entry = log.call(ALICE, 1, "write", "x" * 21)

    failure = failure_of(machine.apply(entry))
    again = failure_of(machine.apply(log.call(ALICE, 1, "write", "x" * 21)))

    assert ("declared", "TooLong") == (failure.kind, failure.type_name)
    assert failure == again


class EndlessBook:
    def count(self) -> int:
        return 1 + self.count()


def test_a_recursion_error_is_the_result_of_the_command() -> None:
    log = Log()
    machine = ReplicatedMachine({"Book": EndlessBook()})
    machine.apply(log.opening(ALICE))

    failure = failure_of(machine.apply(log.call(ALICE, 1, "count")))

    assert "RecursionError" == failure.type_name


def test_an_undeclared_exception_carries_no_path_of_this_machine() -> None:
    """Trap 45: replicas may be installed in different directories, and must give equal results."""
    log = Log()
    machine = machine_after([log.opening(ALICE)])

    failure = failure_of(machine.apply(log.call(ALICE, 1, "tear")))

    assert ("remote", "ZeroDivisionError", "torn") == (
        failure.kind,
        failure.type_name,
        failure.message,
    )
    assert __file__ not in failure.traceback


@pytest.mark.parametrize(
    ("method", "arguments", "error"),
    [("write", (5,), "InvalidArgument"), ("write", (), "InvalidArgument"), ("burn", (), "NoSuch")],
)
def test_a_call_with_wrong_arguments_gets_an_error_and_changes_nothing(
    method: str, arguments: tuple[object, ...], error: str
) -> None:
    log = Log()
    machine = machine_after([log.opening(ALICE)])

    failure = failure_of(machine.apply(log.call(ALICE, 1, method, *arguments)))

    assert failure.type_name.startswith(error)


def test_a_call_of_an_unknown_object_gets_an_error() -> None:
    log = Log()
    machine = machine_after([log.opening(ALICE)])

    failure = failure_of(machine.apply(log.call(ALICE, 1, "write", "x", object_name="Film")))

    assert "NoSuchObject" == failure.type_name


def test_replicas_that_applied_the_same_log_are_equal() -> None:
    log = Log()
    entries = [
        log.opening(ALICE),
        log.opening(BOB),
        log.call(ALICE, 1, "write", "one"),
        log.call(BOB, 1, "stamp"),
        log.call(BOB, 2, "tear"),
        log.call(ALICE, 2, "write", "two", acked_below=2),
    ]

    assert machine_after(entries).digest() == machine_after(entries).digest()


def test_the_digest_ignores_the_text_of_a_stored_reply_as_the_comparison_of_replicas_does() -> None:
    log = Log()
    machine = machine_after([log.opening(ALICE), log.call(ALICE, 1, "write", "one")])
    before = machine.digest()

    machine.sessions.state()[ALICE].replies[1] = b"the reply of another version of Python"

    assert before == machine.digest()


def test_the_digest_includes_the_objects_of_a_node_whose_code_is_inactive() -> None:
    log = Log()
    machine = machine_after([log.opening(ALICE), log.call(ALICE, 1, "write", "one")])
    before = machine.digest()

    machine.versions.is_inactive = True

    assert before == machine.digest()


def test_a_digest_tells_states_and_sessions_apart() -> None:
    one, other = Log(), Log()
    opened = [one.opening(ALICE), other.opening(ALICE)]
    written = one.call(ALICE, 1, "write", "one")
    read = other.call(ALICE, 1, "lines")

    digests = {
        machine_after([opened[0]]).digest(),
        machine_after([opened[0], written]).digest(),
        machine_after([opened[1], read]).digest(),
    }

    assert 3 == len(digests)


def test_time_and_random_numbers_come_from_the_entry() -> None:
    entry = [(log := Log()).opening(ALICE), log.call(ALICE, 1, "stamp", wall_now=500.0, seed=9)]
    one, other = machine_after(entry[:1]), machine_after(entry[:1])

    first, second = result_of(one.apply(entry[1])), result_of(other.apply(entry[1]))

    assert 500.0 == first[0]
    assert first == second


def test_a_wall_clock_that_was_ahead_for_a_moment_is_soon_right_again() -> None:
    log = Log()
    machine = machine_after([log.opening(ALICE), log.call(ALICE, 1, "stamp", wall_now=5e9)])

    seen, _, _ = result_of(machine.apply(log.call(ALICE, 2, "stamp", wall_now=400.0)))

    assert 400.0 == seen


def test_a_result_that_no_frame_can_carry_is_an_error_on_every_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """No node stores it, and the client learns that the command was executed."""
    monkeypatch.setattr(machine_module, "FRAME_BYTES_MAX", 1000)
    log = Log()
    machine = machine_after([log.opening(ALICE)])
    again = log.call(ALICE, 1, "print", 2000)
    answers = [machine.apply(again), machine.apply(log.call(ALICE, 1, "print", 2000))]
    session = machine.sessions.get(ALICE)

    assert answers[0] == answers[1]
    assert "print was executed, but its result makes a frame of" in failure_of(answers[0]).message
    assert session is not None
    assert session.reply_bytes < 1000


def test_replies_of_all_clients_together_are_bounded_and_no_call_runs_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sessions_module, "REPLY_BYTES_MAX", 10_000)
    log = Log()
    clients = [bytes([number]) * 16 for number in range(50)]
    machine, restored = machine_after([]), machine_after([])
    for number, client in enumerate(clients):
        for entry in (log.opening(client), log.call(client, 1, "print", 900)):
            machine.apply(entry)
            restored.apply(entry)
        if number % 7 == 0:
            data = list(restored.snapshot())
            restored = machine_after([])
            restored.prepare(data).install()
        assert sum(each.reply_bytes for each in machine.sessions.state().values()) <= 10_000

    repeats = [machine.apply(log.call(client, 1, "print", 900)) for client in clients]
    first, last = failure_of(repeats[0]), repeats[-1]

    assert machine.sessions.state().keys() == restored.sessions.state().keys()
    assert ("OutcomeUnknown", "the call was executed") == (first.type_name, first.message[:21])
    assert 900 == len(result_of(last))
    assert 50 == result_of(machine.apply(log.call(clients[0], 2, "prints")))


def test_log_time_adds_up_within_a_term_and_nothing_across_terms() -> None:
    """The clocks of two leaders have no common start."""
    log = Log()
    machine = machine_after([log.opening(ALICE, clock=50.0), log.call(ALICE, 1, "age", clock=53.5)])
    log.term = 2
    machine.apply(log.time(clock=9000.0))
    machine.apply(log.time(clock=9001.0))
    log.term = 4
    machine.apply(log.time(clock=1.0))

    assert 5.0 == result_of(machine.apply(log.call(ALICE, 2, "age", clock=1.5)))


def test_a_query_that_reads_log_time_gets_an_error_with_advice() -> None:
    machine = machine_after([Log().opening(ALICE)])

    answer = failure_of(
        joined(machine.execute_query(Call(1, 1, "Book", "age", None, msgspec.Raw(b"\x90"))))
    )

    assert "UsageError" in answer.type_name
    assert "read it in a command" in answer.message


def test_a_machine_needs_time_entries_once_a_command_has_read_log_time() -> None:
    log = Log()
    machine = machine_after([log.opening(ALICE), log.call(ALICE, 1, "write", "one")])
    before = machine.log_time.is_used
    machine.apply(log.call(ALICE, 2, "age"))

    assert (False, True) == (before, machine.log_time.is_used)


def test_an_entry_is_never_applied_twice() -> None:
    log = Log()
    entry = log.opening(ALICE)
    machine = machine_after([entry])

    with pytest.raises(InvariantViolated, match="entry 1 is to be applied after 1"):
        machine.apply(entry)


def test_an_entry_of_an_unknown_kind_stops_the_node() -> None:
    entry = Entry(term=1, index=1, kind=EntryKind.COMMAND, data=b"\xff" + bytes(48))

    with pytest.raises(InvariantViolated, match="unknown kind 255"):
        machine_after([entry])


def test_a_class_with_async_methods_cannot_be_replicated() -> None:
    class Waits:
        async def wait(self) -> None: ...

    with pytest.raises(InterfaceError, match=r"Waits\.wait cannot be replicated"):
        ReplicatedMachine({"Waits": Waits()})


def test_a_class_whose_state_cannot_be_encoded_is_refused_at_once() -> None:
    class Locked:
        def __init__(self) -> None:
            self.lock = threading.Lock()

        def use(self) -> None: ...

    with pytest.raises(
        ConfigurationError, match=r"Locked\.lock cannot be stored.* remove the lock"
    ):
        ReplicatedMachine({"Locked": Locked()})


def test_only_marked_methods_are_queries() -> None:
    machine = ReplicatedMachine({"Book": Book()})

    assert frozenset({"lines"}) == machine.objects["Book"].queries


def test_an_entry_that_carries_no_call_ends_the_node_with_a_declared_error() -> None:
    log = Log()
    data = Log().calls((ALICE, b"\x97\x06")).data

    with pytest.raises(InvariantViolated, match="contains no valid call"):
        machine_after([log.opening(ALICE), Entry(1, 2, EntryKind.COMMAND, data)])


def test_an_accepted_frame_can_be_decoded_deeper_in_the_stack() -> None:
    """A frame with the maximum depth that the leader accepts must not stop the replicas."""
    log = Log()
    machine = machine_after([log.opening(ALICE)])
    let_in = 0
    for levels in range(50, 1000, 10):
        frame = encode(
            Call(levels, 1, "Book", "write", None, msgspec.Raw(b"\x91" * levels + b"\x01"))
        )
        try:
            decode_frame(frame)
        except ProtocolError:
            continue
        let_in += 1
        data = Log().calls((ALICE, frame)).data
        apply_deeper(machine, Entry(1, levels, EntryKind.COMMAND, data), calls=50)

    assert 0 < let_in


def apply_deeper(machine: ReplicatedMachine, entry: Entry, *, calls: int) -> list[bytes]:
    if calls:
        return apply_deeper(machine, entry, calls=calls - 1)
    return machine.apply(entry)


def test_calls_with_the_same_prefix_have_their_own_random_numbers() -> None:
    machine, log = ReplicatedMachine({"Book": Book()}), Log()
    machine.apply(log.opening(ALICE))

    first, second = (result_of(machine.apply(log.call(ALICE, n, "stamp", seed=n))) for n in (1, 2))

    assert first[1] != second[1]


@pytest.mark.parametrize("between", ["snapshot", "new term", "other session"])
def test_the_prefix_of_an_earlier_call_does_not_affect_the_state(between: str) -> None:
    """A replica that begins with a snapshot has seen no earlier call, and must stay equal."""
    machine, log = ReplicatedMachine({"Book": Book()}), Log()
    machine.apply(log.opening(ALICE))
    machine.apply(log.call(ALICE, 1, "write", "one"))
    if between == "snapshot":
        machine.prepare(machine.snapshot()).install()
    elif between == "new term":
        log.term += 1
    else:
        machine.apply(log.opening(BOB, clock=200.0))
    restored = ReplicatedMachine({"Book": Book()})
    restored.prepare(machine.snapshot()).install()
    entry = log.call(ALICE, 2, "write", "two")

    assert restored.apply(entry) == machine.apply(entry)
    assert list(restored.snapshot()) == list(machine.snapshot())
