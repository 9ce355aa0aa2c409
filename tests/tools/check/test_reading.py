"""Reading histories in all formats, and messages for malformed files."""

from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from tools.check.edn import DEPTH_MAX
from tools.check.history import HistoryError, Operation
from tools.check.reading import (
    LINE_BYTES_MAX,
    EventType,
    HistoryEvent,
    edn_events,
    event_of,
    jepsen_events,
    json_events,
    operations_of,
    read_history,
)

HISTORIES = Path(__file__).parent / "histories"

JSON = '{"process": 1, "type": "invoke", "f": "read"}'
EDN = "{:process 1, :type :invoke, :f :read}"
JEPSEN = "INFO  jepsen.util - 1\t:invoke\t:read\tnil"


def written(directory: Path, content: str | bytes) -> Path:
    path = directory / "history"
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
    return path


def test_json_lines() -> None:
    """The time in line 3 is before that in line 1, but only the order of the lines matters."""
    operations = read_history(HISTORIES / "kv-ok.jsonl")

    assert [
        Operation(1, "put", "v", "v", 1, 3, "k", 1),
        Operation("two", "get", None, "v", 2, 4, "k", 2),
        Operation(1, "put", "z", None, 7, None, "k", 7),
        Operation("two", "get", None, "z", 9, 10, "k", 9),
    ] == operations


def test_edn() -> None:
    operations = read_history(str(HISTORIES / "kv-ok.edn"))

    assert [
        Operation(0, "put", "x", "x", 2, 5, "a", 2),
        Operation(1, "get", None, "", 3, 4, "a", 3),
        Operation(1, "append", "y", "y", 6, 9, "a", 6),
        Operation(0, "get", None, None, 7, 8, "b", 7),
        Operation(0, "get", None, "xy", 10, 11, "a", 10),
    ] == operations


def test_a_jepsen_log() -> None:
    operations = read_history(HISTORIES / "register-ok.log")

    assert [
        (0, "read", None, None, 2, 3),
        (1, "write", 1, 1, 4, 6),
        (2, "cas", [1, 2], [1, 2], 5, 8),
        (3, "write", 3, None, 9, None),
        (1, "read", None, 2, 17, 18),
        (2, "read", None, 3, 19, 20),
    ] == [
        (each.process, each.function, each.argument, each.result, each.line, each.returned_at)
        for each in operations
    ]


@pytest.mark.parametrize("line", [JSON, EDN, JEPSEN, '{"process" 1 "type" :invoke "f" :read}'])
@pytest.mark.parametrize("around", ["{}", "{}\n", "\n\n{}\r\n\n", "\ufeff{}\n"])
def test_line_endings_and_blank_lines_are_ignored(line: str, around: str, tmp_path: Path) -> None:
    (operation,) = read_history(written(tmp_path, around.replace("{}", line)))

    assert (1, "read") == (operation.process, operation.function)


@pytest.mark.parametrize("content", ["", "\n\n"])
def test_an_empty_file_has_no_operations(content: str, tmp_path: Path) -> None:
    assert [] == read_history(written(tmp_path, content))


@pytest.mark.parametrize(
    ("content", "line", "message"),
    [
        ("hello\n", 1, "not a history: expected a JSON object"),
        ("; hello\n; goodbye\n", 1, "not a history"),
        (b"\x00\x01\xff", 1, "not a history"),
        (f"{JSON}\n\n{{\n", 3, "a JSON object such as"),
        (f"{JSON}\n{EDN}\n", 2, "a JSON object such as"),
        (f"{EDN}\n{JSON}\n", 2, "expected .* at column"),
        (f"INFO starting\n{JEPSEN}\n{JEPSEN}\n", 3, "has not ended"),
        ("{:process 1, :type :ok, :f :read}", 1, "but was not invoked"),
        ("{", 1, "a JSON object such as"),
    ],
)
def test_an_error_contains_file_line_and_the_expected_form(
    content: str | bytes, line: int, message: str, tmp_path: Path
) -> None:
    path = written(tmp_path, content)

    with pytest.raises(HistoryError, match=message) as caught:
        read_history(path)

    assert (str(path), line) == (caught.value.file, caught.value.line)
    assert str(caught.value).startswith(f"{path}, line {line}: ")


def test_the_length_of_a_line_is_limited(tmp_path: Path) -> None:
    path = written(tmp_path, JSON + "\n" + " " * (LINE_BYTES_MAX + 1))

    with pytest.raises(HistoryError, match="line 2: the line is too long"):
        read_history(path)


@pytest.mark.parametrize("path", ["missing", "."])
def test_a_file_that_cannot_be_opened(path: str, tmp_path: Path) -> None:
    with pytest.raises(OSError, match=r"No such file|Is a directory"):
        read_history(tmp_path / path)


PIECES = [
    *(piece.encode() for piece in (JSON, EDN, JEPSEN, ":ok", ":info", '"type"', "nil", "\\ud800")),
    *(b"\n", b" ", b"{", b"}", b"[", b"]", b'"', b"\\", b"#", b":", b"1", b"e9", b"\xff", b"-"),
]


@settings(max_examples=50)
@given(
    st.lists(st.one_of(st.sampled_from(PIECES), st.binary(max_size=6)), max_size=14).map(b"".join)
)
@example(b"{:a " * 5000)
@example(b'{"a":' * 5000)
@example(JEPSEN.encode() + b"[" * 5000)
def test_any_bytes_are_read_or_raise_history_error(
    tmp_path_factory: pytest.TempPathFactory, content: bytes
) -> None:
    path = written(tmp_path_factory.getbasetemp(), content)

    caught: list[HistoryError] = []
    operations: list[Operation] = []
    try:
        operations = read_history(path)
    except HistoryError as error:
        caught.append(error)

    assert [] == [error for error in caught if error.file != str(path) or error.line is None]
    assert len(operations) <= content.count(b"nvoke")


def event(line: int, process: int | str, kind: EventType, value: object = None) -> HistoryEvent:
    return HistoryEvent(process, kind, "write", value, None, line)


def test_the_times_of_an_operation_are_its_lines() -> None:
    operations = operations_of([event(3, 1, "invoke", "v"), event(5, 1, "ok", True)])

    assert [Operation(1, "write", "v", True, 3, 5, None, 3)] == operations


@pytest.mark.parametrize("answers", [[event(2, 1, "info", "timed-out")], []])
def test_an_operation_without_a_return_has_no_time_of_return(answers: list[HistoryEvent]) -> None:
    operations = operations_of([event(1, 1, "invoke", "v"), *answers])

    assert [Operation(1, "write", "v", None, 1, None, None, 1)] == operations


def test_failed_operations_are_left_out() -> None:
    assert [] == operations_of([event(1, 1, "invoke"), event(2, 1, "fail")])


def test_operations_are_in_the_order_of_their_invocations() -> None:
    operations = operations_of(
        [event(1, 1, "invoke"), event(2, 2, "invoke"), event(3, 2, "ok"), event(4, 1, "ok")]
    )

    assert [(1, 4), (2, 3)] == [(each.line, each.returned_at) for each in operations]


def test_a_process_may_continue_after_info() -> None:
    operations = operations_of(
        [event(1, 1, "invoke"), event(2, 1, "info"), event(3, 1, "invoke"), event(4, 1, "ok")]
    )

    assert [None, 4] == [each.returned_at for each in operations]


@pytest.mark.parametrize(
    ("events", "message"),
    [
        ([event(7, 1, "ok")], "line 7: write of process 1 ends with ok, but was not invoked"),
        ([event(1, 1, "invoke"), event(2, 1, "ok"), event(3, 1, "ok")], "line 3: "),
        ([event(1, 1, "invoke"), event(2, 1, "invoke")], "line 2: .* of line 1 has not ended"),
        ([event(1, 1, "invoke"), event(2, "1", "ok")], "line 2: .* was not invoked"),
        (
            [event(1, 1, "invoke"), HistoryEvent(1, "ok", "read", None, None, 2)],
            "line 2: read of process 1 ends with ok, but the process invoked write in line 1",
        ),
        (
            [event(1, 1, "invoke"), HistoryEvent(1, "ok", "write", None, "k", 2)],
            "line 2: .* for key 'k', but was invoked for key None",
        ),
    ],
)
def test_events_that_do_not_match_are_refused(events: list[HistoryEvent], message: str) -> None:
    with pytest.raises(HistoryError, match=message):
        operations_of(events)


FIELDS = {"process": 1, "type": "invoke", "f": "read"}


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"process": True}, "process is True"),
        ({"process": 1.5}, "process is 1.5"),
        ({"type": "done"}, "type is 'done': expected invoke, ok, fail or info"),
        ({"type": []}, "type is"),
        ({"f": 3}, "f is 3"),
        ({"time": "noon"}, "time is 'noon': expected a number"),
        ({"key": True}, "key is True"),
        ({"key": {"a": 1}}, "key is"),
    ],
)
def test_a_field_of_the_wrong_type_is_refused(changes: dict[str, object], message: str) -> None:
    with pytest.raises(HistoryError, match=message) as caught:
        event_of(FIELDS | changes, line=9)

    assert 9 == caught.value.line


@pytest.mark.parametrize("name", FIELDS)
def test_a_missing_field_is_reported(name: str) -> None:
    with pytest.raises(HistoryError, match=f"line 1: {name} is missing"):
        event_of({other: FIELDS[other] for other in FIELDS if other != name}, line=1)


def test_a_list_can_be_a_key() -> None:
    made = event_of(FIELDS | {"key": ["a", [1]]}, line=1)

    assert made is not None
    assert ("a", (1,)) == made.key


def test_events_of_the_nemesis_are_ignored() -> None:
    assert event_of({"process": "nemesis", "type": "info", "f": "start"}, line=1) is None


JSON_START = b'{"process": 1, "type": "invoke", "f": "put"'


def test_a_json_object_is_an_event() -> None:
    text = JSON_START + b', "key": "k", "value": [1, null], "time": 1.25, "index": 7}'

    assert [HistoryEvent(1, "invoke", "put", [1, None], "k", 4)] == list(json_events([(4, text)]))


def test_key_value_and_time_are_optional() -> None:
    assert [HistoryEvent(1, "invoke", "put", None, None, 1)] == list(
        json_events([(1, JSON_START + b"}")])
    )


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (JSON_START, "truncated"),
        (JSON_START + b"} x", "malformed"),
        (b"[1]", "a JSON object such as"),
        (b"7", "a JSON object such as"),
        (b'{"process": 1}', "type is missing"),
        (JSON_START + b', "value": 1e999}', "out of range"),
        (JSON_START + b', "value": NaN}', "malformed"),
        (JSON_START + b', "value": "\xff"}', "a JSON object such as"),
        (JSON_START + b', "value": ' + b"[" * 100_000, "nested too deeply"),
        (JSON_START + b', "value": ' + b"[" * 65 + b"]" * 65 + b"}", "nested too deeply"),
    ],
)
def test_invalid_json_is_refused_with_its_line(text: bytes, message: str) -> None:
    with pytest.raises(HistoryError, match=message) as caught:
        list(json_events([(1, JSON_START + b"}"), (2, text)]))

    assert 2 == caught.value.line


def test_values_can_be_nested_up_to_the_limit() -> None:
    nested = b"[" * (DEPTH_MAX - 1) + b"]" * (DEPTH_MAX - 1)

    assert 1 == len(list(json_events([(1, JSON_START + b', "value": ' + nested + b"}")])))


def test_an_edn_map_is_an_event() -> None:
    text = b'{:process 9, :type :invoke, :f :append, :key "0", :value "x 0 y"}'

    assert [HistoryEvent(9, "invoke", "append", "x 0 y", "0", 1)] == list(edn_events([(1, text)]))


def test_strings_and_keywords_are_equal_in_edn() -> None:
    text = b'{"f" "get" :value nil "type" :ok, :key :k :process "a" :index 3 :time 5}'

    assert [HistoryEvent("a", "ok", "get", None, "k", 1)] == list(edn_events([(1, text)]))


def test_comments_tags_and_the_nemesis_are_ignored_in_edn() -> None:
    lines = [
        b"; a comment",
        b"#jepsen.history.Op{:index 0, :process 1, :type :info, :f :read, :value nil}",
        b"{:process :nemesis, :type :info, :f :start, :value {:n1 #{:n2 :n3}}}",
    ]

    assert [HistoryEvent(1, "info", "read", None, None, 2)] == list(edn_events(enumerate(lines, 1)))


@pytest.mark.parametrize("text", [b"[:process 1]", b"{:process \xff}", b"{:process 1}"])
def test_invalid_edn_is_refused_with_its_line(text: bytes) -> None:
    with pytest.raises(HistoryError, match=r"line 1: .*expected"):
        list(edn_events([(1, text)]))


@pytest.mark.parametrize(
    ("text", "event"),
    [
        (
            b"INFO  jepsen.util - 3\t:invoke\t:cas\t[1 2]",
            HistoryEvent(3, "invoke", "cas", [1, 2], None, 1),
        ),
        (b"INFO  jepsen.util - 0\t:ok\t:read\tnil", HistoryEvent(0, "ok", "read", None, None, 1)),
        (
            b"  INFO jepsen.util -  12  :ok :write  -4 ",
            HistoryEvent(12, "ok", "write", -4, None, 1),
        ),
        (b"3 :invoke :read", HistoryEvent(3, "invoke", "read", None, None, 1)),
        (
            b"2015-06-01 12:00:00,001{GMT} INFO [worker 3] jepsen.util - 3\t:ok\t:read\t2",
            HistoryEvent(3, "ok", "read", 2, None, 1),
        ),
        (
            b"INFO  jepsen.util - 3\t:fail\t:read\t:timed-out",
            HistoryEvent(3, "fail", "read", None, None, 1),
        ),
        (
            b"INFO  jepsen.util - 3\t:info\t:write\t4\tjava.net.SocketException: (closed",
            HistoryEvent(3, "info", "write", None, None, 1),
        ),
    ],
)
def test_lines_of_a_jepsen_log_with_an_operation(text: bytes, event: HistoryEvent) -> None:
    assert [event] == list(jepsen_events([(1, text)]))


@pytest.mark.parametrize(
    "text",
    [
        b"INFO  jepsen.core - Everything looks good!",
        b"\tat java.lang.Thread.run(Thread.java:745) [na:1.8.0]",
        b"INFO  jepsen.util - :nemesis\t:info\t:start\tnil",
        b"{:valid? true, :count 3, :ok 2}",
        b"\xff\xfe",
        b"",
    ],
)
def test_other_lines_of_a_jepsen_log_are_ignored(text: bytes) -> None:
    assert [] == list(jepsen_events([(1, text)]))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (b"INFO  jepsen.util - x\t:invoke\t:read\tnil", "the process is 'x': expected a number"),
        (b"INFO  jepsen.util - 3\t:invoke\tread\tnil", "expected a function such as :read"),
        (b"INFO  jepsen.util - 3\t:invoke", "expected a function such as :read"),
        (b"INFO  jepsen.util - 3\t:invoke\t:cas\t[1 2", "expected"),
        (b"INFO  jepsen.util - 3\t:ok\t:read\t1 2", "expected the end of the line"),
        (b"INFO\xff  jepsen.util - 3\t:ok\t:read\t1", "expected UTF-8"),
    ],
)
def test_a_malformed_operation_in_a_jepsen_log_is_refused(text: bytes, message: str) -> None:
    with pytest.raises(HistoryError, match=message) as caught:
        list(jepsen_events([(8, text)]))

    assert 8 == caught.value.line
