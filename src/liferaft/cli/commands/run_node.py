"""`liferaft node`: run one node of a cluster."""

# ruff: noqa: PLC0415 - the slow imports come after the restart, which would repeat them

import asyncio
import logging
import os
import sys
from contextlib import redirect_stdout
from pathlib import Path
from typing import Annotated, NoReturn

from cyclopts import App, Parameter

from liferaft.cli.exits import ExitStatus
from liferaft.client.node_settings import NodeSettings
from liferaft.errors import ConfigurationError
from liferaft.system.hash_seed import FIXED_SEED, seed_variables
from liferaft.system.operating_system import IS_WINDOWS
from liferaft.system.owners import check_data_user
from liferaft.system.processes import replace_process
from liferaft.system.signals import hold_sigterm
from liferaft.system.systemd import notify_service_manager
from liferaft.system.user_modules import search_directory_for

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
    if seed_variables(settings.object or ()) and sys.flags.hash_randomization:
        _restart_with_fixed_seed()

    from liferaft.node.catalog import RECIPES
    from liferaft.node.child import watch_stdin
    from liferaft.node.config import FOR_DEVELOPMENT
    from liferaft.node.loader import load_objects
    from liferaft.node.log_format import log_to_stderr
    from liferaft.node.runner import NodeThread, check_directory, serve_node
    from liferaft.node.watchdog import Watchdog
    from liferaft.rpc.transport.descriptors import raise_limit

    log_to_stderr(settings.log_level.upper(), settings.log_format, settings.id)
    raise_limit()
    search_directory_for(settings.object or ())
    check_directory(Path(settings.data))
    check_data_user(Path(settings.data))
    recipes = RECIPES if settings.recipes or not settings.object else {}
    # A parent process takes the first line of stdout as the sign that the node listens. So a module
    # that prints while it is imported must not come first.
    with redirect_stdout(sys.stderr):
        objects = load_objects(settings.object or (), recipes)
    # A module may have replaced the configuration of the log.
    log_to_stderr(settings.log_level.upper(), settings.log_format, settings.id, overrides=True)

    def announce(text: str) -> None:
        # A parent process, such as `liferaft up`, says this once for all its nodes.
        if IS_WINDOWS and not stop_with_stdin:
            logging.getLogger("liferaft.node").warning(FOR_DEVELOPMENT)
        # The log has the same facts, and collectors of JSON merge the two streams.
        if settings.log_format == "text":
            print(text, flush=True)
        notify_service_manager("READY=1")

    async def serve(stop: asyncio.Event, watchdog: Watchdog) -> None:
        if stop_with_stdin:
            watch_stdin(stop)
        await serve_node(settings, objects, stop=stop, on_listening=announce, watchdog=watchdog)

    NodeThread(serve).run_until_stopped()
    return ExitStatus.OK


def _restart_with_fixed_seed() -> NoReturn:
    """Run this command again with the hash seed of all nodes, or raise `ConfigurationError`."""
    is_own_process = sys.argv[1:2] == ["node"]  # false if another program calls `main.run`
    is_variable_ignored = FIXED_SEED.items() <= os.environ.items()
    # Windows has no `exec`. The node would be a child, and would outlive a kill of this process.
    if IS_WINDOWS or is_variable_ignored or not is_own_process:
        raise ConfigurationError(
            "the node did not start, because sets in your classes would have another order than on"
            " the other nodes. Set the environment variable PYTHONHASHSEED=0, and run Python"
            " without -E, -I and -R"
        )
    hold_sigterm()
    replace_process([sys.executable, *sys.orig_argv[1:]], os.environ | FIXED_SEED)
