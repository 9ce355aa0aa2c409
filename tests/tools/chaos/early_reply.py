"""A to-do list whose node answers before a write is on disk.

Only the node's process imports this module, when it loads the class.
"""

from liferaft.cluster.engine.driver import Driver
from liferaft.raft.effects import Persist
from liferaft.recipes.todo import TodoList

__all__ = ["TodoList"]

_persist = Driver._persist
_stored = Driver._stored


def _persist_and_report_stored(driver: Driver, effect: Persist) -> None:
    _persist(driver, effect)
    _stored(driver, effect.mark)


def _ignore_stored(driver: Driver, mark: int) -> None:
    """Ignore the completion of the write, which has already been reported as stored."""


setattr(Driver, "_persist", _persist_and_report_stored)  # noqa: B010 - mypy rejects an assignment
setattr(Driver, "_stored", _ignore_stored)  # noqa: B010 - as above
