"""The names of views, and how the `reads` option changes the object name and the metadata."""

from random import Random
from typing import get_args

import pytest

from liferaft.errors import ConfigurationError, NoSuchObject
from liferaft.rpc.context.reads import (
    BOUND_KEY,
    ReadKind,
    ReadMode,
    Reads,
    Within,
    bound_of,
    parse_reads,
    read_mode_metadata,
    read_mode_suffix,
)
from liferaft.rpc.runtime.object_dispatcher import ObjectDispatcher
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.server.server import Server
from liferaft.transport.address import Address
from tools.memory_network import MemoryNetwork


class Clock:
    def now(self) -> float:
        return 0.0


def server_with(*names: str) -> Server:
    server = Server(Address("memory", "here"), network=MemoryNetwork(), random=Random(1))
    for name in names:
        server.host(name, ObjectDispatcher(Clock(), Interface.of(Clock)))
    return server


def test_every_read_consistency_except_the_default_has_a_view() -> None:
    kinds: list[Reads] = [*get_args(ReadKind), Within(1.0)]
    suffixes = [read_mode_suffix(kind) for kind in kinds]

    assert ["", *(view.value for view in ReadMode)] == sorted(
        suffixes, key=["", *(view.value for view in ReadMode)].index
    )


def test_the_error_for_an_unknown_read_consistency_lists_the_valid_ones() -> None:
    with pytest.raises(ConfigurationError, match="'linearizable', 'lease', 'follower', 'stale'"):
        read_mode_suffix("quorum")  # type: ignore[arg-type] # invalid on purpose


def test_the_staleness_bound_is_sent_with_every_call() -> None:
    metadata = read_mode_metadata(Within(0.25))

    assert {BOUND_KEY: "0.25"} == metadata
    assert 0.25 == bound_of(metadata)


def test_other_reads_send_no_metadata() -> None:
    assert [None] * 4 == [read_mode_metadata(kind) for kind in get_args(ReadKind)]


@pytest.mark.parametrize("text", get_args(ReadKind))
def test_read_consistency_can_be_given_by_name(text: str) -> None:
    assert text == parse_reads(text)


def test_read_consistency_can_be_given_as_a_staleness_bound() -> None:
    assert Within(0.5) == parse_reads("within:0.5")


@pytest.mark.parametrize("text", ["", "within", "within:", "within:x", "within:-1", "fast"])
def test_an_invalid_read_consistency_is_refused(text: str) -> None:
    with pytest.raises(ConfigurationError):
        parse_reads(text)


# Views on the server.


def test_views_are_not_listed() -> None:
    assert ["Clock"] == server_with("Clock", "Clock@stale", "_own").object_names


def test_the_view_of_a_single_object_is_found_without_the_object_name() -> None:
    server = server_with("Clock", "Clock@stale", "_own")

    assert "Clock@stale" == server.find("@stale")[0]
    assert "Clock" == server.find("")[0]


def test_with_several_objects_a_view_needs_the_object_name() -> None:
    with pytest.raises(NoSuchObject, match="has Clock, Watch: choose one by name"):
        server_with("Clock", "Clock@stale", "Watch").find("@stale")


def test_a_server_without_views_reports_that_it_has_none() -> None:
    with pytest.raises(NoSuchObject, match=r"there is no object 'Clock@stale' .* it has Clock"):
        server_with("Clock").find("@stale")
