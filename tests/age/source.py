"""The copy of liferaft that an age run uses. It has lower bounds, and can count its live blocks.

With the real bounds, tables and histories grow for hours or days, which looks like a leak.
"""

import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import liferaft
from tests.age import probe
from tests.docs.pages import wait_until


class Edit(NamedTuple):
    module: str
    old: str
    new: str


def _bound(module: str, declaration: str, old: str, new: int) -> Edit:
    return Edit(module, f"{declaration} = {old}\n", f"{declaration} = {new}\n")


LOWER_BOUNDS = (
    _bound("actors/store/idempotency.py", "KEY_SECONDS: Final", "24 * 3600.0", 60),
    _bound("actors/store/placement.py", "_FAILURES_MAX: Final", "1000", 10),
    _bound("actors/switchboard.py", "OPEN_MAX: Final", "4096", 32),
    _bound("actors/worker/pages.py", "CACHE_BYTES: Final", "32 * MIB", 131_072),
    _bound("cluster/blobs/memory.py", "cache_bytes: int", "32 * _MIB", 65_536),
    _bound("cluster/blobs/memory.py", "unwritten_bytes: int", "64 * _MIB", 65_536),
    Edit("cluster/members/revocation.py", "sessions_max=1024,", "sessions_max=100,"),
    _bound("cluster/status/recorder.py", "EVENTS_MAX: Final", "200", 10),
    _bound("http/dashboard/history.py", "SECONDS_KEPT: Final", "3600", 60),
    _bound("http/dashboard/history.py", "EVENTS_MAX: Final", "500", 10),
    _bound("raft/config.py", "tail_bytes_max: int", "16 * 1024 * 1024", 65_536),
    _bound("recipes/kv.py", "HISTORY_CHANGES: Final", "10_000", 100),
    _bound("recipes/queue.py", "KEY_SECONDS: Final", "24 * 3600.0", 60),
    _bound("replicated/sessions.py", "SESSION_IDLE_MAX: Final", "3600.0", 60),
    _bound("rpc/protocol/incoming.py", "sessions_max: int", "10_000", 100),
    _bound("rpc/protocol/incoming.py", "session_idle_max: Duration", "600.0", 60),
    _bound("rpc/server/lines.py", "ENDED_MAX: Final", "4 * LINES_MAX", 8),
)


@contextmanager
def edited_source(directory: Path, edits: Sequence[Edit]) -> Iterator[None]:
    """Let the processes that start in this block use an edited copy of liferaft, and the probe."""
    source = directory / "source"
    shutil.copytree(Path(liferaft.__file__).parent, source / "liferaft")
    shutil.copy(probe.__file__, source / "sitecustomize.py")
    for edit in edits:
        path = source / "liferaft" / edit.module
        text = path.read_text()
        assert 1 == text.count(edit.old), f"{edit.module} must contain {edit.old!r} exactly once"
        path.write_text(text.replace(edit.old, edit.new))
    counts = directory / "counts"
    counts.mkdir()
    paths = filter(None, (str(source), os.environ.get("PYTHONPATH")))
    variables = {"PYTHONPATH": os.pathsep.join(paths), probe.DIRECTORY_VARIABLE: str(counts)}
    with mock.patch.dict(os.environ, variables):
        yield


def blocks_and_garbage(pid: int) -> tuple[int, int] | None:
    """Return the live blocks of a process and its unreachable objects; None without an answer."""
    path = Path(os.environ[probe.DIRECTORY_VARIABLE], str(pid))
    path.write_text("")
    os.kill(pid, probe.SIGNAL)
    if not wait_until(lambda: path.read_text().endswith("\n")):
        return None
    blocks, garbage = path.read_text().split()
    return int(blocks), int(garbage)
