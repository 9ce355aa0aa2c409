"""A traceback from the cache has exactly Python's text."""

import gc
import sys
import traceback
import weakref
from collections.abc import Callable

import pytest

from liferaft.rpc.wire import tracebacks
from liferaft.rpc.wire.tracebacks import format_exception


def caught(function: Callable[..., object], *arguments: object) -> BaseException:
    try:
        function(*arguments)
    except BaseException as error:  # noqa: BLE001 - it is the result
        return error
    raise AssertionError


def throw(error: BaseException) -> None:
    raise error


def divide(one: int, other: int = 1) -> float:
    return 1 / one + 1 / other


def with_cause(text: str) -> None:
    raise ValueError(text) from caught(divide, 0)


def with_context(text: str) -> None:
    try:
        with_cause(text)
    finally:
        throw(KeyError(text))


def without_context(text: str) -> None:
    try:
        divide(0)
    except ZeroDivisionError:
        raise KeyError(text) from None


def with_notes(text: str) -> None:
    error = ValueError(f"{text}\nsecond line")
    error.add_note(f"{text}\nnote")
    raise error


def in_cycle(text: str) -> None:
    error = caught(with_cause, text)
    assert error.__cause__ is not None
    error.__cause__.__cause__ = error
    raise error


def in_groups(text: str) -> None:
    shared = caught(with_context, text)
    inner = caught(throw, ExceptionGroup("inner", [caught(with_notes, text), ValueError(text)]))
    raise BaseExceptionGroup(text, [shared, inner, shared, *[caught(divide, 0)] * 20]) from shared


def recurse(text: str, depth: int = 20) -> None:
    recurse(text, depth - 1) if depth else throw(ValueError(text))


def with_syntax_error(text: str) -> None:
    compile(f"{text} = = 1", "<text>", "exec")


def misspelled(text: str) -> None:
    text.uper()


def assert_same_text(error: BaseException) -> None:
    assert "".join(traceback.format_exception(error)) == format_exception(error)


@pytest.mark.parametrize(
    "function",
    [
        with_cause,
        with_context,
        without_context,
        with_notes,
        in_cycle,
        in_groups,
        recurse,
        with_syntax_error,
        misspelled,
    ],
)
@pytest.mark.parametrize("limit", [None, 0, 1])
def test_the_text_is_that_of_python(
    function: Callable[[str], None], limit: int | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert_same_text(caught(function, "first"))
    monkeypatch.setattr(sys, "tracebacklimit", limit, raising=False)

    assert_same_text(caught(function, "second"))


def test_an_exception_that_was_not_raised_has_no_stack() -> None:
    assert "ValueError: no\n" == format_exception(ValueError("no"))


def test_two_places_in_one_line_have_their_own_text() -> None:
    assert_same_text(caught(divide, 0, 1))
    assert_same_text(caught(divide, 1, 0))


def test_equal_code_in_two_files_has_its_own_text() -> None:
    for name in ("<one>", "<other>"):
        assert_same_text(caught(eval, compile("1 / 0", name, "eval")))


def test_a_stack_is_formatted_once(monkeypatch: pytest.MonkeyPatch) -> None:
    format_exception(caught(divide, 0))
    monkeypatch.delattr(traceback, "extract_tb")

    assert "in divide" in format_exception(caught(divide, 0))


def test_the_cache_is_limited_and_keeps_no_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tracebacks, "STACKS_MAX", 2)
    for depth in range(5):
        variable = {depth}
        reference = weakref.ref(variable)
        format_exception(caught(lambda _, depth=depth: recurse("", depth), variable))
        del variable
        gc.collect()

        assert len(tracebacks._stacks) <= 2
        assert reference() is None
