"""The event loop and the random generator of a node's process."""

import asyncio
import random
import time
from pathlib import Path
from typing import Any

import pytest

from liferaft.client.node_settings import NodeSettings
from liferaft.node import runner
from liferaft.system.event_loops import new_event_loop


def test_the_loop_does_not_cache_its_clock() -> None:
    """A timeout or an entry's time must not depend on when the loop iteration began."""

    async def passed() -> float:
        loop = asyncio.get_running_loop()
        before = loop.time()
        time.sleep(0.02)  # noqa: ASYNC251 - a long iteration, or a process that was stopped in it
        return loop.time() - before

    with asyncio.Runner(loop_factory=new_event_loop) as loop:
        assert loop.run(passed()) >= 0.018


def test_the_seeds_of_commands_come_from_the_operating_system(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def fail_with_generator(*_: object, **options: Any) -> None:
        raise LookupError(options["random"])

    monkeypatch.setattr(runner, "replicated_node", fail_with_generator)
    settings = NodeSettings(id="n1", peers="n1=127.0.0.1:1", data=str(tmp_path))

    with pytest.raises(LookupError) as caught:
        asyncio.run(runner.serve_node(settings, {}, stop=asyncio.Event(), on_listening=print))

    assert isinstance(caught.value.args[0], random.SystemRandom)
