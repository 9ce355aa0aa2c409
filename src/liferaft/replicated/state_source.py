"""The interface `StateSource`, through which an operator reads the state of a hosted object.

`state_tree` implements it. Clients import only this module, and so none of a node's code.
"""

from typing import Final, Protocol

import msgspec

from liferaft.cluster.admin.interface import ADMIN_ROLE
from liferaft.rpc.schema.decorators import idempotent, role

STATE_OBJECT: Final = "_state"


class StateItem(msgspec.Struct, frozen=True):
    """An attribute, a key or an element. `size` is the number of its own children.

    The children of a long text are its pieces, each labelled with its position.
    """

    label: str
    text: str
    size: int


class StatePage(msgspec.Struct, frozen=True):
    """Some children of a value, and the number of all its children."""

    items: list[StateItem]
    size: int


@role(ADMIN_ROLE)
class StateSource(Protocol):
    """The remote object through which an operator reads the state on one node."""

    @idempotent
    async def page(self, name: str, path: list[int], start: int) -> StatePage:
        """Return the children of a value in the object `name`, from the position `start` on.

        `path` has the position of a child for each level, and is empty for the object itself.
        """
