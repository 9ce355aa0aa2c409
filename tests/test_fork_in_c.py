"""C code forks without Python's hooks, as uWSGI does. The child never uses the parent's sockets."""

import subprocess
import sys
import textwrap
from collections.abc import Iterator

import pytest

import liferaft
from liferaft.recipes.todo import TodoList
from tests.cli.harness import DEADLINE
from tests.support.running import without_wait_notices

pytestmark = [pytest.mark.slow, pytest.mark.processes]

PRELUDE = """
import asyncio, ctypes, gc, os, signal, sys, threading
import liferaft
from liferaft.recipes import AsyncCounters, Counters, Session
from liferaft.recipes.todo import TodoList
from liferaft.rpc.runtime.bridge import Bridge
from liferaft.system import event_loops

address = sys.argv[1]
lists = liferaft.Actors(TodoList, cluster=address)


def is_child():
    '''Fork. The parent continues when the child has exited.'''
    # If another thread waits for the GIL during the fork, the interpreter hangs in the child. So
    # the loop's thread waits for an event instead, and gives up the GIL only when that wait begins.
    sys.setswitchinterval(1000)
    is_paused = threading.Event()
    has_forked = threading.Event()
    if Bridge._shared:
        Bridge._shared.call_soon(lambda: (is_paused.set(), has_forked.wait()))
        is_paused.wait()
    pid = ctypes.PyDLL(None).fork()
    if pid == 0:
        signal.alarm(50)
        event_loops._EXIT_WAIT_MAX = 100  # The exit must not wait for the parent's loop.
        return True
    has_forked.set()
    assert 0 == os.waitpid(pid, 0)[1]
    return False


def check_refused(use):
    try:
        use()
    except liferaft.UsageError as error:
        assert "--lazy-apps --enable-threads" in str(error), error
    else:
        raise AssertionError("the child was not refused")
"""


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with (
        liferaft.Node({**liferaft.RECIPES, "TodoList": TodoList}, data=":memory:") as node,
        liferaft.Worker([TodoList], cluster=node.address),
    ):
        yield node.address


def run(address: str, program: str) -> None:
    command = [sys.executable, "-c", PRELUDE + textwrap.dedent(program), address]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=DEADLINE)

    assert "" == without_wait_notices(done.stderr)
    assert 0 == done.returncode


def test_each_use_in_the_child_is_refused_and_sends_nothing(address: str) -> None:
    run(
        address,
        """
        counters = Counters(address)
        counters.add("refused")
        lists["refused"].add("parent")
        todo = liferaft.connect(TodoList, address)
        for _ in range(20):  # After some quick calls, the thread uses the socket itself.
            before = todo.items()

        if is_child():
            for _ in range(2):
                check_refused(lambda: todo.add("child"))
                check_refused(lambda: next(iter(liferaft.watch(todo.items))))
                check_refused(lambda: asyncio.run(liferaft.acall(todo.add, "child")))
                check_refused(lambda: liferaft.connect(TodoList, address))
                check_refused(lambda: asyncio.run(liferaft.aconnect(TodoList, address)))
                check_refused(lambda: counters.add("refused"))
                check_refused(lambda: asyncio.run(AsyncCounters(address).add("refused")))
                check_refused(lambda: Session(address).lock("refused").acquire())
                check_refused(lambda: lists["refused"].add("child"))
                check_refused(lambda: liferaft.send(lists["refused"].add, "child"))
                check_refused(lambda: asyncio.run(liferaft.acall(lists["refused"].add, "child")))
            Bridge._shared._thread_id = threading.get_ident()  # A new thread may get the old id.
            assert not Bridge.is_running_here()
            sys.exit()

        assert before == todo.items()
        assert 1 == counters.get("refused")
        assert 1 == len(lists["refused"].items())
        """,
    )


def test_an_async_stub_is_refused_on_a_loop_that_the_child_has_inherited(address: str) -> None:
    run(
        address,
        """
        loop = asyncio.new_event_loop()
        todo = loop.run_until_complete(liferaft.aconnect(TodoList, address))
        if is_child():
            check_refused(lambda: loop.run_until_complete(todo.items()))
        os._exit(0)
        """,
    )


def test_closing_and_exiting_in_the_child_leave_the_parent_connected(address: str) -> None:
    run(
        address,
        """
        closed = liferaft.connect(TodoList, address)
        deleted = liferaft.connect(TodoList, address)
        server = liferaft.serve(TodoList(), "127.0.0.1:0")
        lists["closing"].add("first")

        with Session(address) as session, session.lock("closing") as grant:
            if is_child():
                liferaft.close(closed)
                del deleted
                gc.collect()
                server.stop()
                sys.exit()

            grant.check()
            assert not Session(address).lock("closing").acquire(blocking=False)
        assert closed.items() == deleted.items()
        assert [] == liferaft.connect(TodoList, server.address).items()
        assert 1 == len(lists["closing"].items())
        """,
    )


def test_the_child_works_if_the_parent_has_not_connected(address: str) -> None:
    run(
        address,
        """
        counters = Counters(address)
        if is_child():
            lists["unused"].add("child")
            counters.add("unused")
            sys.exit()

        assert 1 == len(lists["unused"].items())
        assert 1 == counters.get("unused")
        """,
    )
