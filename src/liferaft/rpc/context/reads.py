"""Read modes of replicated objects: linearizable, lease, follower, within, stale.

The read mode is a suffix of the object's name: `Todo@stale` is `Todo`, read without asking other
nodes. The RPC protocol treats a name with a suffix like any other object name. A server does not
list names with a suffix, and an object's own name must not contain "@". docs/explanation/reads.md
describes the modes.
"""

import hashlib
import math
from collections.abc import Mapping
from enum import Enum
from typing import Final, Literal, get_args

import msgspec

from liferaft.errors import ConfigurationError

READ_MODE_MARK: Final = "@"
"""Separates the name of an object from the read mode."""

BOUND_KEY: Final = "liferaft.within"
"""Metadata key for the maximum age of a result, in seconds."""

WATCH_MARK: Final = "@watch"
"""The suffix of a method's name in the calls of a watch (`rpc.client.watch`)."""

SEEN_KEY: Final = "liferaft.seen"
"""Metadata key for the digest of the result that a watch has received last."""


def result_digest(result: bytes | msgspec.Raw) -> str:
    """Return the value of `SEEN_KEY` for an encoded result."""
    return hashlib.sha256(result).hexdigest()


class ReadMode(Enum):
    """Suffixes of an object's name that select a read mode; only `LEASE` also allows commands."""

    LEASE = "@lease"
    FOLLOWER = "@follower"
    WITHIN = "@within"
    STALE = "@stale"


class Within(msgspec.Struct, frozen=True):
    """Reads that may miss only writes acknowledged in the last `seconds` seconds.

    Raises `ConfigurationError` unless `seconds` is a positive number.
    """

    seconds: float

    def __post_init__(self) -> None:
        if not (math.isfinite(self.seconds) and self.seconds > 0):
            raise ConfigurationError(
                f"reads within {self.seconds} s: give a positive number of seconds, such as 0.5"
            )


ReadKind = Literal["linearizable", "lease", "follower", "stale"]
Reads = ReadKind | Within
"""How a stub reads a replicated object.

docs/explanation/reads.md describes the cost and the guarantees of each mode.
"""

_SUFFIXES: Final[Mapping[str, str]] = {
    "linearizable": "",
    "lease": ReadMode.LEASE.value,
    "follower": ReadMode.FOLLOWER.value,
    "stale": ReadMode.STALE.value,
}


def read_mode_suffix(reads: Reads) -> str:
    """Return the suffix of the object's name for this read mode.

    Raises `ConfigurationError` for an unknown mode.
    """
    if isinstance(reads, Within):
        return ReadMode.WITHIN.value
    if reads not in _SUFFIXES:
        known = ", ".join(map(repr, get_args(ReadKind)))
        raise ConfigurationError(
            f"reads is {reads!r}: it must be one of {known} or Within(seconds)"
        )
    return _SUFFIXES[reads]


def read_mode_metadata(reads: Reads) -> dict[str, str] | None:
    """Return the metadata that every call of the stub needs for this read mode."""
    return {BOUND_KEY: repr(reads.seconds)} if isinstance(reads, Within) else None


def parse_reads(text: str) -> Reads:
    """Return the read mode that a user wrote: its name, or "within:0.5".

    Raises `ConfigurationError` for an unknown mode.
    """
    kind, colon, seconds = text.partition(":")
    if kind == "within" and colon:
        try:
            return Within(float(seconds))
        except ValueError as error:
            if isinstance(error, ConfigurationError):
                raise
            raise ConfigurationError(
                f"{text!r} has no number of seconds, as in within:0.5"
            ) from error
    for known in get_args(ReadKind):
        if text == known:
            found: ReadKind = known
            return found
    known_names = ", ".join(get_args(ReadKind))
    raise ConfigurationError(f"reads are {text!r}: use one of {known_names} or within:SECONDS")


def bound_of(metadata: Mapping[str, str] | None) -> float:
    """Return the maximum age of the result of a call, in seconds.

    Returns 0, which allows no stale result, if the value is missing or invalid.
    """
    try:
        seconds = float((metadata or {})[BOUND_KEY])
    except (KeyError, ValueError):
        return 0.0
    return seconds if math.isfinite(seconds) else 0.0
