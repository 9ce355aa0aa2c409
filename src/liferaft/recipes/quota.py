"""`Quota`: the limit on the memory of a recipe, so that a full object cannot end its nodes.

A quota is a part of the replicated state, and a command changes it. With a setting in the file of
each node, one node could refuse a command that another node executes. For the same reason sizes are
computed with fixed numbers: `sys.getsizeof` differs between versions of Python.
"""

from typing import Final, Literal, TypeAlias

from msgspec import Struct

from liferaft.errors import QuotaExceeded
from liferaft.recipes.errors import check_range
from liferaft.replicated.object_api import Gauge

MIB: Final = 1024 * 1024
QUOTA_BYTES_MAX: Final = 2**40

QuotaKind: TypeAlias = Literal["memory", "disk"]
"""Only `ActorStore` keeps values on disk, and has a second quota for them."""

_WIDE_TEXT_BYTES: Final = 32
"""A string that is not ASCII has a larger header, and a second allocation."""


class Quota(Struct):
    """The bytes that the items of an object may use on each node, and the bytes that they use."""

    limit_bytes: int
    used_bytes: int = 0

    def has_space(self, added_bytes: int) -> bool:
        """Return whether a change fits. One that adds nothing fits even beyond the limit."""
        return added_bytes <= 0 or self.used_bytes + added_bytes <= self.limit_bytes

    def check(self, recipe: str, added_bytes: int, advice: str = "free space") -> None:
        """Raise `QuotaExceeded` unless a change fits."""
        if not self.has_space(added_bytes):
            raise QuotaExceeded(
                f"{recipe} uses {self.used_bytes:,} bytes of its quota of {self.limit_bytes:,}, and"
                f" this call needs {added_bytes:,} more. Nothing was changed. If each node has"
                f" enough memory, raise the quota with `liferaft quota {recipe} SIZE`. Otherwise"
                f" {advice}"
            )

    def set_limit(self, limit_bytes: int) -> None:
        """Change the limit; raises `BadInput` unless it is from 0 to `QUOTA_BYTES_MAX`."""
        check_range("the quota in bytes", limit_bytes, 0, QUOTA_BYTES_MAX)
        self.limit_bytes = limit_bytes

    def gauges(self) -> list[Gauge]:
        """Return both numbers as metrics."""
        return [
            Gauge("liferaft_quota_bytes", "Memory that an object may use.", self.limit_bytes),
            Gauge("liferaft_quota_used_bytes", "Memory that counts for a quota.", self.used_bytes),
        ]


def text_bytes(*texts: str) -> int:
    """Return the memory for the characters of strings."""
    size_bytes = 0
    for text in texts:
        if text.isascii():
            size_bytes += len(text)
        else:
            # One character beyond U+FFFF makes all four bytes wide (PEP 393). A string also keeps
            # its UTF-8 form once it was sent.
            width = 4 if len(text.encode("utf-16-le", "replace")) > 2 * len(text) else 2
            size_bytes += _WIDE_TEXT_BYTES + width * len(text) + len(text.encode(errors="replace"))
    return size_bytes
