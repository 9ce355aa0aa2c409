"""The calls of one socket read start together, and each is treated as it would be alone."""

import asyncio
from random import Random
from typing import Any, Self
from unittest import mock

import msgspec
import pytest
from msgspec.structs import replace

from liferaft.replicated.command import LARGE_COMMAND_BYTES, CommandKind, pack_batch, unpack
from liferaft.replicated.serving.admission import Admission
from liferaft.replicated.serving.dispatcher import BATCH_COMMANDS_MAX
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import encode
from tests.replicated.serving.test_dispatcher import Stranger, adding, running, simulated


def listing(number: int) -> wire.Call:
    return wire.Call(number, 1, "TodoList", "items", None, msgspec.Raw(b"\x90"))


class Bound:
    """One node, and a client whose socket reads the test chooses."""

    async def __aenter__(self) -> Self:
        self.world: Any = await running(1)
        self.stranger = Stranger()
        await self.stranger.bind(self.world, "n1")
        self.stranger.heard.clear()
        self.driver = self.world.nodes["n1"].driver
        (self.connection,) = self.world.nodes["n1"].server._transports
        self.dispatcher: Any = self.connection._protocol.bound["TodoList"]
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.world.stop()

    def read(self, *calls: wire.Call) -> None:
        self.connection.frames_received(list(map(encode, calls)))

    async def answers(self) -> list[str]:
        await asyncio.sleep(1.0)
        return [getattr(each, "type_name", type(each).__name__) for each in self.stranger.heard]


@simulated
async def test_a_command_before_an_invalid_frame_is_not_left_for_the_next_client() -> None:
    """It would join that client's batch, and the whole batch would run in the wrong session."""
    async with Bound() as node:
        node.connection.frames_received([encode(adding(1)), b"\xc1"])

        assert [] == node.dispatcher._commands


@simulated
async def test_a_batch_for_the_lease_view_is_executed_by_the_object() -> None:
    async with Bound() as node:
        await node.stranger.say(wire.Bind("TodoList@lease", {}, is_resumed=False))
        node.stranger.heard.clear()
        node.read(*(replace(adding(n), object="TodoList@lease") for n in (1, 2)))

        assert ["Reply"] * 2 == await node.answers()


@simulated
async def test_a_batch_of_a_forgotten_session_is_answered() -> None:
    async with Bound() as node:
        node.dispatcher._machine.sessions.replace({})
        node.read(adding(1), adding(2))
        await node.answers()

        assert [wire.EXPIRED] * 2 == [getattr(each, "kind", "") for each in node.stranger.heard]


@simulated
async def test_a_large_command_in_a_batch_is_not_copied_on_the_event_loop() -> None:
    async with Bound() as node:
        node.dispatcher._admission._bytes_shared = 2 * LARGE_COMMAND_BYTES
        node.read(adding(1), adding(2, "x" * LARGE_COMMAND_BYTES))

        assert 1 == len(node.dispatcher._proposer._large_proposals)
        await node.answers()


@simulated
async def test_a_long_read_is_divided_into_batches() -> None:
    async with Bound() as node:
        node.read(*map(adding, range(1, BATCH_COMMANDS_MAX + 3)))

        tickets = node.dispatcher._admission._tickets
        assert [BATCH_COMMANDS_MAX, 2] == [ticket.count for ticket in tickets]


@simulated
async def test_a_rejected_batch_returns_its_ticket_and_adds_no_throughput() -> None:
    async with Bound() as node:
        node.driver.refuse_commands("test", is_active=True)
        node.read(adding(1), adding(2))
        admission = node.dispatcher._admission

        assert (0, {}) == (len(admission), node.dispatcher._pending)
        assert 0 == admission.throughput.per_second(asyncio.get_running_loop().time())
        assert ["Redirect"] * 2 == await node.answers()


@simulated
async def test_each_query_of_a_batch_is_answered_and_counted() -> None:
    async with Bound() as node:
        node.read(listing(1), listing(2))

        assert ["Reply"] * 2 == await node.answers()
        assert 2 == node.world.nodes["n1"].query_counts.answered["linearizable"]


@simulated
async def test_each_query_of_a_rejected_batch_is_redirected() -> None:
    async with Bound() as node:
        node.read(listing(1), listing(2))
        node.driver._reads.reject_all()

        assert ["Redirect"] * 2 == await node.answers()


@simulated
async def test_a_node_with_inactive_code_redirects_each_query_of_a_batch() -> None:
    async with Bound() as node:
        node.dispatcher._versions.is_inactive = True
        node.read(listing(1), listing(2))

        assert ["Redirect"] * 2 == await node.answers()


@simulated
async def test_a_repeated_bind_adds_no_work_to_each_read() -> None:
    async with Bound() as node:
        node.connection._protocol.bind("TodoList", node.dispatcher)

        assert (node.dispatcher,) == node.connection._protocol._batch_dispatchers


def test_each_command_of_a_batch_has_its_own_seed() -> None:
    commands = pack_batch(
        CommandKind.CALL, session=b"s", wall_now=0, reading=0, random=Random(1), frames=[b""] * 3
    )

    assert 3 == len({unpack(command).seed for command in commands})


def test_the_expected_wait_counts_commands_and_not_batches() -> None:
    admission = Admission(wait_max=1.0, queue_bytes_max=2**22)
    first, second, _ = (admission.admit_batch(b"a", 32, 32, 100.0) for _ in range(3))
    assert first is not None
    assert second is not None
    admission.done(first, 100.0, is_applied=True)
    admission.throughput.add(100.4, 31)
    admission.done(second, 100.5, is_applied=True)

    assert pytest.approx(0.5) == admission.admit(b"b", 1, now=100.5, deadline=100.5)


@simulated
async def test_each_applied_command_of_a_batch_counts_at_once_toward_the_throughput() -> None:
    async with Bound() as node:
        with mock.patch.object(node.dispatcher._admission.throughput, "add") as add:
            node.read(adding(1), adding(2), adding(3))
            await node.answers()

        assert [1, 1, 1] == [call.args[1] for call in add.call_args_list]


@simulated
async def test_the_copy_of_a_refused_command_in_the_same_read_is_refused() -> None:
    async with Bound() as node:
        with mock.patch.object(node.dispatcher._admission, "admit", return_value=1.0) as admit:
            node.read(adding(1), adding(1))

        assert (["Overloaded"] * 2, 1) == (await node.answers(), admit.call_count)


@simulated
async def test_the_copy_of_a_command_beyond_the_limit_is_refused_in_the_same_read() -> None:
    async with Bound() as node:
        node.connection._protocol._in_flight_max = 1
        node.read(listing(1), adding(2), listing(1), adding(2))

        assert ["Overloaded"] * 3 + ["Reply"] == await node.answers()


@simulated
async def test_copies_of_answered_commands_do_not_count_as_calls_in_flight() -> None:
    async with Bound() as node:
        node.connection._protocol._in_flight_max = 2
        node.read(adding(1), adding(2))
        await node.answers()
        node.read(adding(1), adding(2), adding(3))

        assert ["Reply"] * 5 == await node.answers()
