"""An argument arrives as the value that was typed, or is refused."""

from enum import Enum
from typing import Annotated, Any, Literal

import msgspec
import pytest

from liferaft.cli.json_input import read_json, read_lines
from liferaft.cli.main import run
from liferaft.errors import InvalidArgument

MISTYPED = [
    '{"limit": 5,}',
    "{'limit': 5}",
    " {limit:5}",
    '{"on": True}',
    "[1, 2",
    "[NaN]",
    '"milk',
    "'{limit:5}'",
    '// the limit\n{"limit": 5}',
    '# the limit\n/* really */ {"limit": 5}',
    "False",
    "None\n",
]


@pytest.mark.parametrize("hint", [Any, int | str, dict[str, int]])
@pytest.mark.parametrize("text", MISTYPED)
def test_mistyped_json_is_refused_with_its_position(text, hint):
    with pytest.raises(InvalidArgument, match=r"is not JSON: .*\(byte \d+\)\. Nothing was sent"):
        read_json(text, hint, "it")


@pytest.mark.parametrize("hint", [str, str | None, Annotated[str, msgspec.Meta(min_length=1)]])
def test_any_text_is_a_string_where_only_a_string_fits(hint):
    assert MISTYPED == [read_json(text, hint, "it") for text in MISTYPED]


@pytest.mark.parametrize("text", ["tea", "", "007", "#1 [urgent]", "echo ${HOME}", "Nonesuch"])
def test_other_text_needs_no_quotes(text):
    assert text == read_json(text, Any, "it")


def test_a_choice_may_be_one_of_pythons_words():
    level = Enum("Level", {"NONE": "None"})

    assert "None" == read_json("None", Literal["None", "All"], "it")
    assert level.NONE is read_json("None", level, "it")
    with pytest.raises(InvalidArgument, match="is not JSON"):
        read_json("True", level, "it")


def test_the_refusal_of_a_number_for_a_string_names_the_quotes():
    with pytest.raises(InvalidArgument, match=r"""got `int`\. Put .* '"123"'"""):
        read_json("12345", str, "it")
    with pytest.raises(InvalidArgument, match=r"got `int`$"):
        read_json("12345", list[str], "it")


def test_a_byte_order_mark_is_ignored():
    assert {"limit": 5} == read_json('\ufeff{"limit": 5}', Any, "it")


@pytest.mark.parametrize("hint", [bytes, bytes | None, bytearray, memoryview])
def test_a_word_is_never_base64(hint):
    with pytest.raises(InvalidArgument, match="""write '"bWlsaw=="'"""):
        read_json("milk", hint, "it")
    assert b"milk" == read_json('"bWlsaw=="', hint, "it")


@pytest.mark.parametrize(
    ("text", "cause"),
    [("caf\udce9", "not UTF-8"), ("[" * 100_000, "nested too deeply"), ("1e999", "out of range")],
    ids=["latin-1", "nested", "huge number"],
)
def test_an_unreadable_argument_is_refused_with_its_cause(text, cause):
    with pytest.raises(InvalidArgument, match=cause):
        read_json(text, Any, "it")


def test_a_line_is_never_a_bare_word():
    with pytest.raises(InvalidArgument, match="it, line 2: JSON is malformed"):
        list(read_lines([b"1\n", b"milk\n"], Any, "it"))


def test_a_mistyped_job_is_not_added(socket_path, capsys):
    assert 2 == run(["queue", "put", "q", '{"a": 1,}', f"--address=unix:{socket_path}"])
    assert "is not JSON" in capsys.readouterr().err
