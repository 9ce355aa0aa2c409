"""The changes of source files, for `--reload` of `liferaft up`, `serve` and `worker`."""

import asyncio
import logging
from collections.abc import AsyncIterator
from pathlib import Path


async def changed_files(stop: asyncio.Event) -> AsyncIterator[str]:
    """Yield the name of a file whenever Python files below the current directory have changed."""
    import watchfiles  # noqa: PLC0415 - only --reload needs it

    logging.getLogger("watchfiles").setLevel(logging.WARNING)
    async for changes in watchfiles.awatch(
        Path.cwd(),
        watch_filter=watchfiles.PythonFilter(),
        # In milliseconds. The data of `liferaft up` may keep the directory from being quiet.
        debounce=300,
        stop_event=stop,
        ignore_permission_denied=True,
    ):
        yield Path(min(path for _, path in changes)).name
