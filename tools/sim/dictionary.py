"""`Dictionary`: the simplest replicated class, for the simulator, the tests and the benchmarks."""

from liferaft.replicated.object_api import query


class Dictionary:
    """A dictionary with keys and values of bytes."""

    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}

    def put(self, key: bytes, value: bytes) -> None:
        """Set the value of a key."""
        self._values[key] = value

    def delete(self, key: bytes) -> bool:
        """Delete a key and return whether it existed."""
        return self._values.pop(key, None) is not None

    @query
    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None if the key does not exist."""
        return self._values.get(key)

    @query
    def size(self) -> int:
        """Return the number of keys."""
        return len(self._values)
