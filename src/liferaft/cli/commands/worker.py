"""`liferaft worker`: runs the methods of actors, in this process or in supervised ones."""

import asyncio
from dataclasses import asdict
from typing import Annotated, Literal

from cyclopts import Parameter
from cyclopts.validators import Number

from liferaft.actors.worker.exchange import ready_log
from liferaft.actors.worker.worker import CONCURRENCY, Worker
from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.supervisor import StopRequest, Supervisor, supervised_command
from liferaft.errors import ConfigurationError
from liferaft.node.loader import find_named
from liferaft.node.log_format import always_print, log_to_stderr
from liferaft.rpc.context.django import set_up_django
from liferaft.system.user_modules import search_directory_for


def worker(
    *classes: str,
    concurrency: int = CONCURRENCY,
    time_limit: float | None = None,
    processes: Annotated[int | None, Parameter(validator=Number(gte=1, lte=256))] = None,
    reload: bool = False,
    log_level: Literal["debug", "info", "warning", "error"] | None = None,
    connection: ConnectionOptions = UNSET,
    supervised: Annotated[bool, Parameter(show=False)] = False,
) -> int:
    """Run the methods of actors until SIGTERM or Ctrl-C: `liferaft worker shop:Cart shop:Mailer`.

    The worker waits for the cluster, and survives its outages. After a signal, it finishes the
    running methods and saves their changes in the cluster; a second signal interrupts them. See
    docs/guides/actors/workers.md.

    Parameters
    ----------
    classes
        The classes, as module:Class. Modules are also found in the current directory.
    concurrency
        Maximum number of actors that run a command at the same time, in each process. A command is
        a method without `@liferaft.query`.
    time_limit
        Maximum running time of a method, in seconds. A method that takes longer counts as failed.
        An `async def` method is cancelled at the limit. A `def` method cannot be cancelled, so if
        it keeps running, the worker process exits with status 1.
    processes
        Run this number of worker processes, and restart any that exits. They exit immediately if
        this process gets a second signal or is killed.
    reload
        For development: when a Python file below the current directory changes, finish the running
        methods and start again.
    log_level
        Lowest level of log messages on stderr. It overrides the level that your own code
        configures. If neither sets a level, it is info.
    """
    if not classes:
        raise ConfigurationError("name a class, as in `liferaft worker shop:Cart`")
    level = (log_level or "info").upper()
    if processes or reload:
        log_to_stderr(level, "text", "")
        options = {"concurrency": concurrency, "time_limit": time_limit, "log_level": log_level}
        command = supervised_command(
            ["worker", *classes], options | asdict(connection), reload=reload
        )
        supervisor = Supervisor(
            command, processes or 1, reload=reload, status_after_ctrl_c=ExitStatus.INTERRUPTED
        )
        return asyncio.run(supervisor.run())
    request = StopRequest(is_supervised=supervised)
    connection.make_default()
    search_directory_for(classes)
    set_up_django()
    found = [_find_class(each) for each in classes]
    # This comes after the imports, because a module may configure the log.
    log_to_stderr(level, "text", "", overrides=log_level is not None)
    always_print(ready_log)
    running = Worker(found, concurrency=concurrency, time_limit=time_limit)
    request.accept().add_done_callback(lambda _: running.stop())
    running.run()
    return ExitStatus.OK


def _find_class(path: str) -> type:
    found = find_named(path)
    if not isinstance(found, type):
        raise ConfigurationError(f"{path} is not a class: name one, as in shop:Cart")
    return found
