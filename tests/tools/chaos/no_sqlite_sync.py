"""An actor store whose node does not let SQLite sync, which a power cut must reveal.

Only the node's process imports this module, when it loads the class.
"""

from liferaft.actors.store import ActorStore
from liferaft.storage.blobs import sqlite

__all__ = ["ActorStore"]

vars(sqlite)["_WRITER"] += "PRAGMA synchronous = OFF;"
