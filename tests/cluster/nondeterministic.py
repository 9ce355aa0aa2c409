"""A replicated class with a mistake: it depends on the order of a set."""


class Careless:
    """Stores words in the order in which its process iterates over a set."""

    def __init__(self) -> None:
        self._words: list[str] = []

    def put(self, words: list[str]) -> list[str]:
        """Add the words, each once, and return all words."""
        self._words += list(set(words))
        return self._words
