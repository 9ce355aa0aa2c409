"""`StateCodec` stores one value, with the rules of a replicated object or of an actor."""

import datetime as dt

import msgspec
import pytest

from liferaft.errors import ConfigurationError
from liferaft.serialization.stored.encoding_check import EncodingCheck
from liferaft.serialization.stored.rules import ACTOR, REPLICATED
from liferaft.serialization.stored.state_codec import StateCodec


def test_an_int_among_floats_is_stored_with_its_position() -> None:
    codec = StateCodec(list[float], REPLICATED)

    body = codec.encode([0.5, 2, 1.5], "prices", EncodingCheck())

    assert [[0.5, 2, 1.5], {1: 2}] == msgspec.msgpack.decode(body)
    assert "[0.5, 2, 1.5]" == repr(codec.decode(body))


def test_only_an_actor_may_lose_the_name_of_an_offset() -> None:
    noon = dt.datetime(2026, 1, 2, 12, tzinfo=dt.timezone(dt.timedelta(hours=1), "CET"))
    of_actor = StateCodec(dt.datetime, ACTOR)

    assert noon == of_actor.decode(of_actor.encode(noon, "start", EncodingCheck()))
    with pytest.raises(ConfigurationError, match=r"start is .*CET.*, and would become"):
        StateCodec(dt.datetime, REPLICATED).encode(noon, "start", EncodingCheck())


def test_only_an_actor_is_advised_to_copy_an_object_that_is_in_two_places() -> None:
    with pytest.raises(ConfigurationError, match=r"by a key, or store a copy$"):
        StateCodec(list[list[int]], ACTOR).encode([[]] * 2, "rows", EncodingCheck())
    with pytest.raises(ConfigurationError, match=r"by a key$"):
        StateCodec(list[list[int]], REPLICATED).encode([[]] * 2, "rows", EncodingCheck())
