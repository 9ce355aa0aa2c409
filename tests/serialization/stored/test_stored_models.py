"""A stored pydantic model stays readable, with the same meaning, when its class changes."""

import datetime as dt
import enum
import math
import pathlib
import time
import uuid
from collections import deque
from typing import Annotated, Any, Literal, Self

import msgspec
import pydantic
import pytest
from pydantic import AfterValidator, BeforeValidator, Field

import liferaft
from liferaft.replicated.state.encoding import _decode
from liferaft.rpc.wire.codec import encode
from liferaft.serialization.errors import UnsupportedType
from liferaft.serialization.modes import Mode
from liferaft.serialization.stored.field_check import FieldCheck, field_defaults
from liferaft.serialization.stored.rules import REPLICATED
from liferaft.serialization.stored.state_codec import StateCodec
from liferaft.serialization.values import PublicTypes, ValueCodec
from tests.support.json_codec import json_codec

PAST = dt.date(2020, 1, 1)

in_states_and_mail = pytest.mark.parametrize("is_mail", [False, True])


class Side(enum.Enum):
    # Each value is the name of the other member, so a confusion of the two changes the result.
    A = "B"
    B = "A"


class Level(enum.IntEnum):
    A = 1
    B = 2


class Kind(enum.StrEnum):
    CAT = "cat"


class Ratio(enum.Enum):
    A = 1
    B = 2.5


class Right(enum.Flag):
    READ = 1


def model(field: Any, **config: Any) -> Any:
    options: Any = config
    return pydantic.create_model("Model", __config__=options, x=field)


def loaded_as(cls: Any, value: Any, *, is_mail: bool = False) -> Any:
    mode = Mode.STORED_CALL if is_mail else Mode.STATE
    data = encode(ValueCodec(type(value), mode=mode).pack(value))
    return ValueCodec(cls, mode=mode).decode(data)


@in_states_and_mail
@pytest.mark.parametrize(
    "forms",
    [
        [Side, Literal[Side.A], Literal[Side.A] | Literal[Side.B]],  # noqa: PYI030
        [Side | None, Literal[Side.A, None]],  # noqa: PYI061
        [Side | int, Literal[Side.A] | int],
        [Side, Literal[Side.A], Literal[Side.A, "all"], Literal[Side.A, Level.B, 7]],
    ],
)
def test_the_forms_of_an_enum_read_each_other(forms: list[Any], is_mail: bool) -> None:
    classes = [model(form, use_enum_values=each) for form in forms for each in (False, True)]

    for old in classes:
        for new in classes:
            assert new(x=Side.A) == loaded_as(new, old(x=Side.A), is_mail=is_mail)


@in_states_and_mail
def test_the_values_of_an_enum_may_change_their_type(is_mail: bool) -> None:
    assert Ratio.B is loaded_as(model(Ratio), model(Level)(x=2), is_mail=is_mail).x
    assert Level.B is loaded_as(model(Level), model(Ratio)(x=2.5), is_mail=is_mail).x


@pytest.mark.parametrize("keeps_option", [False, True])
@pytest.mark.parametrize("member", [Side.A, Right(0)])
def test_a_default_that_is_a_member_stays_one(member: Any, keeps_option: bool) -> None:
    old = model((type(member), member), use_enum_values=True)

    assert member is loaded_as(model(type(member), use_enum_values=keeps_option), old()).x


def test_a_literal_refuses_other_members() -> None:
    narrow = model(Literal[Side.A])

    with pytest.raises(ValueError, match="Expected one of"):
        loaded_as(narrow, model(Side)(x=Side.B))


@in_states_and_mail
@pytest.mark.parametrize(
    "value",
    [
        model(Side, strict=True, use_enum_values=True)(x=Side.A),
        model(Literal[Side.A, Level.B])(x=Level.B),
        model(Literal[Side.A, None])(x=None),  # noqa: PYI061
        model(Literal[Level.A, "B"])(x="B"),
        model((Literal[Kind.CAT], "cat"))(),
        model((Literal[Kind.CAT, "all"], "cat"))(),
        model(Level | Literal["A"])(x="A"),
        model(deque[Annotated[int, Side.A]])(x=[1]),
    ],
)
def test_a_model_is_loaded_unchanged(value: Any, is_mail: bool) -> None:
    assert value == loaded_as(type(value), value, is_mail=is_mail)


@pytest.mark.parametrize("cls", [model(Literal[Side.A]), model(Side, use_enum_values=True)])
def test_a_client_with_only_the_public_types_means_the_same_member(cls: Any) -> None:
    public = PublicTypes().of(cls)

    assert cls(x=Side.A) == loaded_as(cls, public(x=Side.A), is_mail=True)
    assert Side.A is loaded_as(public, cls(x=Side.A), is_mail=True).x


def test_a_literal_refuses_choices_of_one_name() -> None:
    with pytest.raises(UnsupportedType, match="would be stored as 'A'"):
        ValueCodec(model(Literal[Level.A, "A"]), mode=Mode.STORED_CALL)


@pytest.mark.parametrize("choice", [Kind.CAT, "all"])
def test_a_call_sends_the_plain_value_of_a_mixed_literal(choice: str) -> None:
    cls = model(Literal[Kind.CAT, "all"])
    narrow = model(Literal[choice])

    assert cls(x=choice) == ValueCodec(cls).decode(
        encode(ValueCodec(narrow).pack(narrow(x=choice)))
    )
    assert cls(x=choice) == json_codec(cls).decode(f'{{"x": "{choice}"}}'.encode())
    assert cls(x=choice) == loaded_as(cls, PublicTypes().of(cls)(x=str(choice)), is_mail=True)


def test_only_mail_checks_the_condition_of_a_date() -> None:
    cls = model(pydantic.FutureDate)
    expired = cls.model_construct(x=PAST)

    assert PAST == loaded_as(cls, expired).x
    with pytest.raises(ValueError, match="future"):
        loaded_as(cls, expired, is_mail=True)
    # The public type is `Any`, so the gateway sends a date as text.
    assert 2999 == loaded_as(cls, model(Any)(x="2999-01-01T00:00:00"), is_mail=True).x.year


class Empty(pydantic.BaseModel):
    pass


class Voucher:
    pass


liferaft.codec(Voucher, lambda _: 1, lambda _: Voucher())


@pytest.mark.parametrize(
    ("hint", "default", "expected"),
    [
        (int, "1", 1),
        (int, Field("1", validate_default=False), "1"),
        (Annotated[list[str], BeforeValidator(lambda text: text.split())], "a b", ["a", "b"]),
        (Annotated[str, AfterValidator(str.lower)], Field("EUR", alias="currency"), "eur"),
        (pydantic.FutureDate, PAST, PAST),
        (pydantic.FutureDate, "2020-01-01", PAST),
        (int, Field("0", gt=0), 0),
        (Voucher | None, None, None),
        (Side, Side.A, "B"),
    ],
)
def test_a_new_field_gets_its_validated_default(hint: Any, default: Any, expected: Any) -> None:
    new = model(
        (hint, default), validate_default=True, arbitrary_types_allowed=True, use_enum_values=True
    )

    assert expected == loaded_as(new, Empty()).x


def test_a_new_field_runs_only_its_own_validators() -> None:
    class Node(pydantic.BaseModel, validate_default=True, str_to_upper=True):
        x: pydantic.NegativeInt
        label: str = "node"
        parent: "Node | None" = None

        @pydantic.field_validator("label")
        @classmethod
        def number(cls, label: str, info: pydantic.ValidationInfo) -> str:
            return f"{label} {info.data['x']}"

        @pydantic.model_validator(mode="after")
        def refuse(self) -> Self:
            raise RuntimeError

    assert "NODE 7" == loaded_as(Node, model(int)(x=7)).label


def test_a_validator_may_not_give_each_node_another_default() -> None:
    hint = Annotated[uuid.UUID, BeforeValidator(lambda given: given or uuid.uuid4())]

    with pytest.raises(ValueError, match="give it a constant default"):
        loaded_as(model((hint, None), validate_default=True), Empty())


def new_field_on_a_replica(hint: Any, default: Any) -> Any:
    cls = model((hint, default), validate_default=True)
    codec = StateCodec(cls, REPLICATED)
    loaded: Any = _decode(codec, encode(({}, {})), "Shop.order", ())
    return loaded.x


def test_a_replica_refuses_a_default_that_a_validator_changes() -> None:
    hint = Annotated[int, BeforeValidator(lambda given: given or int(time.time()))]

    assert 5 == new_field_on_a_replica(hint, "5")
    for each in (hint, hint | None):
        with pytest.raises(liferaft.ConfigurationError, match="validate_default=False"):
            new_field_on_a_replica(each, 0)


def test_a_replica_converts_a_default_to_its_type() -> None:
    assert math.isnan(new_field_on_a_replica(float, "nan"))
    assert pathlib.Path("a") == new_field_on_a_replica(pathlib.Path, "a")
    assert "a" == new_field_on_a_replica(pydantic.SecretStr, "a").get_secret_value()
    assert "a" == new_field_on_a_replica(pydantic.HttpUrl, "http://a").host
    assert Side.A is new_field_on_a_replica(Side, "B")
    assert Empty() == new_field_on_a_replica(Empty, Empty())


def test_a_field_with_the_validated_default_of_an_enum_may_be_dropped() -> None:
    cls = model((Side, Side.A), use_enum_values=True, validate_default=True)
    pack = ValueCodec(cls, mode=Mode.STATE).pack
    check = FieldCheck(pydantic.create_model("Model"), Mode.STATE).check

    check(encode(pack(cls())), field_defaults(cls))
    with pytest.raises(msgspec.ValidationError, match="has data"):
        check(encode(pack(cls(x=Side.B))), field_defaults(cls))


def test_model_post_init_sees_a_field_named_cls() -> None:
    class Seat(pydantic.BaseModel):
        cls: str = "economy"
        _code: str = ""

        def model_post_init(self, _: Any, /) -> None:
            self._code = self.cls[0]

    assert Seat(cls="first") == loaded_as(Seat, Seat(cls="first"))


def test_a_private_attribute_that_a_validator_sets_is_refused_with_advice() -> None:
    class Seat(pydantic.BaseModel):
        _code: str = ""

        @pydantic.model_validator(mode="after")
        def set_code(self) -> Self:
            self._code = "f"
            return self

    with pytest.raises(ValueError, match="`model_post_init`, but no validators"):
        loaded_as(Seat, Seat())
