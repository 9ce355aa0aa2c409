"""`Playground`: advances a run, goes back in it, and follows a lesson."""

from collections import deque
from collections.abc import Callable
from typing import Final, Literal, Self

from msgspec.structs import replace

from liferaft.errors import ConfigurationError
from liferaft.recipes.todo import TodoList
from liferaft.testing.sim.report.timeline import PageData, RunSummary, page_data
from liferaft_playground.actions import SECONDS_MAX, Action, Run, StopTimers
from liferaft_playground.lessons import Guide, lesson_of
from liferaft_playground.picture import Picture, picture_of
from liferaft_playground.simulation import Simulation

SEARCH_SECONDS: Final = {"event": 1.0, "election": 5.0}
"""The virtual time after which `Playground.step` gives up."""


class Playground:
    """A simulated cluster of `cls` with three clients, at the end of `run`. Close it after use.

    The same calls give the same result in every process. All times are virtual seconds. Call the
    methods on one thread, without a running event loop. While a method of a run with `rule_off`
    executes, the rule is off for all nodes of this process.

    Raises `ConfigurationError` if the run is not possible or the class cannot be replicated.
    """

    def __init__(self, run: Run = Run(), cls: type = TodoList) -> None:  # noqa: B008 - it is frozen
        self._cls = cls
        self.guide: Guide | None = None
        """The progress of the lesson; None in free play."""
        # The actions after the present time, and the timeline with them, after going back.
        self._future: deque[tuple[float, Action]] = deque()
        self._furthest: PageData | None = None
        self._replay(run)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop the nodes and the clients."""
        self._simulation.close()

    @property
    def now(self) -> float:
        """The virtual time."""
        return self._simulation.now

    @property
    def run(self) -> Run:
        """The run that reproduces the present moment."""
        if self.guide is not None:
            return replace(self._base, step=len(self.guide.continued_at), time=self.now)
        return replace(self._free_run(), actions=(*self._simulation.performed, *self._future))

    def picture(self) -> Picture:
        """Return the state of the nodes, clients and messages."""
        return picture_of(self._simulation)

    def timeline(self) -> PageData:
        """Return the roles and failures of the nodes, also those after the present time."""
        if self._furthest is not None and self._furthest.end > self.now:
            return self._furthest
        log, roles = self._simulation.world.fault_log, self._simulation.story.roles
        return page_data(RunSummary(self._base.seed, ""), roles, log, end=self.now)

    def act(self, action: Action) -> None:
        """Perform an action now. This ends a lesson, and forgets all later actions.

        Raises `ConfigurationError`, and changes nothing, if the action is not possible.
        """
        self._simulation.perform(action)
        self._furthest = None
        self._future.clear()
        if isinstance(action, StopTimers):
            self.guide = None
        self.leave_lesson()

    def advance(self, seconds: float) -> None:
        """Let time pass. A lesson stops earlier, at its next text."""
        self._advance(self.now + seconds)

    def step(self, until: Literal["event", "election"] = "event") -> None:
        """Advance to the next sentence of the story, or to the next candidate."""
        story = self._simulation.story

        def count() -> int:
            return story.count if until == "event" else story.elections

        before = count()
        self._advance(self.now + SEARCH_SECONDS[until], lambda: count() > before)

    def seek(self, time: float) -> None:
        """Go to a time. Going back replays the run from its seed, and keeps the later actions."""
        if time >= self.now:
            self._advance(time)
        elif self.guide is not None:
            step = sum(each < time for each in self.guide.continued_at)
            self._restart(replace(self.run, step=step, time=time))
        else:
            self._furthest = self.timeline()
            self._restart(replace(self.run, time=time))

    def turn_page(self, by: Literal[-1, 1]) -> None:
        """In a lesson, continue after the present text, or go back to the previous one."""
        if self.guide is None:
            raise ConfigurationError("no lesson is open")
        if by < 0:
            self._restart(replace(self.run, step=max(0, self.run.step - 1), time=SECONDS_MAX))
        else:
            self._advance(SECONDS_MAX)
            self.guide.proceed()

    def leave_lesson(self) -> None:
        """Continue from the present moment in free play, with running election timers."""
        if self.guide is not None and self._simulation.are_timers_stopped:
            self._simulation.perform(StopTimers(is_stopped=False))
        self.guide = None

    def as_test(self) -> str:
        """Return the source of a pytest test that repeats the run and checks its safety."""
        performed = self._simulation.performed
        names = sorted({type(action).__name__ for _, action in performed})
        arguments = [repr(replace(self._free_run(), time=0.0))]
        head = ["from liferaft_playground import Playground, Run"]
        if names:
            head.append(f"from liferaft_playground.actions import {', '.join(names)}")
        if self._cls is not TodoList:
            # Inside the test, a variable could hide the module.
            module = self._cls.__module__
            head = [f"import {module}", *head, f"\nCLASS = {module}.{self._cls.__qualname__}"]
            arguments.append("CLASS")
        steps, previous = [], None
        for time, action in performed:
            if time != previous:
                steps.append(f"playground.seek({time!r})")
            steps.append(f"playground.act({action!r})")
            previous = time
        steps += [f"playground.seek({self.now!r})", "picture = playground.picture()"]
        lines = [
            "# Run this test with the version of liferaft that exported it.",
            *head,
            "\n\ndef test_no_write_is_lost_or_executed_twice() -> None:",
            f"    with Playground({', '.join(arguments)}) as playground:",
            *(f"        {step}" for step in steps),
            "\n    assert (picture.writes.lost, picture.writes.executed_twice) == (0, 0)",
            "    assert picture.violations == {}\n",
        ]
        return "\n".join(lines)

    def _free_run(self) -> Run:
        base = self._base
        return Run(seed=base.seed, size=base.size, rule_off=base.rule_off, time=self.now)

    def _restart(self, run: Run) -> None:
        self.close()
        self._replay(run)

    def _replay(self, run: Run) -> None:
        lesson = lesson_of(run, self._cls) if run.lesson else None
        self._base = replace(run, size=lesson.size, seed=lesson.seed, actions=()) if lesson else run
        self._simulation = Simulation(self._base, self._cls)
        self._future = deque(() if lesson else run.actions)
        try:
            if lesson is not None:
                self.guide = Guide(lesson, self._simulation)
                self._advance(SECONDS_MAX)
                for _ in range(run.step):
                    self.turn_page(1)
            self._advance(run.time)
        except ConfigurationError as error:
            self.close()
            raise ConfigurationError(
                f"this run cannot be repeated, perhaps because it used other code: {error}"
            ) from error

    def _advance(self, end: float, is_due: Callable[[], bool] = lambda: False) -> None:
        simulation, future, end = self._simulation, self._future, min(end, SECONDS_MAX)
        if self.guide is not None:
            self.guide.run_until(end, is_due)
            return
        while future and future[0][0] <= end:
            simulation.run_until(future[0][0], is_due)
            if simulation.now < future[0][0]:
                return
            simulation.perform(future.popleft()[1])
        simulation.run_until(end, is_due)
