"""A to-do list whose node does not sync its writes, which a power cut must reveal.

Only the node's process imports this module, when it loads the class.
"""

from liferaft.recipes.todo import TodoList
from liferaft.storage.disk import SystemFile

__all__ = ["TodoList"]


def _skip_sync(file: SystemFile) -> None:
    """Report success without syncing."""


setattr(SystemFile, "sync", _skip_sync)  # noqa: B010 - mypy rejects an assignment
