"""`liferaft playground`: simulated nodes in the browser, with lessons about Raft."""

import asyncio
import contextlib
import logging
import sys
from pathlib import Path

from liferaft.cli.exits import ExitStatus
from liferaft.cli.http_server import open_page, serving
from liferaft.cli.output import Json, report
from liferaft.node.loader import load_objects
from liferaft.transport.exposure import Exposure
from liferaft_playground import Playground
from liferaft_playground.app import playground_app


def playground(
    cls: str = "liferaft.recipes.todo:TodoList",
    /,
    *,
    listen: str = "127.0.0.1:7481",
    json: Json = False,
) -> int:
    """Open a page on which you watch and break a simulated cluster, until Ctrl-C.

    Nine lessons explain Raft. See docs/guides/playground.md.

    Parameters
    ----------
    cls
        Class to replicate, as module:Class. The lessons need the default, a to-do list.
    listen
        Address for the browser. It must be a loopback address, because the page has no login.
    """
    exposure = Exposure(
        name="the playground",
        advice="Use a loopback address such as 127.0.0.1:7481, and reach it with `ssh -L`",
    )
    # The nodes would log each fault, which the page shows already.
    logging.getLogger("liferaft").setLevel(logging.CRITICAL)
    sys.path.insert(0, str(Path.cwd()))  # find classes in the current directory
    [instance] = load_objects([cls]).values()
    Playground(cls=type(instance)).close()  # This refuses a class that cannot be replicated.

    async def serve() -> None:
        async with serving(playground_app(type(instance)), exposure, listen) as url:
            report(json, {"url": url}, f"The playground is at {url}")
            open_page(url)
            await asyncio.Event().wait()

    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(serve())
    return ExitStatus.OK
