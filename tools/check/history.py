"""`Operation`: what a client requested, the result, and when. A history is a list of operations."""

import math
from typing import Final

import msgspec

Value = str | int | None
"""The value of a key. None means that the key is missing, which differs from an empty string."""

FUNCTIONS: Final = ("get", "put", "append", "delete", "cas")


class Operation(msgspec.Struct, frozen=True):
    """One call on one key. A history must omit calls that are known not to have been executed.

    function   argument     result
    get        ignored      the value
    put        the value    ignored
    append     a string     ignored; it creates a missing key
    delete     ignored      whether the key existed, or None if the store does not say
    cas        (old, new)   whether the value was `old`, and has been replaced by `new`

    The times may have any unit. If one operation is invoked at the exact time at which another
    returns, they are concurrent.
    """

    process: int | str
    function: str
    argument: Value | tuple[Value, Value]
    result: Value
    invoked_at: float
    returned_at: float | None
    """None if the outcome is unknown. The result is then ignored, and the operation may take effect
    at any time after its invocation, or never."""
    key: str = ""

    def __post_init__(self) -> None:
        if self.function not in FUNCTIONS:
            raise ValueError(f"{self} must have one of the functions {FUNCTIONS}")
        if math.isnan(self.invoked_at) or math.isnan(self.end):
            raise ValueError(f"{self} has a time that is not a number")
        if self.end < self.invoked_at:
            raise ValueError(f"{self} has returned before it was invoked")
        if (self.function == "cas") != isinstance(self.argument, tuple):
            raise ValueError(f"{self} must have the argument (old, new) if and only if it is a cas")

    @property
    def end(self) -> float:
        """The latest time at which the operation can take effect."""
        return math.inf if self.returned_at is None else self.returned_at

    @property
    def written(self) -> Value:
        """The value that a put or a cas writes, or the text that an append adds; otherwise None."""
        if isinstance(self.argument, tuple):
            return self.argument[1]
        return self.argument if self.function in ("put", "append") else None

    @property
    def is_read(self) -> bool:
        """Whether the operation has certainly left the value as it was."""
        has_refused = self.returned_at is not None and self.result is False
        return self.function == "get" or (self.function in ("cas", "delete") and has_refused)
