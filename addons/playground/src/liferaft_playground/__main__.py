"""`make playground`: serves the page until Ctrl-C."""

import asyncio
import contextlib
import logging
import sys

from cyclopts import App

from liferaft.cli.exits import ExitStatus, message_of, status_of
from liferaft.cli.http_server import open_page, serving
from liferaft.errors import LiferaftError
from liferaft.node.loader import load_objects
from liferaft.rpc.transport.exposure import Exposure
from liferaft_playground.app import playground_app
from liferaft_playground.control import Playground

APP = App(name="python -m liferaft_playground", version_flags=())


@APP.default
def playground(
    cls: str = "liferaft.recipes.todo:TodoList", /, *, listen: str = "127.0.0.1:7481"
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
    # The nodes would log each fault, which the page shows already.
    logging.getLogger("liferaft").setLevel(logging.CRITICAL)
    try:
        [instance] = load_objects([cls]).values()
        Playground(cls=type(instance)).close()  # This refuses a class that cannot be replicated.
        with contextlib.suppress(KeyboardInterrupt):
            asyncio.run(_serve(type(instance), listen))
    except LiferaftError as error:
        notes = getattr(error, "__notes__", ())  # the traceback of the user's code
        print(*notes, f"liferaft: {message_of(error)}", sep="\n", file=sys.stderr)
        return status_of(error)
    return ExitStatus.OK


async def _serve(cls: type, listen: str) -> None:
    exposure = Exposure(
        name="the playground",
        advice="Use a loopback address such as 127.0.0.1:7481, and reach it with `ssh -L`",
    )
    async with serving(playground_app(cls), exposure, listen) as url:
        print(f"The playground is at {url}", flush=True)
        open_page(url)
        await asyncio.Event().wait()


if __name__ == "__main__":
    APP()
