"""A checkout of three steps. Each step is a timer, which is committed with the step before it."""

from services import request

import liferaft


class Checkout:
    def __init__(self) -> None:
        self.item: str | None = None
        self.receipts: list[str] = []

    def start(self, item: str, cents: int) -> None:
        if self.item is None:  # A second click on "Buy" starts nothing.
            self.item = item
            liferaft.after(0, self._reserve, cents)

    def _reserve(self, cents: int) -> None:
        self.receipts.append(request(f"reserve {self.item}", idempotency_key=liferaft.call_id()))
        liferaft.after(0, self._charge, cents)

    def _charge(self, cents: int) -> None:
        self.receipts.append(request(f"charge {cents} cents", idempotency_key=liferaft.call_id()))
        liferaft.after(0, self._ship)

    def _ship(self) -> None:
        self.receipts.append(request(f"ship {self.item}", idempotency_key=liferaft.call_id()))

    @liferaft.query
    def result(self) -> list[str]:
        if len(self.receipts) < 3:
            raise liferaft.NotYet
        return self.receipts
