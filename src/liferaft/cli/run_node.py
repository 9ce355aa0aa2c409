"""`liferaft node`: run one node of a cluster."""

import asyncio
import datetime as dt
import json
import logging
import sys
from pathlib import Path
from typing import Annotated, Final

from cyclopts import App, Parameter
from typing_extensions import override

from liferaft.cli.exits import ExitStatus
from liferaft.operating_system import check_can_run_node, notify_service_manager
from liferaft.ops.child import watch_stdin
from liferaft.ops.loader import load_objects
from liferaft.ops.runner import NodeOptions, NodeThread, check_directory, serve_node
from liferaft.ops.settings import NodeSettings
from liferaft.recipes import CLASSES
from liferaft.transport.descriptors import raise_limit

LOG_FORMAT: Final = "%(asctime)s %(levelname)s %(name)s: %(message)s"


node = App(name="node")


@node.default
def run(
    *,
    config: str = "",  # noqa: ARG001 - `main` reads it
    settings: Annotated[NodeSettings, Parameter(name="*")],
    stop_with_stdin: Annotated[bool, Parameter(show=False)] = False,
) -> int:
    """Run one node of a cluster until SIGTERM or Ctrl-C.

    Each option can also be set by an environment variable, such as LIFERAFT_LOG_LEVEL, or in the
    configuration file. Options override variables, and variables override the file.

    Parameters
    ----------
    config
        Configuration file (TOML), whose keys are the names of these options; by default
        liferaft.toml. See docs/reference/configuration.md.
    """
    check_can_run_node()
    handler = logging.StreamHandler(sys.stderr)
    is_json = settings.log_format == "json"
    handler.setFormatter(_JsonFormatter(settings.id) if is_json else logging.Formatter(LOG_FORMAT))
    logging.basicConfig(level=settings.log_level.upper(), handlers=[handler])
    raise_limit()
    sys.path.insert(0, str(Path.cwd()))  # find classes in the current directory
    check_directory(Path(settings.data))
    recipes = CLASSES if settings.recipes or not settings.object else {}
    options = NodeOptions.of(settings, load_objects(settings.object or (), recipes))

    def announce(text: str) -> None:
        if not is_json:  # The log has the same facts, and collectors merge the two streams.
            print(text, flush=True)
        notify_service_manager("READY=1")

    async def serve(stop: asyncio.Event) -> None:
        if stop_with_stdin:
            watch_stdin(stop)
        await serve_node(options, stop=stop, on_listening=announce)

    NodeThread(serve).run_until_stopped()
    return ExitStatus.OK


class _JsonFormatter(logging.Formatter):
    """Formats a record as one line of JSON."""

    def __init__(self, node_id: str) -> None:
        super().__init__()
        self._node_id = node_id

    @override
    def format(self, record: logging.LogRecord) -> str:
        time = dt.datetime.fromtimestamp(record.created, dt.UTC)
        fields = {
            "time": time.isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "node": self._node_id,
            "message": record.getMessage(),
        }
        if record.exc_info:
            fields["exception"] = self.formatException(record.exc_info)
        return json.dumps(fields)
