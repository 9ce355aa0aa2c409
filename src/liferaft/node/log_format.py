"""The log of a node's processes on stderr, as text or as JSON."""

import datetime as dt
import json
import logging
import sys
from typing import Final

from typing_extensions import override

from liferaft.rpc.wire.exceptions import make_printable

TEXT_FORMAT: Final = "%(asctime)s %(levelname)s %(name)s: %(message)s"


def log_to_stderr(level: int | str, log_format: str, node_id: str) -> None:
    """Configure the root logger. `log_format` is "text" or "json"."""
    handler = logging.StreamHandler(sys.stderr)
    is_json = log_format == "json"
    handler.setFormatter(_JsonFormatter(node_id) if is_json else logging.Formatter(TEXT_FORMAT))
    if not is_json:
        handler.addFilter(make_printable)
    logging.basicConfig(level=level, handlers=[handler])
    # By default, `dictConfig` in a user's module disables all loggers that exist at that time.
    for name, logger in list(logging.root.manager.loggerDict.items()):
        if name.partition(".")[0] == "liferaft" and isinstance(logger, logging.Logger):
            logger.disabled = False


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
