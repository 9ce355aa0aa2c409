"""Takes the README's picture of the dashboard: three nodes under load, whose leader is killed.

It also measures how soon the page shows the kill. It needs Chromium.

    python -m tools.screenshot docs/dashboard.png
"""

import argparse
import asyncio
import contextlib
import itertools
import math
import shutil
import tempfile
import time
from pathlib import Path
from typing import Any, Final

from playwright.async_api import async_playwright, expect

import liferaft
from liferaft.cli.dashboard import for_local_cluster
from liferaft.ops.local_cluster import LocalCluster
from liferaft.recipes import KeyValue

KILLS: Final = 5
PAUSE: Final = 40.0


async def _work(address: str) -> None:
    store: Any = await liferaft.aconnect(KeyValue, address, timeout=60)
    for number in itertools.count():
        await store.put(b"key/%d" % (number % 100), b"value")
        if number % 3 == 0:
            await store.get(b"key/0")
        await asyncio.sleep(0.005 + 0.003 * math.sin(time.monotonic() / 4))


async def _run(picture: Path) -> None:
    async with (
        LocalCluster(objects=["liferaft.recipes:KeyValue"], directory=Path("data")) as cluster,
        for_local_cluster(cluster.address) as url,
        async_playwright() as playwright,
    ):
        browser = await playwright.chromium.launch(executable_path=shutil.which("chromium"))
        page = await browser.new_page(viewport={"width": 1360, "height": 900})
        await page.goto(url)
        working = asyncio.create_task(_work(cluster.address))
        await asyncio.sleep(PAUSE)
        for number in range(KILLS):
            await expect(page.locator(".health.good")).to_be_visible(timeout=60_000)
            await asyncio.sleep(1 + number / KILLS)  # Hit another phase of the polling.
            leader = (await cluster.wait_leader()).node_id
            began = time.monotonic()
            await cluster.kill(leader)
            await page.wait_for_function("() => !document.querySelector('.health.good')")
            print(f"the page showed the kill of {leader} after {time.monotonic() - began:.2f} s")
            if number == 0:
                await asyncio.sleep(PAUSE / 3)
                await page.get_by_role("button", name="1 min").click()
                await page.screenshot(path=picture, full_page=True)
            await cluster.start(leader)
        working.cancel()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("picture", type=Path)
    target = parser.parse_args().picture.absolute()
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        asyncio.run(_run(target))
