"""Values that 0.1.0 changed arrive unchanged, or are refused. Stored bytes stay the same."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Any, NamedTuple

import msgspec
import numpy as np
import pydantic
import pytest
from typing_extensions import TypedDict

import liferaft
from liferaft.actors.arguments import encode_arguments, timer_identity
from liferaft.errors import InvalidArgument
from liferaft.levels import EXACT_REMOVAL_LEVEL
from liferaft.replicated.log_time import LogTime
from liferaft.replicated.object_api import CommandContext, running_in
from liferaft.replicated.stored_methods import timer_method
from liferaft.replicated.timers import Timers
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.messagepack import encode
from liferaft.serialization.modes import Mode
from liferaft.serialization.values import ValueCodec, encode_instance
from tests.support.json_codec import json_codec

Numbers = list[int] | list[float | None]
Positive = list[Annotated[int, msgspec.Meta(gt=0)]] | list[float | None]


class Measured(TypedDict):
    amount: float


class Whole(TypedDict):
    amount: int


class Point(NamedTuple):
    x: float


class Series(pydantic.BaseModel):
    values: Numbers


@dataclass
class Image:
    pixels: np.ndarray

    def __post_init__(self) -> None:
        self.pixels = self.pixels / 2


class Screen:
    def show(self, image: Image) -> None: ...

    def plot(self, values: Numbers) -> None: ...


def sent(hint, value, mode=Mode.CALL, known=()):
    codec = ValueCodec(hint, known, mode=mode)
    return codec.decode(encode(codec.pack(value)))


def old_command(timers):
    context = CommandContext(LogTime(), timers)
    context.rules = EXACT_REMOVAL_LEVEL
    return running_in(context)


@pytest.mark.parametrize("mode", [Mode.CALL, Mode.STORED_CALL])
@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Numbers, [1]),
        (Numbers, [1.0, None]),
        (dict[str, float | str] | dict[str, int], {"a": 1}),
        (Measured | Whole, {"amount": 1}),
        (list[Measured | None] | list[Whole], [{"amount": 1}]),
        (dict[str, Measured | dict[str, str]] | dict[str, Whole], {"a": {"amount": 1}}),
        (Positive, [1]),
    ],
)
def test_a_union_prefers_a_member_that_keeps_each_int(hint, value, mode):
    assert repr(value) == repr(sent(hint, value, mode))


def test_a_response_names_the_member_that_keeps_each_int():
    response = json_codec(Numbers, mode=Mode.RESPONSE).encode([1])

    assert "[1]" == repr(json_codec(Numbers).decode(response))


@pytest.mark.parametrize(
    ("hint", "value", "received"),
    [
        (Numbers, [1, None], [1.0, None]),
        (Positive, [-1], [-1.0]),
        (Point | Sequence[int], Point(1), Point(1.0)),
    ],
)
def test_an_int_becomes_a_float_if_no_other_member_keeps_the_value(hint, value, received):
    assert repr(received) == repr(sent(hint, value))


def test_an_old_command_keeps_the_first_member_and_sends_a_scaled_array():
    with old_command(Timers({})):
        assert "[1.0]" == repr(sent(Numbers, [1]))
        assert [1.0] == sent(Image, Image(np.array([4.0]))).pixels.tolist()


@pytest.mark.parametrize("mode", [Mode.STATE, Mode.DESCRIPTION])
def test_a_state_and_a_signature_keep_their_bytes(mode):
    assert "list" == msgspec.to_builtins(ValueCodec(Numbers, mode=mode).pack([1]))["type"]


def test_the_bytes_that_replicas_compare_stay_the_same():
    assert "list" == msgspec.msgpack.decode(encode_instance(Series(values=[1])))["values"]["type"]


def test_a_new_command_cancels_the_timer_of_an_old_one():
    screen = Screen()
    timers = Timers({"screen": screen})
    with old_command(timers):
        liferaft.after(1, screen.plot, [1])

    assert timers.cancel(screen.plot, ([1],))


def test_an_actor_cancels_its_old_timer():
    method = timer_method(Screen, "plot", needs_types=True).stored()
    with old_command(Timers({})):
        old = encode_arguments(method, ([1],), 1)
    new = encode_arguments(method, ([1],), 1)

    assert old != new
    assert timer_identity(method, old) == timer_identity(method, new)


def test_an_old_timer_with_a_scaled_array_loads_but_a_new_one_is_refused():
    screen = Screen()
    timers = Timers({"screen": screen})
    with old_command(timers):
        liferaft.after(1, screen.show, Image(np.ones(2)))

    assert 1 == len(timers.restored(timers.queue.stored(), {}).pending)
    with pytest.raises(InvalidArgument, match="would change"):
        timers.arm(0, 1, screen.show, (Image(np.ones(2)),))


@pytest.mark.parametrize("mode", [Mode.CALL, Mode.STORED_CALL])
@pytest.mark.parametrize("hint", [Image, Any])
def test_an_array_that_a_hook_would_scale_again_is_refused(hint, mode):
    with pytest.raises(Mismatch, match=r"would change.*\.pixels"):
        sent(hint, Image(np.ones(2)), mode, [Image])


def test_an_array_whose_type_a_hook_would_change_is_refused():
    image = Image(np.zeros(2))
    image.pixels = np.zeros(2, int)

    with pytest.raises(Mismatch, match="would change"):
        sent(Image, image)


def test_an_array_that_a_hook_keeps_travels_with_its_nan():
    assert "[0.0, nan]" == str(sent(Image, Image(np.array([0.0, np.nan]))).pixels.tolist())
