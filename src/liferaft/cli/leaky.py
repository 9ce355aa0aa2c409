"""`liferaft leaky`: a proxy that simulates a bad network."""

import asyncio
import contextlib
import signal
from collections.abc import AsyncIterator

from liferaft.api import aserve
from liferaft.cli.exits import ExitStatus
from liferaft.ops.proxy import (
    CONTROL_OBJECT,
    ByteProxy,
    ByteProxyControl,
    Conditions,
    FrameProxy,
    FrameProxyControl,
    ProxyControl,
    check_bytes_only,
)
from liferaft.transport.address import Address, parse_address
from liferaft.transport.leaky import Leak


def leaky(
    listen: str,
    target: str,
    /,
    *,
    delay: float = 0.0,
    jitter: float = 0.0,
    rate: float = 0.0,
    loss: float = 0.0,
    duplicate: float = 0.0,
    reorder: float = 0.0,
    frames: bool = False,
    seed: int = 0,
    control: str = "",
) -> int:
    """Forward connections, and delay, throttle and drop their traffic.

    Works with any TCP server. For a liferaft server, --frames can also drop, duplicate and
    reorder frames. With --control the faults can be changed while the proxy runs:
    `liferaft call CONTROL leaky.set --delay 0.5`, and leaky.cut, leaky.heal, leaky.reset,
    leaky.refuse and leaky.status.

    Parameters
    ----------
    listen
        Address for clients: 127.0.0.1:8000 (port 0 for any free port) or unix:/path.
    target
        Address of the server.
    delay
        Delay in each direction, in seconds.
    jitter
        Maximum additional random delay, in seconds. With --frames, frames can overtake each other.
    rate
        Bandwidth limit of each connection and direction, in bytes per second; 0 means no limit.
    loss
        Probability that a frame is dropped, from 0 to 1 (with --frames).
    duplicate
        Probability that a frame is duplicated, from 0 to 1 (with --frames).
    reorder
        Probability that later frames overtake a frame, from 0 to 1 (with --frames).
    frames
        Forward whole frames of liferaft's protocol instead of bytes.
    seed
        Random seed. The same seed gives the same sequence of faults.
    control
        Address on which to serve the object `leaky`, which changes the faults.
    """
    client_side, server_side = parse_address(listen), parse_address(target)
    if frames:
        leak = Leak(
            delay_min=delay,
            delay_max=delay + jitter,
            bytes_per_second=rate,
            loss=loss,
            duplicate=duplicate,
            reorder=reorder,
        )
        asyncio.run(_forward_frames(client_side, server_side, leak, seed, control))
    else:
        check_bytes_only(loss=loss, duplicate=duplicate, reorder=reorder)
        conditions = Conditions(delay=delay, jitter=jitter, bytes_per_second=rate)
        asyncio.run(_forward_bytes(client_side, server_side, conditions, seed, control))
    return ExitStatus.OK


async def _forward_bytes(
    listen: Address, target: Address, conditions: Conditions, seed: int, control: str
) -> None:
    proxy = ByteProxy(listen, target, conditions=conditions, seed=seed)
    async with proxy, _serve_control(ByteProxyControl(proxy), control):
        await _wait_for_signal(f"{proxy.address} forwards bytes to {target}")


async def _forward_frames(
    listen: Address, target: Address, leak: Leak, seed: int, control: str
) -> None:
    proxy = FrameProxy(listen, target, leak=leak, seed=seed)
    async with proxy, _serve_control(FrameProxyControl(proxy, leak), control):
        await _wait_for_signal(f"{proxy.address} forwards frames to {target}")


@contextlib.asynccontextmanager
async def _serve_control(implementation: object, address: str) -> AsyncIterator[None]:
    if not address:
        yield
        return
    async with await aserve(implementation, ProxyControl, address, name=CONTROL_OBJECT) as server:
        print(f"control at {server.address}", flush=True)
        yield


async def _wait_for_signal(message: str) -> None:
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, stop.set)
    print(message, flush=True)
    await stop.wait()
