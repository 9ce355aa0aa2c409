"""A download lasts as long as its pieces arrive."""

import asyncio

import pytest

from liferaft.errors import DeadlineExceeded
from liferaft.rpc.client.download import pipelined
from liferaft.testing.sim.environment.loop import run_simulated


async def pieces_over_a_link(seconds_per_piece: float) -> list[int]:
    link = asyncio.Lock()

    async def read(number: int) -> int:
        async with link:
            return await asyncio.sleep(seconds_per_piece, number)

    return [piece async for _, piece in pipelined(read, range(40))]


def test_pieces_of_one_mebibyte_arrive_over_half_a_megabit_per_second() -> None:
    seconds = 8 * 2**20 / 500_000

    assert list(range(40)) == run_simulated(lambda: pieces_over_a_link(seconds))


def test_a_download_ends_if_no_piece_arrives() -> None:
    with pytest.raises(DeadlineExceeded, match="no piece"):
        run_simulated(lambda: pieces_over_a_link(60))
