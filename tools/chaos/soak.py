"""Runs rounds of faults, crash-point sweeps and power cuts for a given time."""

from pathlib import Path
from typing import Final

import msgspec

from tools.chaos.options import ChaosOptions
from tools.chaos.power import PowerCuts, PowerOptions, PowerReport
from tools.chaos.progress import Progress
from tools.chaos.report import Report, SoakReport
from tools.chaos.requirements import Requirement, missing_requirements
from tools.chaos.run import run_rounds
from tools.chaos.sweep import ALL, Sweep, SweepOptions, SweepReport, calls_of

ROUNDS_SHARE: Final = 0.5
"""The share of the time for rounds. Sweeps and power cuts share the rest."""

POINTS_PER_SECOND: Final = 2.0
"""The approximate number of crash points that one core tests per second.

The estimate is high, so that a sweep does not run out of points.
"""


class Soak:
    """One soak run in a directory."""

    def __init__(self, options: ChaosOptions, directory: Path, progress: Progress) -> None:
        self._options = options
        self._directory = directory
        self._progress = progress
        self._share = options.seconds * (1 - ROUNDS_SHARE) / 4
        self._skipped: dict[str, str] = {}

    async def run(self) -> SoakReport:
        """Run all parts that this machine supports; raises `ToolFailed`."""
        seconds = self._options.seconds * ROUNDS_SHARE
        rounds = await run_rounds(
            msgspec.structs.replace(self._options, seconds=seconds),
            self._directory / "rounds",
            self._progress,
        )
        sweeps = [
            await self._sweep(has_power_cuts=has_power_cuts)
            for has_power_cuts in (False, True)
            if self._can(
                "the crash-point sweep" + (" with power cuts" if has_power_cuts else ""),
                (Requirement.STRACE, Requirement.LOOP) if has_power_cuts else (Requirement.STRACE,),
            )
        ]
        power = [
            await self._cut_power(all_nodes=all_nodes)
            for all_nodes in (False, True)
            if self._can(
                f"power cuts of {'all nodes' if all_nodes else 'one node'}", (Requirement.LOOP,)
            )
        ]
        parts: tuple[Report, ...] = (rounds, *sweeps, *power)
        return SoakReport(
            is_ok=all(part.is_ok for part in parts),
            rounds=rounds,
            sweeps=tuple(sweeps),
            power=tuple(power),
            skipped=self._skipped,
        )

    def _can(self, name: str, needs: tuple[Requirement, ...]) -> bool:
        reason = missing_requirements(needs)
        if reason:
            self._skipped[name] = reason
            self._progress.log(0.0, f"not tried: {name}, because {reason}")
        return not reason

    async def _sweep(self, *, has_power_cuts: bool) -> SweepReport:
        options = SweepOptions(
            calls_of([ALL]),
            points_max=max(1, round(self._share * POINTS_PER_SECOND)),
            has_power_cuts=has_power_cuts,
            seed=self._options.seed,
            seconds=self._share,
        )
        name = "sweep-with-power-cuts" if has_power_cuts else "sweep"
        return await Sweep(options, self._directory / name, self._progress.log).run()

    async def _cut_power(self, *, all_nodes: bool) -> PowerReport:
        options = PowerOptions(
            cuts=10**9, all_nodes=all_nodes, seed=self._options.seed, seconds=self._share
        )
        name = "power-of-all" if all_nodes else "power-of-one"
        return await PowerCuts(options, self._directory / name, self._progress.log).run()
