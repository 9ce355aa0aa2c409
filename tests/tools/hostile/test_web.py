"""Real processes with 256 files serve old and new clients while 300 connections are held open."""

from pathlib import Path

import pytest

from tools.hostile.web import FILES, LISTENERS, LOG_LINES_MAX, measure, targets

pytestmark = [pytest.mark.slow, pytest.mark.processes]


async def test_silent_connections_take_neither_the_files_nor_the_log(tmp_path: Path) -> None:
    async with targets(tmp_path) as found:
        for listener in LISTENERS:
            outcome = await measure(found[listener], "silent", 1.0)

            assert 0 == outcome.failures, listener
            assert outcome.files < FILES, listener
            assert outcome.log_lines < LOG_LINES_MAX + outcome.requests, listener
