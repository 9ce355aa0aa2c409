"""Clocks that continue while the machine is suspended."""

import sys
import time


def suspended_seconds() -> float:
    """Return how long this machine was suspended since it booted.

    On Linux and macOS, `time.monotonic` and the clock of event loops stop while a laptop sleeps. On
    Windows they continue, so the result is 0.
    """
    if hasattr(time, "CLOCK_BOOTTIME"):
        return time.clock_gettime(time.CLOCK_BOOTTIME) - time.monotonic()
    seconds = 0.0
    if sys.platform == "darwin":
        seconds = time.clock_gettime(time.CLOCK_MONOTONIC) - time.monotonic()
    return seconds


def lease_clock() -> float:
    """Return the seconds of a clock that all processes share, and that counts suspended time."""
    return time.monotonic() + suspended_seconds()
