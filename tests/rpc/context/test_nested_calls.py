"""The error of a call describes this call, not the calls that its method made."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from random import Random
from typing import Any, Protocol

import pytest

import liferaft
from liferaft.errors import (
    InvalidArgument,
    LiferaftError,
    NoLeader,
    NoSuchObject,
    Overloaded,
    PermissionDenied,
    RemoteError,
)
from liferaft.interceptors.retries import retry
from liferaft.rpc.runtime.interception import Invocation, Proceed
from liferaft.rpc.transport.base import FRAME_BYTES_MAX
from tools.memory_network import MemoryNetwork

pytestmark = pytest.mark.looptime(noop_cycles=0)


class Back(Protocol):
    async def work(self, amount: int) -> int: ...


class Front(Protocol):
    async def charge(self, amount: int) -> int: ...
    async def refuse(self, pause: float) -> None: ...
    async def miscall(self, how: str) -> None: ...
    @liferaft.raises(Overloaded)
    async def pass_on(self, amount: int) -> int: ...


class BackObject:
    async def work(self, amount: int) -> int:
        return amount


class FrontObject:
    def __init__(self, back: Back, error: type[LiferaftError]) -> None:
        self._back: Any = back
        self._error = error
        self.charged = 0

    async def charge(self, amount: int) -> int:
        self.charged += amount
        return int(await self._back.work(amount))

    async def refuse(self, pause: float) -> None:
        self.charged += 1
        await asyncio.sleep(pause)
        raise self._error("not to you")

    async def miscall(self, how: str) -> None:
        deep: list[Any] = []
        for _ in range(700):
            deep = [deep]
        wrong = {"text": "much", "object": object(), "large": bytes(FRAME_BYTES_MAX), "deep": deep}
        await self._back.work(wrong[how])

    async def pass_on(self, amount: int) -> int:
        return int(await self._back.work(amount))


async def _refuse(_: Invocation, __: Proceed) -> Any:
    raise Overloaded("come later", 0.5)


@asynccontextmanager
async def fronted(
    *, error: type[LiferaftError] = Overloaded
) -> AsyncIterator[tuple[Front, FrontObject]]:
    """Yield the stub and the object of a server that calls a second, refusing server."""
    network = MemoryNetwork()
    async with await liferaft.aserve(
        BackObject(), Back, "memory:back", network=network, interceptors=[_refuse]
    ):
        back = await liferaft.aconnect(Back, "memory:back", network=network)
        implementation = FrontObject(back, error)
        async with await liferaft.aserve(implementation, Front, "memory:front", network=network):
            front = await liferaft.aconnect(
                Front,
                "memory:front",
                network=network,
                interceptors=[retry(3, random=Random(1))],
                timeout=20,
            )
            yield front, implementation
            await liferaft.aclose(front)
        await liferaft.aclose(back)


async def test_a_refused_nested_call_does_not_make_the_outer_call_refused() -> None:
    """The outer call was executed, so a client that retries refused calls must not repeat it."""
    async with fronted() as (front, implementation):
        with pytest.raises(RemoteError, match=r"Overloaded: come later"):
            await front.charge(5)

    assert 5 == implementation.charged


@pytest.mark.parametrize("how", ["text", "object", "large", "deep"])
async def test_invalid_arguments_of_a_nested_call_arrive_as_remote_error(how: str) -> None:
    async with fronted() as (front, _):
        with pytest.raises(RemoteError, match=r"InvalidArgument: .*work"):
            await front.miscall(how)


async def test_a_missing_object_in_a_nested_call_is_not_reported_as_the_outer_object() -> None:
    network = MemoryNetwork()
    there = await liferaft.aserve(BackObject(), Back, "memory:back", network=network)
    back = await liferaft.aconnect(Back, "memory:back", name="Back", network=network)
    implementation = FrontObject(back, Overloaded)
    await there.astop()
    async with (
        await liferaft.aserve(BackObject(), Back, "memory:back", name="Else", network=network),
        await liferaft.aserve(implementation, Front, "memory:front", network=network),
    ):
        front = await liferaft.aconnect(Front, "memory:front", network=network)
        await asyncio.sleep(5)  # it has reconnected, and the server has reported the missing object
        with pytest.raises(RemoteError, match="NoSuchObject"):
            await front.charge(5)
        await liferaft.aclose(front)
        await liferaft.aclose(back)


async def test_a_refusal_that_is_declared_is_passed_on() -> None:
    async with fronted() as (front, _):
        with pytest.raises(Overloaded, match="come later") as refused:
            await front.pass_on(5)

    assert 0.5 == refused.value.retry_after


@pytest.mark.parametrize("error", [PermissionDenied, InvalidArgument])
@pytest.mark.parametrize("pause", [0.0, 3.0])
async def test_a_method_can_refuse_its_own_call(error: type[LiferaftError], pause: float) -> None:
    """The client receives this refusal even if it has repeated the call in the meantime."""
    async with fronted(error=error) as (front, implementation):
        with pytest.raises(error, match="not to you"):
            await front.refuse(pause)

    assert 1 == implementation.charged


@pytest.mark.parametrize("error", [NoSuchObject, NoLeader, Overloaded])
async def test_another_refusal_of_a_method_is_logged_and_not_repeated(
    error: type[LiferaftError], caplog: pytest.LogCaptureFixture
) -> None:
    async with fronted(error=error) as (front, implementation):
        with pytest.raises(RemoteError, match=f"{error.__name__}: not to you"):
            await front.refuse(0.0)

    assert 1 == implementation.charged
    assert "does not declare" in caplog.text


async def test_a_refusal_of_an_interceptor_after_the_method_is_not_repeated() -> None:
    async def refuse_afterwards(call: Invocation, proceed: Proceed) -> Any:
        amounts.append(await proceed(call))
        raise Overloaded("too late")

    amounts: list[int] = []
    network = MemoryNetwork()
    async with await liferaft.aserve(
        BackObject(), Back, "memory:back", network=network, interceptors=[refuse_afterwards]
    ):
        back = await liferaft.aconnect(Back, "memory:back", network=network, interceptors=[retry()])
        with pytest.raises(RemoteError, match="Overloaded: too late"):
            await back.work(5)
        await liferaft.aclose(back)

    assert [5] == amounts


class Notifier:
    async def notify(self, callback: Callable[[], Awaitable[None]]) -> str:
        try:
            await callback()
        except LiferaftError as error:
            return type(error).__name__
        return ""


async def test_a_callback_that_has_begun_is_not_refused() -> None:
    async def callback() -> None:
        raise Overloaded("too late")

    network = MemoryNetwork()
    async with await liferaft.aserve(Notifier(), "memory:notifier", network=network):
        notifier = await liferaft.aconnect(Notifier, "memory:notifier", network=network)
        assert "RemoteError" == await notifier.notify(callback)
        await liferaft.aclose(notifier)


async def test_an_invalid_argument_of_the_outer_call_raises_invalid_argument() -> None:
    async with fronted() as (front, _):
        wrong: Any = "much"
        with pytest.raises(InvalidArgument, match=r"Front\.charge\(amount\)"):
            await front.charge(wrong)
