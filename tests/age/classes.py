"""The replicated class, the actor and the served class of the age run."""

from collections.abc import Callable, Iterator

import liferaft


class Seats:
    def __init__(self) -> None:
        self.held: dict[str, float] = {}

    def hold(self, seat: str, seconds: float) -> None:
        if seat in self.held:
            raise ValueError(f"{seat} is taken")
        self.held[seat] = seconds
        liferaft.after(seconds, self.free, seat)

    def free(self, seat: str) -> None:
        liferaft.cancel_timer(self.free, seat)
        del self.held[seat]

    @liferaft.query
    def is_held(self, seat: str) -> bool:
        return seat in self.held


class Cart:
    def __init__(self) -> None:
        self.text = ""

    def fill(self, size: int, seconds: float) -> None:
        self.text = "x" * size
        liferaft.after(seconds, self.end)

    def end(self) -> None:
        liferaft.delete_actor()

    @liferaft.query
    def size(self) -> int:
        return len(self.text)


class Lot:
    def bid(self, notify: Callable[[int], None]) -> None:
        notify(1)


@liferaft.concurrent
class Auction:
    def lot(self) -> Lot:
        return Lot()

    def price(self) -> int:
        return 1

    def prices(self) -> Iterator[int]:
        # A server frees the cycles of a long stream only at a full collection. Its memory would
        # then rise and fall in periods that are longer than a window of the verdict.
        yield from range(10)
