"""Finds the objects that only the garbage collector would free."""

import gc
import ssl
from collections.abc import Iterator
from contextlib import contextmanager

import msgspec

import liferaft

BUFFER_BYTES_MIN = 10_000


@contextmanager
def collector_off() -> Iterator[None]:
    """Let the collector free nothing in the block, even if the tested code calls it."""
    gc.collect()
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        yield
    finally:
        gc.set_debug(0)
        gc.garbage.clear()


def garbage() -> list[str]:
    """Return the types of unreachable objects: those of liferaft, TLS sessions and buffers.

    Call it inside `collector_off`.
    """
    gc.collect()
    # The collector does not track bytes, so they appear only as referents.
    buffers = [
        each
        for each in gc.get_referents(*gc.garbage)
        if isinstance(each, bytes | memoryview | msgspec.Raw) and len(each) >= BUFFER_BYTES_MIN
    ]
    objects = [
        each
        for each in gc.garbage
        if type(each) is ssl.SSLObject or str(type(each).__module__).startswith("liferaft.")
    ]
    return sorted({type(each).__name__ for each in buffers + objects})


class Probe:
    """A replicated class that reports the garbage of its node."""

    def write(self, data: bytes) -> bytes:
        return data

    def switch_collector_off(self) -> None:
        gc.unfreeze()  # A forked child may be running.
        gc.collect()
        gc.set_debug(gc.DEBUG_SAVEALL)

    @liferaft.query
    def echo(self, data: bytes) -> bytes:
        return data

    @liferaft.query
    def garbage(self) -> list[str]:
        gc.unfreeze()
        return garbage()
