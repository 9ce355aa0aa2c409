"""The JSON interface between the page and a `Playground`: one request, one answer."""

from typing import Annotated, Final, Literal

import msgspec

from liferaft.errors import ConfigurationError, LiferaftError
from liferaft.recipes.todo import TodoList
from liferaft.testing.sim.report.timeline import PageData
from liferaft_playground.actions import SECONDS_MAX, Action, Run, Time
from liferaft_playground.control import Playground
from liferaft_playground.lessons import LESSONS, LessonView
from liferaft_playground.picture import Picture


class _Request(msgspec.Struct, frozen=True, tag=True, forbid_unknown_fields=True):
    """In JSON, the field `type` has the name of the class."""


class Open(_Request, frozen=True):
    """Replace the playground by a run, or by the run of a link. By default, begin the lessons."""

    run: Run | str | None = None


class Act(_Request, frozen=True):
    """See `Playground.act`."""

    action: Action


class Advance(_Request, frozen=True):
    """See `Playground.advance`."""

    seconds: Annotated[float, msgspec.Meta(ge=0, le=5)]


class Step(_Request, frozen=True):
    """See `Playground.step`."""

    until: Literal["event", "election"]


class Seek(_Request, frozen=True):
    """See `Playground.seek`."""

    time: Time


class TurnPage(_Request, frozen=True):
    """See `Playground.turn_page`."""

    by: Literal[-1, 1]


class Leave(_Request, frozen=True):
    """See `Playground.leave_lesson`."""


class Export(_Request, frozen=True):
    """See `Playground.as_test`."""


_decode: Final = msgspec.json.Decoder(
    Open | Act | Advance | Step | Seek | TurnPage | Leave | Export
).decode


class Answer(msgspec.Struct, frozen=True):
    """The state after a request. `lessons` has their titles, and `test` answers an `Export`."""

    picture: Picture
    timeline: PageData
    run: Run
    link: str
    is_at_limit: bool
    lessons: list[str]
    lesson: LessonView | None
    test: str


class Tab:
    """The playground of one browser tab."""

    def __init__(self, cls: type = TodoList) -> None:
        self._cls = cls
        self._playground: Playground | None = None

    def answer(self, request: str | bytes) -> str:
        """Execute a request in JSON; return an `Answer`, or `{"error": text}` if it was refused."""
        try:
            answer: object = self._execute(_decode(request))
        except (LiferaftError, msgspec.DecodeError, UnicodeError, RecursionError) as error:
            answer = {"error": str(error)}
        return msgspec.json.encode(answer).decode()

    def close(self) -> None:
        """Stop the playground."""
        if self._playground is not None:
            self._playground.close()

    def _execute(self, request: _Request) -> Answer:
        has_lessons = self._cls is TodoList
        if isinstance(request, Open):
            run = Run.from_link(request.run) if isinstance(request.run, str) else request.run
            opened = Playground(run or Run(lesson=int(has_lessons)), self._cls)
            self.close()
            self._playground = opened
        playground = self._playground
        if playground is None:
            raise ConfigurationError("the playground has forgotten this tab: load the page again")
        match request:
            case Act():
                playground.act(request.action)
            case Advance():
                playground.advance(request.seconds)
            case Step():
                playground.step(request.until)
            case Seek():
                playground.seek(request.time)
            case TurnPage():
                playground.turn_page(request.by)
            case Leave():
                playground.leave_lesson()
        run = playground.run
        return Answer(
            picture=playground.picture(),
            timeline=playground.timeline(),
            run=msgspec.structs.replace(run, actions=()),
            link=run.link(),
            is_at_limit=playground.now >= SECONDS_MAX,
            lessons=[lesson.title for lesson in LESSONS if has_lessons],
            lesson=None if playground.guide is None else playground.guide.view(),
            test=playground.as_test() if isinstance(request, Export) else "",
        )
