"""The exception of a failed check, which knows the name of the violated property."""

from typing_extensions import override

from liferaft.errors import InvariantViolated


class PropertyViolated(InvariantViolated):
    """A check has failed. `name` is the property, such as "election safety"."""

    def __init__(self, name: str, detail: str) -> None:
        super().__init__(name, detail)
        self.name = name
        self.detail = detail

    @override
    def __str__(self) -> str:
        return f"{self.name}: {self.detail}"


def violated_property(error: object) -> str:
    """Return the name under which equal failures are grouped; for other errors, their class."""
    return error.name if isinstance(error, PropertyViolated) else type(error).__name__
