"""An `ActorStore` that measures the CPU time of its methods."""

import functools
import os
from collections.abc import Callable
from time import thread_time
from typing import Any, Final

from liferaft.actors import store

LOG_PREFIX: Final = "longest method: "

_METHODS: Final = (
    *("submit", "answers", "turns", "commit", "delete", "remove_dead", "dead_letters", "keys"),
    *("sizes", "status", "_run_sweep", "_remove_client", "_remove_worker", "_expire_worker"),
)

longest: Final[dict[str, float]] = {}
"""The seconds of the longest call of each method in this process."""


class TimedStore(store.ActorStore):
    """Notes the times in `longest`."""

    def _note_longest(self, name: str, seconds: float) -> None:
        longest[name] = seconds


class ActorStore(TimedStore):
    """Also writes the times to the log of its node. Clients find the store by this name."""

    def _note_longest(self, name: str, seconds: float) -> None:
        super()._note_longest(name, seconds)
        os.write(2, f"{LOG_PREFIX}{name} {seconds}\n".encode())


def _timed(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    def timed(self: TimedStore, *args: Any, **kwargs: Any) -> Any:
        began = thread_time()
        try:
            return method(self, *args, **kwargs)
        finally:
            if (seconds := thread_time() - began) > longest.get(method.__name__, 0.0):
                self._note_longest(method.__name__, seconds)

    return timed


for _name in _METHODS:
    setattr(TimedStore, _name, _timed(getattr(TimedStore, _name)))
