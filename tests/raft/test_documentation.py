"""docs/development/core.md: the example runs."""

import re
import typing
from pathlib import Path

MANUAL = (Path(__file__).parents[2] / "docs" / "development" / "core.md").read_text(
    encoding="utf-8"
)


def test_the_example_driver_applies_a_proposal() -> None:
    listings = re.findall(r"```python\n(.*?)```", MANUAL, re.DOTALL)
    (listing,) = [text for text in listings if "import" in text]
    names: dict[str, typing.Any] = {}
    exec(compile(listing, "docs/development/core.md", "exec"), names)  # noqa: S102 - the manual's own text

    assert [b"hello"] == names["applied"]
