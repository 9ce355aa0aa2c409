"""Stubs and servers in whole programs: multiprocessing, gunicorn, gevent and the exit."""

import socket
import subprocess
import sys
import textwrap
from pathlib import Path

import httpx
import pytest

from tests.support.running import without_wait_notices

pytestmark = [pytest.mark.processes, pytest.mark.slow]

START = """
import atexit, multiprocessing, os, subprocess, sys, threading
import liferaft

@liferaft.concurrent
class Adder:
    def add(self, one: int, other: int) -> int:
        return one + other

    def fork(self) -> int | None:
        child = multiprocessing.get_context("fork").Process(target=double, args=(1,))
        child.start()
        child.join()
        return child.exitcode

def double(number):
    return stub.add(number, number)

server = liferaft.serve(Adder(), Adder, "127.0.0.1:0")
stub = liferaft.connect(Adder, server.address, timeout=60)
"""


def output_of(*parts: str) -> str:
    """Return standard output and standard error of a program, which no signal may end."""
    source = "\n".join(map(textwrap.dedent, parts))
    # Python 3.12 warns of each fork in a process with threads.
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", source]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode >= 0, done.stderr
    return (done.stdout + without_wait_notices(done.stderr)).strip()


def test_a_child_can_serve_an_object_that_was_busy_during_the_fork() -> None:
    program = """
        class Serial:
            def ping(self) -> int:
                return 1

            def fork(self) -> None:
                child = multiprocessing.get_context("fork").Process(target=serve_again)
                child.start()
                child.join()

        def serve_again():
            with liferaft.serve(serial, "127.0.0.1:0") as own:
                print(liferaft.connect(Serial, own.address).ping())

        serial = Serial()
        server.host(serial)
        liferaft.connect(Serial, server.address, timeout=60).fork()
    """
    assert "1" == output_of(START, program)


def test_the_workers_of_a_pool_use_the_stub_of_their_parent() -> None:
    program = """
        with multiprocessing.get_context("fork").Pool(2) as pool:
            print(pool.map(double, range(4)), double(4), stub.fork())
    """
    assert "[0, 2, 4, 6] 8 0" == output_of(START, program)


def test_a_child_that_exits_normally_does_not_affect_its_parent() -> None:
    program = """
        with server, stub:
            if os.fork() == 0:
                print(double(1), server.is_running, flush=True)
                sys.exit()
            print(os.wait()[1], double(2))
    """
    assert "2 False\n0 4" == output_of(START, program)


def test_a_subprocess_does_not_keep_the_port() -> None:
    program = """
        address = server.address
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE, close_fds=False):
            server.stop()
            print(liferaft.serve(Adder(), Adder, address).is_running)
    """
    assert "True" == output_of(START, program)


def test_the_workers_of_gunicorn_use_a_preloaded_stub(tmp_path: Path) -> None:
    application = """
        def app(environment, start_response):
            start_response("200 OK", [])
            return [str(double(int(environment["QUERY_STRING"]))).encode()]
    """
    (tmp_path / "web.py").write_text(START + textwrap.dedent(application))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = f"-m gunicorn --preload --workers 2 --bind fd://{listener.fileno()} web:app"
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
        with subprocess.Popen(
            [sys.executable, *command.split()],
            cwd=tmp_path,
            env={"HOME": str(tmp_path)},
            pass_fds=[listener.fileno()],
        ) as gunicorn:
            try:
                with httpx.Client(timeout=120, trust_env=False) as client:
                    answers = [client.get(f"{url}?{number}").text for number in range(4)]
            finally:
                gunicorn.terminate()

    assert ["0", "2", "4", "6"] == answers


def test_an_atexit_function_can_call_but_cannot_connect() -> None:
    program = """
        @atexit.register
        def end():
            print(double(1))
            try:
                liferaft.connect(Adder, server.address)
            except liferaft.UsageError as error:
                print(error)
    """
    assert output_of(START, program).startswith("2\ncannot connect or serve while the interpreter")


def test_an_atexit_function_cannot_connect_in_the_background_of_its_own_loop() -> None:
    program = """
        import asyncio

        @atexit.register
        def end():
            try:
                creator = liferaft.CallerStubCreator(Adder)
                asyncio.run(creator.aconnect_in_background(server.address))
            except liferaft.UsageError as error:
                print(error)
    """
    assert output_of(START, program).startswith("cannot connect or serve while the interpreter")


def test_a_destructor_at_the_exit_does_not_wait_for_the_ended_loop() -> None:
    program = """
        import gc

        class Last:
            def __del__(self, stub=stub, close=liferaft.close, closed=liferaft.StubClosed):
                try:
                    stub.add(1, 1)
                except closed as error:
                    close(stub)
                    print(error)

        gc.set_threshold(0)  # the next collection is that of the exit
        last = Last()
        last.cycle = last
        del last
    """
    assert "the stub is closed" == output_of(START, program)


LATE_EVENT = """
import asyncio, atexit, ctypes, socket, threading
import liferaft
from liferaft.system import event_loops
from liferaft.rpc.runtime.bridge import BackgroundLoop

async def wake_after_the_interpreter():
    reader, writer = socket.socketpair()
    asyncio.get_running_loop().add_reader(reader.detach(), print)
    # The C library calls these functions after the end of the interpreter, the last one first.
    libc = ctypes.CDLL(None)
    libc.__cxa_atexit(libc.usleep, ctypes.c_long(300_000), None)
    libc.__cxa_atexit(libc.close, ctypes.c_long(writer.detach()), None)
"""


def test_an_event_after_the_end_of_the_interpreter_does_not_crash_the_background_loop() -> None:
    program = "BackgroundLoop().run(wake_after_the_interpreter()); print(double(1))"
    assert "2" == output_of(LATE_EVENT, START, program)


def test_such_an_event_does_not_crash_a_loop_that_a_thread_starts_during_the_exit() -> None:
    program = """
        import uvloop

        def run_loop():
            may_start.wait()
            loop = event_loops.new_event_loop()
            loop.run_until_complete(wake_after_the_interpreter())
            loop.call_soon(is_ready.set)
            loop.run_forever()

        may_start = threading.Event()
        is_ready = threading.Event()
        threading.Thread(target=run_loop, daemon=True).start()

        class Last:
            def __del__(self):
                may_start.set()
                print(is_ready.wait())
                threading.Event().wait(0.12)  # an exit that takes longer than one pause

        atexit.register(id, Last())
    """
    assert "True" == output_of(LATE_EVENT, program)


def test_a_stub_works_until_the_interpreter_stops_its_threads() -> None:
    hooks = """
        import atexit

        class Last:
            def __del__(self):
                print(double(2))

        atexit.register(lambda _: print(double(1)), Last())
    """
    assert ["2", "2", "4", "4"] == output_of(hooks, START, hooks).split()


def test_the_loop_does_not_pause_before_the_last_atexit_function() -> None:
    first = "import atexit; atexit.register(lambda: print(double(1)))"
    assert "2" == output_of(first, START, "liferaft.system.event_loops._EXIT_PAUSE = 1000")


def test_the_loop_does_not_pause_when_the_atexit_functions_are_cleared() -> None:
    program = """
        liferaft.system.event_loops._EXIT_PAUSE = 1000
        atexit._clear()
        with server, stub:
            print(double(1))
    """
    assert "2" == output_of(START, program)


def test_the_exit_does_not_wait_for_a_closed_loop_or_that_of_the_parent() -> None:
    program = """
        liferaft.system.event_loops._EXIT_WAIT_MAX = 1000
        if os.fork():
            print(os.wait()[1])
            closed = liferaft.system.event_loops.new_event_loop()
            closed.close()
    """
    assert "0" == output_of(START, program)


def test_a_blocked_loop_does_not_prevent_the_exit() -> None:
    program = """
        from liferaft.rpc.runtime.bridge import BackgroundLoop

        async def block():
            is_blocked.set()
            threading.Event().wait()

        is_blocked = threading.Event()
        threading.Thread(target=BackgroundLoop().run, args=[block()], daemon=True).start()
        is_blocked.wait()
    """
    assert "" == output_of(START, program)


def test_a_server_continues_after_the_main_thread_has_returned() -> None:
    program = """
        def later():
            threading.main_thread().join()
            print(liferaft.connect(Adder, server.address).add(1, 2))

        threading.Thread(target=later).start()
    """
    assert "3" == output_of(START, program)


def test_a_thread_begins_to_use_liferaft_after_the_main_thread_has_returned(tmp_path: Path) -> None:
    program = """
        import asyncio, threading
        from collections.abc import Iterator
        import liferaft

        class Numbers:
            def read(self) -> Iterator[str]:
                yield "streamed"

        async def read(stub):
            async for item in await liferaft.acall(stub.read):
                print(item)

        def later():
            threading.main_thread().join()
            from liferaft.recipes import Jobs
            from liferaft.recipes.queue import JobQueue

            with liferaft.serve(Numbers(), "localhost:0") as server:
                asyncio.run(read(liferaft.connect(Numbers, server.address)))
            node = liferaft.Node(JobQueue, data=":memory:")
            with node, Jobs("q", cluster=node.address) as jobs:
                jobs.put("worked")
                jobs.work(lambda task: (print(task.value), jobs.stop()), concurrency=2)
                liferaft.Admin(node.address).save_backup(BACKUP)

        threading.Thread(target=later).start()
    """
    backup = tmp_path / "backup"

    assert "streamed\nworked" == output_of(f"BACKUP = {str(backup)!r}", program)
    assert backup.exists()


PATCH = "import gevent.monkey; gevent.monkey.patch_all({})"


@pytest.mark.parametrize("is_early", [True, False])
def test_threads_of_gevent_are_refused(is_early: bool) -> None:
    parts = (PATCH.format(""), START) if is_early else (START, PATCH.format(""))
    assert "ConfigurationError: liferaft needs real threads" in output_of(*parts, "double(1)")


def test_gevent_works_with_the_options_that_the_error_recommends() -> None:
    assert "2" == output_of(PATCH.format("thread=False, queue=False"), START, "print(double(1))")


def test_a_lock_under_gevent_belongs_only_to_the_thread_that_has_acquired_it() -> None:
    program = """
        import gevent.threadpool
        from liferaft.recipes import Session
        from liferaft.testing import LocalActors

        def try_lock():
            return lock.is_acquired or lock.acquire()

        with LocalActors(), Session() as session:
            lock = session.lock("a", timeout=0, reentrant=True)
            print(lock.acquire(), gevent.spawn(lambda: lock.is_acquired).get())
            lock.release()
            holders = 0
            for _ in range(10):
                pool = gevent.threadpool.ThreadPool(1)
                holders += pool.apply(try_lock)
                pool.kill()
            print(holders)
    """
    assert "True True\n1" == output_of(PATCH.format("thread=False, queue=False"), program)


def test_a_remote_traceback_does_not_mention_django_in_a_program_without_it() -> None:
    program = """
        class Broken:
            def divide(self) -> float:
                return 1 / 0

        server.host(Broken())
        try:
            liferaft.connect(Broken, server.address, timeout=60).divide()
        except ZeroDivisionError as error:
            print(error.remote_traceback)
    """
    output = output_of(START, program)

    assert "in divide" in output
    assert "django.py" not in output
