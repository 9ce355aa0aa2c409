"""docs/development/core.md: the example runs, and all events and effects are documented."""

import re
import typing
from pathlib import Path

from liferaft.raft.effects import Effect
from liferaft.raft.events import Event

MANUAL = (Path(__file__).parents[2] / "docs" / "development" / "core.md").read_text(
    encoding="utf-8"
)


def test_the_example_driver_applies_a_proposal() -> None:
    listings = re.findall(r"```python\n(.*?)```", MANUAL, re.DOTALL)
    (listing,) = [text for text in listings if "import" in text]
    names: dict[str, typing.Any] = {}
    exec(compile(listing, "docs/development/core.md", "exec"), names)  # noqa: S102 - the manual's own text

    assert [b"hello"] == names["applied"]


def test_every_event_and_every_effect_is_documented() -> None:
    for kind in (*typing.get_args(Event), *typing.get_args(Effect)):
        assert f"| `{kind.__name__}(" in MANUAL
