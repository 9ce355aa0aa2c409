"""`Costly`: a replicated class whose queries take virtual time, for `tools.sim.faults.queries`."""

import itertools
from typing import Final

from liferaft.errors import NotYet
from liferaft.replicated.object_api import changed, depends_on, query
from liferaft.testing.sim.environment.loop import current_machine

COSTLY: Final = "Costly"
"""The name of the hosted object."""

ENDLESS_MAX: Final = 20
"""Virtual seconds after which `Costly.endless` returns after all, so that a run can fail."""


class Costly:
    """Queries that block their node for as long as the client asks."""

    def touch(self) -> None:
        """Wake the calls of `wait`."""
        changed(COSTLY)

    @query
    def report(self, seconds: float, *, holds_gil: bool = False) -> float:
        """Compute for `seconds`, and return them."""
        current_machine().compute(seconds, holds_gil=holds_gil)
        return seconds

    @query
    def wait(self, seconds: float) -> None:
        """Compute for `seconds`, and find no answer."""
        depends_on(COSTLY)
        current_machine().compute(seconds)
        raise NotYet

    @query
    def endless(self) -> None:
        """Compute until the query is interrupted."""
        for seconds in itertools.repeat(1.0, ENDLESS_MAX):
            current_machine().compute(seconds)
