"""A transfer of blobs has the order of the file, and a limited speed."""

import asyncio

import pytest

from liferaft.cluster.blobs.transfer import download_blobs

pytestmark = pytest.mark.looptime(noop_cycles=0)


async def test_blobs_arrive_in_the_order_of_the_file_at_the_allowed_speed() -> None:
    ids = [number.to_bytes(28) + (1000).to_bytes(4) for number in range(5000)]

    async def locate(page: list[bytes]) -> list[int]:
        return [20_000 - 3 * int.from_bytes(each[:28]) for each in page]

    async def read(piece: list[bytes]) -> list[bytes | None]:
        return [bytes(100) for _ in piece]

    loop = asyncio.get_running_loop()
    began = loop.time()
    pieces = [each async for each in download_blobs(locate, read, ids, 50_000)]
    assert ids[::-1] == [blob for piece in pieces for blob in piece]
    assert pytest.approx(10, abs=0.1) == loop.time() - began
