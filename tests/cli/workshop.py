"""Actors for tests with real workers. The tests copy this module into the workers' directory.

A method appends its process id to the file KEY.began, and runs until the file KEY.end exists.
"""

import asyncio
import os
import subprocess
import time
from pathlib import Path

import liferaft
from liferaft.recipes import Store

EDITION = "first"


def _begin() -> None:
    with Path(f"{liferaft.key()}.began").open("a") as file:
        file.write(f"{os.getpid()}\n")


def _may_end() -> bool:
    return Path(f"{liferaft.key()}.end").exists()


class Bench:
    def __init__(self) -> None:
        self.count = 0

    def add(self, count: int = 1) -> int:
        self.count += count
        return self.count

    def hold(self) -> None:
        _begin()
        while not _may_end():
            time.sleep(0.01)
        self.count += 1

    async def ahold(self) -> None:
        _begin()
        while not _may_end():  # noqa: ASYNC110 - another process makes the file
            await asyncio.sleep(0.01)
        self.count += 1

    def run_program(self) -> None:
        script = "echo $$ >> run_program.began; until [ -e run_program.end ]; do sleep 0.1; done"
        subprocess.run(["/bin/sh", "-c", script], check=True)

    def store_from_another_directory(self) -> None:
        os.chdir("/")
        with Store() as store:
            store.put(liferaft.key(), "stored")

    async def block_loop(self) -> None:
        self.hold()

    @liferaft.query
    def edition(self) -> str:
        return EDITION


benches = liferaft.Actors(Bench)
