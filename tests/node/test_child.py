"""Child processes end with their parent, and receive signals only from it."""

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import liferaft
from liferaft.node.child import ChildProcess
from liferaft.system.processes import end_descriptor

pytestmark = pytest.mark.processes

ECHO = (sys.executable, "-uc", "import sys; print('ready'); sys.stdin.read(); print('finished')")
IGNORE = "import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN); print('ready')"
DEAF = (sys.executable, "-uc", f"{IGNORE}; signal.pause()")
PARENT = """
import asyncio, os, signal
from liferaft.node.child import ChildProcess

async def main():
    child = await ChildProcess.start(CHILD)
    await child.read_line()
    if IS_PAUSED:
        child.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, child.pid, os.WSTOPPED)
    print(child.pid, flush=True)
    await asyncio.Event().wait()

asyncio.run(main())
"""


async def test_a_child_ends_its_work_when_its_input_ends() -> None:
    child = await ChildProcess.start(ECHO)
    first = await child.read_line()
    child.close_stdin()
    rest = [line async for line in child.lines()]

    assert ("ready", ["finished"], 0) == (first, rest, await child.wait())


@pytest.mark.slow
async def test_a_child_that_ignores_the_stop_request_is_killed() -> None:
    child = await ChildProcess.start(DEAF)
    await child.read_line()

    assert -signal.SIGKILL == await child.stop(timeout=0.1)


async def test_a_paused_child_is_stopped() -> None:
    child = await ChildProcess.start(ECHO)
    await child.read_line()
    child.send_signal(signal.SIGSTOP)

    assert -signal.SIGTERM == await child.stop()


async def test_a_child_that_has_ended_may_be_ended_again() -> None:
    child = await ChildProcess.start(ECHO)
    statuses = [await child.kill(), await child.kill(), await child.stop()]

    assert [-signal.SIGKILL] * 3 == statuses


@pytest.mark.slow
async def test_a_signal_does_not_lose_the_status_of_a_child_that_has_just_ended() -> None:
    """The time between the child's end and its detection is short, so the test tries 40 times."""
    statuses: list[int] = []
    for _ in range(40):
        child = await ChildProcess.start(("/bin/sh", "-c", "exit 3"))
        await child.read_line()  # returns nothing: the child's stdout closes when it exits
        statuses.append(await child.kill())

    assert set(statuses) <= {3, -signal.SIGKILL}


async def test_a_cancelled_wait_does_not_lose_the_status() -> None:
    child = await ChildProcess.start(ECHO)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(child.wait(), 0.01)
    child.close_stdin()

    assert 0 == await child.wait()


async def test_the_stderr_of_a_child_is_appended_to_its_log(tmp_path: Path) -> None:
    log = tmp_path / "log"
    for word in ("one", "two"):
        child = await ChildProcess.start(
            (sys.executable, "-c", f"import sys; print('{word}', file=sys.stderr)"), log=log
        )
        await child.wait()

    assert ["one", "two"] == log.read_text().splitlines()


@pytest.mark.slow
@pytest.mark.linux("the test waits for a pidfd")
@pytest.mark.parametrize("is_paused", [False, True], ids=["running", "paused"])
async def test_no_child_outlives_a_parent_that_is_killed(is_paused: bool) -> None:
    code = PARENT.replace("CHILD", repr(ECHO)).replace("IS_PAUSED", repr(is_paused))
    parent = await ChildProcess.start((sys.executable, "-c", code))
    pidfd = end_descriptor(int(await parent.read_line()))
    assert pidfd is not None
    ended = asyncio.Event()
    asyncio.get_running_loop().add_reader(pidfd, ended.set)
    await parent.kill()
    async with asyncio.timeout(30):
        await ended.wait()
    asyncio.get_running_loop().remove_reader(pidfd)
    os.close(pidfd)

    assert ended.is_set()


@pytest.mark.parametrize(
    ("setup", "expected"),
    [
        ("os.environ['PYTHONBREAKPOINT'] = ''", "without --reload"),
        ("os.environ['PYTHONBREAKPOINT'] = 'sys.exit'", "own debugger"),
        ("sys.breakpointhook = sys.exit", "own debugger"),
    ],
)
def test_a_child_refuses_only_the_default_debugger(setup: str, expected: str) -> None:
    imports = "import os, sys; from liferaft.node.child import take_stdin"
    program = f"{imports}; {setup}; take_stdin(); breakpoint('own debugger')"
    command = [sys.executable, "-c", program]

    done = subprocess.run(command, input="", capture_output=True, text=True, check=False)

    assert expected in done.stderr.splitlines()[-1]


class Debugged:
    def step(self) -> None:
        breakpoint()  # noqa: T100 - the subject of the test


@pytest.mark.slow
def test_an_embedded_node_refuses_a_breakpoint(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PYTHONBREAKPOINT", raising=False)

    with (
        liferaft.Node(Debugged, data=":memory:") as node,
        pytest.raises(liferaft.RemoteError, match="no terminal"),
    ):
        node.stub(Debugged).step()
