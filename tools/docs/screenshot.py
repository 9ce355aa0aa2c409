"""Takes pictures of the web pages. It needs Chromium.

    python -m tools.docs.screenshot dashboard docs/dashboard.png
    python -m tools.docs.screenshot playground docs/playground.png
    python -m tools.docs.screenshot lessons DIRECTORY

`dashboard` shows three nodes under load, whose leader is killed, and measures how soon the page
shows the kill. `playground` shows one step of a lesson, and `lessons` writes a file for each step.
"""

import argparse
import asyncio
import contextlib
import itertools
import logging
import math
import shutil
import tempfile
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, Final

from playwright.async_api import Page, async_playwright, expect

import liferaft
from liferaft.actors.store import ActorStore
from liferaft.cli.commands.dashboard import for_local_cluster
from liferaft.cli.http_server import serving
from liferaft.node.local_cluster import LocalCluster
from liferaft.recipes import AsyncJobs, KeyValue
from liferaft.recipes.queue import JobQueue
from liferaft.recipes.todo import TodoList
from liferaft.rpc.transport.exposure import Exposure
from liferaft_playground.app import playground_app
from liferaft_playground.lessons import LESSONS

KILLS: Final = 5
PAUSE: Final = 40.0

SHOWN: Final = (6, 3)
"""The lesson and the step of the picture in the playground's guide."""


@contextlib.asynccontextmanager
async def _browser(url: str, **options: Any) -> AsyncIterator[Page]:
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=shutil.which("chromium"))
        page = await browser.new_page(viewport={"width": 1360, "height": 900}, **options)
        await page.goto(url)
        yield page


async def _work(address: str) -> None:
    store: Any = await liferaft.aconnect(KeyValue, address, timeout=60)
    for number in itertools.count():
        await store.put(b"key/%d" % (number % 100), b"value")
        if number % 3 == 0:
            await store.get(b"key/0")
        await asyncio.sleep(0.005 + 0.003 * math.sin(time.monotonic() / 4))


class Cart:
    """An actor for the table of the application."""

    def __init__(self) -> None:
        self.items: int = 0

    def add(self) -> None:
        """Add an item."""
        self.items += 1


async def _shop(address: str) -> None:
    carts = liferaft.Actors(Cart, cluster=address)
    async with liferaft.Worker([Cart], cluster=address), AsyncJobs("mail", cluster=address) as jobs:
        for number in itertools.count():
            with liferaft.deadline(60):
                await liferaft.asend(carts[str(number % 100)].add)
                await jobs.put(number)
                async with jobs.take():
                    await asyncio.sleep(0.1)


async def _dashboard(picture: Path) -> None:
    objects = [f"{each.__module__}:{each.__name__}" for each in (KeyValue, JobQueue, ActorStore)]
    async with (
        LocalCluster(objects=objects, directory=Path("data")) as cluster,
        for_local_cluster(cluster.address) as url,
        _browser(url) as page,
    ):
        working = asyncio.gather(_work(cluster.address), _shop(cluster.address))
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


async def _steps(url: str, lesson: int) -> AsyncIterator[tuple[int, Page]]:
    """Follow a lesson, and yield the page at each of its steps."""
    async with _browser(f"{url}#lesson={lesson}", reduced_motion="reduce") as page:
        banner = page.get_by_role("region", name="Lesson")
        for step in itertools.count(1):
            await expect(banner.locator("h2")).to_contain_text(f"step {step} of")
            yield step, page
            label = await banner.locator(".primary").inner_text()
            if label.startswith(("Next lesson", "Free play", "Repeat without")):
                return
            await banner.locator(".primary").click()


async def _playground(picture: Path) -> None:
    async with serving(
        playground_app(TodoList), Exposure(name="the playground"), "127.0.0.1:0"
    ) as url:
        async for step, page in _steps(url, SHOWN[0]):
            if step == SHOWN[1]:
                await page.locator("body").screenshot(path=picture)


async def _lessons(directory: Path) -> None:
    async with serving(
        playground_app(TodoList), Exposure(name="the playground"), "127.0.0.1:0"
    ) as url:
        for lesson in range(1, len(LESSONS) + 1):
            async for step, page in _steps(url, lesson):
                await page.screenshot(path=directory / f"{lesson}-{step}.png", full_page=True)


PICTURES: Final = {"dashboard": _dashboard, "playground": _playground, "lessons": _lessons}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=PICTURES)
    parser.add_argument("target", type=Path)
    options = parser.parse_args()
    target = options.target.absolute()
    logging.getLogger("liferaft").setLevel(logging.CRITICAL)  # The faults are deliberate.
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        asyncio.run(PICTURES[options.kind](target))
