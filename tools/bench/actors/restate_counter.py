"""The counter as a virtual object of Restate. granian serves `APP`."""

from typing import Any, Final

import restate  # type: ignore[import-not-found]  # installed on demand


async def add(context: Any, amount: int) -> int:
    """Add to the number, and return it."""
    value: int = (await context.get("value") or 0) + amount
    context.set("value", value)
    return value


_COUNTER: Final = restate.VirtualObject("Counter")
_COUNTER.handler()(add)
APP: Final = restate.app([_COUNTER])
