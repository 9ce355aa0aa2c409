"""Each form of a library's error text that liferaft reads, provoked in the real library."""

import msgspec
import pydantic
import pytest

from liferaft.serialization.formats import library_errors


class Line(msgspec.Struct, forbid_unknown_fields=True):
    counts: list[int] = []


class Address(pydantic.BaseModel):
    code: int


class Person(pydantic.BaseModel):
    name: str
    homes: list[Address]


class Login(pydantic.BaseModel, hide_input_in_errors=True):
    pin: int


def error_of(function, *arguments, **options):
    with pytest.raises((ValueError, NameError)) as caught:
        function(*arguments, **options)
    return str(caught.value)


def msgspec_error(data, hint):
    return error_of(msgspec.json.decode, data, type=hint)


@pytest.mark.parametrize(
    ("data", "hint", "path"), [(b'{"counts": [1, "a"]}', Line, ".counts[1]"), (b'"a"', int, "")]
)
def test_the_path_of_a_value(data, hint, path):
    text = msgspec_error(data, hint)

    assert ("Expected `int`, got `str`", path) == library_errors.split_path(text)


def test_the_position_of_an_argument():
    text = msgspec_error(b'[1, {"counts": ["a"]}]', tuple[int, Line])

    assert ("Expected `int`, got `str`", 1, ".counts[0]") == library_errors.split_position(text)
    assert library_errors.split_position(msgspec_error(b"1", tuple[int])) is None


def test_the_steps_of_a_path():
    _, path = library_errors.split_path(msgspec_error(b'[{"counts": [1, "a"]}]', list[Line]))

    assert (0, "counts", 1) == library_errors.steps_of(path)


def test_the_name_of_an_unknown_field():
    assert "price" == library_errors.unknown_field(msgspec_error(b'[{"price": 1}]', list[Line]))
    assert library_errors.unknown_field(msgspec_error(b"1", Line)) is None


def test_the_end_of_truncated_json():
    text = library_errors.json_error(msgspec_error(b"[1,", list), b"[1,")

    assert "Input data ends too early (byte 3)" == text


def test_the_line_of_malformed_json():
    data = b"[1,\n2,\n?]"

    assert library_errors.secret_json_error(msgspec_error(data, list), data).endswith("(line 3)")


def test_a_long_unknown_field_is_not_quoted():
    data = b'[{"0123456789abcdef": 1}]'

    text = library_errors.secret_json_error(msgspec_error(data, list[Line]), data)

    assert "Object contains an unknown field - at `$[0]`" == text


def test_the_entries_of_pydantic():
    text = error_of(Person, homes=[{"code": []}])

    assert [
        ("name", "Field required", "missing"),
        ("homes.0.code", "Input should be a valid integer", "int_type"),
    ] == list(library_errors.pydantic_entries(text))


def test_an_input_that_looks_like_an_entry_is_none():
    class Secret:
        def __repr__(self):
            return "\n  PRIVATE [type=a]"

    entries = library_errors.pydantic_entries(error_of(Address, code=Secret()))

    assert ["int_type"] == [kind for _, _, kind in entries]


def test_a_long_text_of_a_server_takes_linear_time():
    text = "\n" + "  a [type=" * 100_000 + "\n" + "a\n" * 100_000

    assert [] == list(library_errors.pydantic_entries(text))


def test_the_input_that_pydantic_quotes():
    text = error_of(Address, code="PRIVATE")

    assert library_errors.quotes_input(text)
    assert "PRIVATE" not in library_errors.without_quoted_input(text)
    assert not library_errors.quotes_input(error_of(Login, pin="PRIVATE"))


def test_the_link_of_pydantic():
    class Order(pydantic.BaseModel):
        item: "Missing"  # noqa: F821

    text = library_errors.without_link(error_of(Order.model_rebuild))

    assert "name 'Missing' is not defined" == text
