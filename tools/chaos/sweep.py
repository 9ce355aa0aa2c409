"""Crash-point sweeps: kill a node at each of its disk operations.

For each point, a script adds items in a new directory, in a process under strace, and is killed
with SIGKILL before its N-th call. With `has_power_cuts`, its file system also loses its power. Then
the node must start with all acknowledged items, once and in order, and at most one unacknowledged
item. It must accept another item, and still have that after a further start.
"""

import asyncio
import shutil
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import msgspec

from liferaft.errors import ConfigurationError, LiferaftError
from liferaft.node.child import ChildProcess
from liferaft.recipes.todo import Item
from liferaft.storage.disk import SystemDisk
from tools.chaos.loop_disk import LoopDisk
from tools.chaos.single_node import ScriptOptions, single_node, text_of
from tools.chaos.strace import Injection, Trace

CALLS: Final[dict[str, tuple[str, ...]]] = {
    "write": ("pwrite64", "write", "pwritev"),
    "fdatasync": ("fdatasync", "fsync"),
    "rename": ("rename", "renameat", "renameat2", "unlink", "unlinkat", "mkdir", "mkdirat"),
    "truncate": ("ftruncate", "fallocate"),
    "open": ("openat",),
}
"""The names of the sweeps, and the system calls of each, which change the contents of a disk."""

ALL: Final = "all"

AGAIN_EVERY: Final = 4
"""At one in `AGAIN_EVERY` points, the recovering process is killed, too."""


class CrashPoint(msgspec.Struct, frozen=True):
    """Kills the process before its `number`-th `call`, counted from 1.

    If `again` is not 0, the recovering process is killed as well, before its `again`-th `call`.
    """

    call: str
    number: int
    again: int = 0

    def __str__(self) -> str:
        """Return a readable description of the point."""
        again = f", again at {self.call} {self.again} of the recovery" if self.again else ""
        return f"{self.call} {self.number}{again}"


def calls_of(names: Sequence[str]) -> tuple[str, ...]:
    """Return the system calls for names of `CALLS` or "all"; raises `ConfigurationError`."""
    for name in names:
        if name != ALL and name not in CALLS:
            raise ConfigurationError(
                f"there is no sweep of {name!r}: give {', '.join((*CALLS, ALL))}"
            )
    chosen = CALLS if ALL in names else {name: CALLS[name] for name in names}
    return tuple(call for calls in chosen.values() for call in calls)


def plan(
    counts: Mapping[str, int],
    recovery_counts: Mapping[str, int],
    *,
    points_max: int,
    offset: int = 0,
) -> tuple[CrashPoint, ...]:
    """Return all points of a script, or `points_max` evenly spread ones.

    If not all points are returned, a different `offset` selects different points. `counts` has the
    number of system calls of each kind in the script, and `recovery_counts` those in a recovery.
    """
    every = [(call, number) for call in sorted(counts) for number in range(1, counts[call] + 1)]
    count = min(len(every), points_max)
    places = (position * len(every) // count + offset for position in range(count))
    chosen = [every[place % len(every)] for place in places]
    return tuple(
        CrashPoint(call, number, _again(position, recovery_counts.get(call, 0)))
        for position, (call, number) in enumerate(chosen, start=1)
    )


def _again(position: int, recovery_count: int) -> int:
    if recovery_count == 0 or position % AGAIN_EVERY:
        return 0
    return 1 + (position // AGAIN_EVERY) % recovery_count


PROBLEMS_MAX: Final = 10
"""A sweep stops after this many problems."""

KILLED: Final = -9


PROGRAM: Final = (sys.executable, "-m", "tools.chaos.single_node")


class SweepOptions(msgspec.Struct, frozen=True):
    """The points of a sweep: all or `points_max`, chosen by `seed`.

    `seconds` is 0 for no time limit.
    """

    calls: tuple[str, ...]
    operations: int = 500
    points_max: int = 10_000
    has_power_cuts: bool = False
    seed: int = 0
    seconds: float = 0.0


class SweepReport(msgspec.Struct, frozen=True):
    """The result of a sweep; times in seconds.

    `calls` is the number of system calls of each kind in the script, and `points` the number of
    planned kills. `kills` and `second_kills` count the kills that took effect. If the script
    ends before a planned call, it runs again and is killed at its last call of that kind.
    """

    is_ok: bool
    problems: tuple[str, ...]
    operations: int
    calls: dict[str, int]
    points: int
    kills: int
    second_kills: int
    power_cuts: int
    acknowledged: int
    seconds: float


class Sweep:
    """One sweep in a directory.

    The data of a failed point is kept there as it was after the crash.
    """

    def __init__(
        self,
        options: SweepOptions,
        directory: Path,
        log: Callable[[float, str], None],
        *,
        program: Sequence[str] = PROGRAM,
    ) -> None:
        self._options = options
        self._directory = directory
        self._log = log
        self._program = program
        self._place = directory / "disk"
        self._data = self._place / "n1"
        self._disk: LoopDisk | None = None
        self._problems: list[str] = []
        self._kills = self._second_kills = self._power_cuts = self._acknowledged = 0

    async def run(self) -> SweepReport:
        """Run the sweep, and return its report; raises `ToolFailed`."""
        loop = asyncio.get_running_loop()
        began_at = loop.time()
        with ExitStack() as stack:
            self._place.mkdir(parents=True, exist_ok=True)
            if self._options.has_power_cuts:
                self._disk = LoopDisk(self._place)
                stack.callback(self._disk.close)
                self._disk.make()
            counts, recovery_counts = await self._survey()
            points = plan(
                counts,
                recovery_counts,
                points_max=self._options.points_max,
                offset=self._options.seed,
            )
            self._log(0.0, f"the script makes {_in_words(counts)}: {len(points)} points to kill at")
            for number, point in enumerate(points, start=1):
                await self._try(point)
                elapsed = loop.time() - began_at
                self._log_progress(elapsed, number, len(points))
                if len(self._problems) >= PROBLEMS_MAX or 0 < self._options.seconds < elapsed:
                    break
        return self._report(counts, len(points), loop.time() - began_at)

    def _log_progress(self, elapsed: float, number: int, total: int) -> None:
        if number % 100 == 0 or number == total:
            self._log(elapsed, f"{number} of {total} points, {len(self._problems)} problems")

    def _report(self, counts: Mapping[str, int], points: int, seconds: float) -> SweepReport:
        if not self._kills:
            self._problems.append("no crash point was reached, so nothing was tested")
        return SweepReport(
            is_ok=not self._problems,
            problems=tuple(self._problems),
            operations=self._options.operations,
            calls=dict(counts),
            points=points,
            kills=self._kills,
            second_kills=self._second_kills,
            power_cuts=self._power_cuts,
            acknowledged=self._acknowledged,
            seconds=seconds,
        )

    async def _survey(self) -> tuple[Mapping[str, int], Mapping[str, int]]:
        """Count the system calls of the whole script, and those of a restart without writes."""
        injection = Injection(self._options.calls)
        self._clear()
        _, _, counts = await self._run_script(injection, operations=self._options.operations)
        _, _, recovery_counts = await self._run_script(injection, operations=0)
        return counts, recovery_counts

    async def _try(self, point: CrashPoint) -> None:
        """Kill the script at this point, and record the problems after its recovery."""
        self._clear()
        kill = Injection((point.call,), "signal=SIGKILL", point.number)
        operations = self._options.operations
        acknowledged, status, counts = await self._run_script(kill, operations=operations)
        problems = _check_script(acknowledged, status)
        self._acknowledged += len(acknowledged)
        if status == KILLED:
            self._kills += 1
            await self._cut_power()
            if point.again:
                problems += await self._kill_recovery(point)
        evidence = self._directory / f"killed-at-{point.call}-{point.number}"
        if self._data.exists():
            shutil.copytree(self._data, evidence)
        problems += await self._check_log(len(acknowledged))
        if problems:
            self._problems += [f"killed at {point}: {problem}" for problem in problems]
        else:
            shutil.rmtree(evidence, ignore_errors=True)
        made = counts.get(point.call, 0)
        if status == 0 and 0 < made < point.number:
            # Some calls depend on time: for example, the node checks its directory twice a second.
            # This run made fewer calls than the counted one, so kill the script at its last call.
            await self._try(msgspec.structs.replace(point, number=made))

    async def _kill_recovery(self, point: CrashPoint) -> list[str]:
        kill = Injection((point.call,), "signal=SIGKILL", point.again)
        _, status, _ = await self._run_script(kill, operations=0)
        if status == KILLED:
            self._second_kills += 1
            await self._cut_power()
        return _check_script((), status)

    async def _run_script(
        self, injection: Injection, *, operations: int
    ) -> tuple[Sequence[int], int, Mapping[str, int]]:
        """Return the acknowledged items, the exit status, and the number of system calls."""
        options = ScriptOptions(str(self._data), operations)
        encoded = msgspec.json.encode(options).decode()
        child = await ChildProcess.start(
            (*self._program, encoded),
            log=self._directory / "script.log",
        )
        try:
            thread = int(await child.read_line())
            output = self._directory / "trace"
            trace = await Trace.attach(thread, injection, output, has_threads=False)
            child.write_line("go")
            acknowledged = [int(line) async for line in child.lines()]
            status = await child.wait()
            await trace.wait_ended()
            return acknowledged, status, trace.counts()
        finally:
            await child.kill()

    async def _check_log(self, acknowledged: int) -> list[str]:
        """Open the log twice, add an item each time, and return the problems."""
        disk = SystemDisk()
        try:
            least, most = acknowledged, acknowledged + 1
            for _ in range(2):
                async with single_node(self._data, disk) as todo:
                    items = await todo.items()
                    problems = check_items(items, least=least, most=most)
                    if problems:
                        return problems
                    await todo.add(text_of(len(items) + 1))
                    least = most = len(items) + 1
        except LiferaftError as error:
            return [f"{type(error).__name__}: {error}"]
        finally:
            await disk.close()
        return []

    def _clear(self) -> None:
        shutil.rmtree(self._data, ignore_errors=True)
        # A power cut before the script's first sync could restore the removed directory.
        SystemDisk().sync_directory(str(self._place))

    async def _cut_power(self) -> None:
        if self._disk is not None:
            self._disk.cut_power()
            await self._disk.unmount_when_unused()
            self._disk.mount()
            self._power_cuts += 1


def check_items(items: Sequence[Item], *, least: int, most: int) -> list[str]:
    """Check that the list has items 1 to n, with `least` <= n <= `most`; return the problems."""
    found = [(item.id, item.text) for item in items]
    wanted = [(number, text_of(number)) for number in range(1, len(items) + 1)]
    problems: list[str] = []
    if len(items) < least:
        problems.append(f"{least} items were acknowledged, and {len(items)} are there")
    if len(items) > most:
        problems.append(f"{most} items were added at most, and {len(items)} are there")
    if found != wanted:
        wrong = next(pair for pair in zip(found, wanted, strict=True) if pair[0] != pair[1])
        problems.append(f"the list has {wrong[0]} where {wrong[1]} was added")
    return problems


def _check_script(acknowledged: Sequence[int], status: int) -> list[str]:
    problems: list[str] = []
    if status not in (0, KILLED):
        problems.append(f"the process ended with status {status}: see script.log")
    if list(acknowledged) != list(range(1, len(acknowledged) + 1)):
        problems.append(f"the items were acknowledged as {list(acknowledged)}")
    return problems


def _in_words(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{count} {call}" for call, count in sorted(counts.items()))
