"""The options of a run of liferaft's own workloads."""

from typing import Literal

from typing_extensions import override

from liferaft.testing.sim.options import SimulationOptions
from tools.sim.checks.blobs import BLOB_MARKS

Recipe = Literal["all", "coordination", "kv", "queue", "schedule", "limiter", "counter", "actors"]


class OwnOptions(SimulationOptions, frozen=True, kw_only=True):
    """The options of `python -m tools.sim`. Without a `recipe`, a run has `BuiltinWorkload`.

    With `burst=0`, about half of the runs have bursts of up to 20 calls; calm runs and runs of a
    recipe have none. `changes` also selects the runs that change the hosted code. With
    `older_copy`, a run is that of `tools.sim.older_copy`.
    """

    burst: int = 0
    recipe: Recipe | None = None
    older_copy: bool = False

    @property
    @override
    def program(self) -> tuple[str, ...]:
        return "python", "-m", "tools.sim"

    @property
    @override
    def known_marks(self) -> tuple[str, ...]:
        if self.older_copy:
            return ()
        marks = super().known_marks
        return (*marks, *BLOB_MARKS) if self.has_blobs else marks

    @property
    def has_blobs(self) -> bool:
        """Whether the nodes keep values on disk, as they do for actors."""
        return self.recipe in ("actors", "all")
