"""The replicated state of the application."""

import liferaft


class Tickets:
    """Gives each buyer one ticket. Every node has a copy of this object."""

    def __init__(self) -> None:
        self._numbers: dict[str, int] = {}

    def buy(self, buyer: str) -> int:
        """Return the number of the buyer's ticket. A repeated request gets the same number."""
        return self._numbers.setdefault(buyer, len(self._numbers) + 1)

    @liferaft.query
    def sold(self) -> dict[str, int]:
        """Return the ticket of each buyer."""
        return self._numbers
