"""The log of a node on stderr, as text or as JSON."""

import datetime as dt
import json
import logging
import sys
from typing import Final, TextIO

from typing_extensions import override

from liferaft.rpc.wire.exceptions import make_printable
from liferaft.system.systemd import with_journal_priority

TEXT_FORMAT: Final = "%(asctime)s %(levelname)s %(name)s: %(message)s"


def log_to_stderr(
    level: int | str, log_format: str, node_id: str, *, overrides: bool = False
) -> None:
    """Configure the root logger. `log_format` is "text" or "json"; see `log_to`."""
    log_to(_stderr_handler(log_format, node_id), level, overrides=overrides)


def always_print(logger: logging.Logger) -> None:
    """Print the records of one logger on stderr, however the other loggers are configured."""
    logger.setLevel(logging.INFO)
    logger.handlers = [_stderr_handler("text", "")]
    logger.propagate = False
    # `logging.disable` stores its level in the manager that all other loggers share.
    logger.manager = logging.Manager(logging.root)


def log_to(handler: logging.Handler, level: int | str, *, overrides: bool) -> None:
    """Give the root logger a handler and a level, unless a module has configured it.

    With `overrides`, the level applies nevertheless, and the module's handlers stay.
    """
    root = logging.root
    logging.basicConfig(level=level, handlers=[handler])
    if overrides:
        logging.disable(logging.NOTSET)
        root.setLevel(level)
        # A second handler for the same stream would print each line twice.
        stream = getattr(handler, "stream", handler)
        same = [each for each in root.handlers if getattr(each, "stream", each) is stream]
        if same:
            same[0].setLevel(logging.NOTSET)
        else:
            root.addHandler(handler)
    for name, logger in list(root.manager.loggerDict.items()):
        if name.partition(".")[0] == "liferaft" and isinstance(logger, logging.Logger):
            # By default, `dictConfig` in a user's module disables all loggers that exist.
            logger.disabled = False
            if overrides:
                logger.setLevel(logging.NOTSET)


def _stderr_handler(log_format: str, node_id: str) -> logging.Handler:
    handler = _StderrHandler(sys.stderr)
    is_json = log_format == "json"
    handler.setFormatter(_JsonFormatter(node_id) if is_json else logging.Formatter(TEXT_FORMAT))
    if not is_json:
        handler.addFilter(make_printable)
    return handler


class _StderrHandler(logging.StreamHandler[TextIO]):
    @override
    def format(self, record: logging.LogRecord) -> str:
        return with_journal_priority(super().format(record), record.levelno)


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
        if event := getattr(record, "event", None):  # a `NodeEvent`, from the `EventLog`
            fields |= {"kind": event.kind, "facts": event.facts}
        if record.exc_info:
            fields["exception"] = self.formatException(record.exc_info)
        return json.dumps(fields)
