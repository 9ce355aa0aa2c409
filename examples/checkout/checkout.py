"""A checkout of three steps. Each step is a timer, which is committed with the step before it."""

from services import request

import liferaft

ATTEMPTS = 3


class Checkout:
    def __init__(self) -> None:
        self.status = "new"
        self.steps: list[str] = []
        self.receipts: list[str] = []

    def start(self, item: str, cents: int) -> None:
        if self.status == "new":  # A second click on "Buy" starts nothing.
            self.status = "running"
            self.steps = [f"reserve {item}", f"charge {cents} cents", f"ship {item}"]
            liferaft.after(0, self._next_step)

    def _next_step(self) -> None:
        step = self.steps[len(self.receipts)]
        try:
            self.receipts.append(request(step, idempotency_key=liferaft.call_id()))
        except OSError:
            if liferaft.attempt() < ATTEMPTS:
                raise  # The step is repeated after a pause.
            self.cancel()
            return
        if len(self.receipts) < len(self.steps):
            liferaft.after(0, self._next_step)
        else:
            self.status = "shipped"

    def cancel(self) -> bool:
        if self.status == "running":
            self.status = "cancelled"
            liferaft.cancel_timer(self._next_step)
            # A step without a receipt may have happened too, so it is also undone. Each step has
            # its own timer, so that a service that is down does not hold up the others.
            for step in reversed(self.steps[: len(self.receipts) + 1]):
                liferaft.after(0, self._undo, step)
        return self.status == "cancelled"

    def _undo(self, step: str) -> None:
        self.receipts.append(request(f"undo {step}", idempotency_key=liferaft.call_id()))

    @liferaft.query
    def result(self) -> tuple[str, list[str]]:
        if self.status in ("new", "running"):
            raise liferaft.NotYet
        return self.status, self.receipts
