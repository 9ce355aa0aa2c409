"""Recording and reading histories."""

from pathlib import Path

import msgspec
import pytest

from tools.chaos.history import Call, CallEvent, Recorder, calls_of, read_events

ASKED = CallEvent(1, "invoke", "put", 1.25, "k", "v")
DONE = CallEvent(1, "ok", "put", 1.5, "k", "v")
CALL = Call(1, "put", "k", "v", "v", 1.25, 1.5)


def test_an_event_is_one_line_of_the_documented_form(tmp_path: Path) -> None:
    recorder = Recorder(tmp_path / "history")
    recorder.record(ASKED)
    recorder.close()
    lines = (tmp_path / "history").read_text().splitlines()

    expected = {"process": 1, "type": "invoke", "f": "put", "key": "k", "value": "v", "time": 1.25}

    assert [expected] == [msgspec.json.decode(line) for line in lines]


def test_a_reopened_recorder_appends(tmp_path: Path) -> None:
    for event in (ASKED, DONE):
        recorder = Recorder(tmp_path / "history")
        recorder.record(event)
        recorder.close()

    assert [ASKED, DONE] == list(read_events(tmp_path / "history"))


def test_an_incomplete_line_is_ignored(tmp_path: Path) -> None:
    """The client was killed while it wrote the line, so it had not made the call yet."""
    file = tmp_path / "history"
    file.write_bytes(msgspec.json.encode(ASKED) + b"\n" + msgspec.json.encode(DONE)[:-3])

    assert [ASKED] == list(read_events(file))


def test_an_answered_call_has_both_times() -> None:
    assert [CALL] == calls_of([ASKED, DONE])


@pytest.mark.parametrize(
    "events",
    [[ASKED], [ASKED, CallEvent(1, "info", "put", 9.0, "k", "v")]],
    ids=["killed", "no answer"],
)
def test_a_call_without_an_answer_may_have_happened_at_any_time_since(
    events: list[CallEvent],
) -> None:
    (call,) = calls_of(events)

    assert (1.25, None, None) == (call.invoked_at, call.returned_at, call.result)


def test_a_call_that_failed_for_certain_is_left_out() -> None:
    assert [] == calls_of([ASKED, CallEvent(1, "fail", "put", 2.0, "k", "v")])


@pytest.mark.parametrize("events", [[DONE], [ASKED, ASKED]], ids=["answer only", "two at once"])
def test_impossible_event_sequences_are_refused(events: list[CallEvent]) -> None:
    with pytest.raises(ValueError, match="process 1 cannot have"):
        calls_of(events)
