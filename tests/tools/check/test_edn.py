"""Values in EDN."""

import pytest

from tools.check.edn import DEPTH_MAX, DIGITS_MAX, read_value
from tools.check.history import HistoryError


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("nil", None),
        ("true", True),
        ("-12", -12),
        ("+7N", 7),
        ("1.5", 1.5),
        ("-2e3", -2000.0),
        ("1.5M", 1.5),
        (":timed-out", "timed-out"),
        (r'"a\"b\\c\n\u00e9"', 'a"b\\c\né'),
        ("[1 [2, nil] ]", [1, [2, None]]),
        ("(1 2)", [1, 2]),
        ("#{1}", [1]),
        ("{:a 1, 2 [3]}", {"a": 1, "2": [3]}),
        (" 1 ", 1),
    ],
)
def test_valid_values(text: str, value: object) -> None:
    assert value == read_value(text, line=1)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "but the line ends"),
        ("[1", r"expected \] at column 3, but the line ends"),
        ("[1}", "a value"),
        ("]", "a value"),
        ("1 2", "expected the end of the line at column 3, not '2'"),
        ("symbol", "a value"),
        (r"\a", "a value"),
        (":", "a value"),
        ("#=(java)", "a value"),
        ('#inst "2020"', "a value"),
        ('"open', 'ends with "'),
        (r'"\q"', "a string without"),
        (r'"\ud800"', "a string without"),
        ("{:a}", "a value for each key"),
        ("{:a 1 :a 2}", "each key once"),
        ("1e999", "a value"),
        ("1" * (DIGITS_MAX + 1), f"at most {DIGITS_MAX} digits"),
        ("[" * (DEPTH_MAX + 2), "nested too deeply"),
    ],
)
def test_invalid_values_are_refused(text: str, message: str) -> None:
    with pytest.raises(HistoryError, match=message) as caught:
        read_value(text, line=3)

    assert 3 == caught.value.line
