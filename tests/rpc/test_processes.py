"""Stubs and servers in whole programs: multiprocessing, gunicorn, gevent and the exit."""

import socket
import subprocess
import sys
import textwrap
from pathlib import Path

import httpx
import pytest

pytestmark = [pytest.mark.processes, pytest.mark.slow]

START = """
import atexit, multiprocessing, os, subprocess, sys, threading
import liferaft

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
    """Return standard output and standard error of a program."""
    source = "\n".join(map(textwrap.dedent, parts))
    # Python 3.12 warns of each fork in a process with threads.
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", source]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    return (done.stdout + done.stderr).strip()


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


def test_a_server_continues_after_the_main_thread_has_returned() -> None:
    program = """
        def later():
            threading.main_thread().join()
            print(liferaft.connect(Adder, server.address).add(1, 2))

        threading.Thread(target=later).start()
    """
    assert "3" == output_of(START, program)


PATCH = "import gevent.monkey; gevent.monkey.patch_all({})"


@pytest.mark.parametrize("is_early", [True, False])
def test_threads_of_gevent_are_refused(is_early: bool) -> None:
    parts = (PATCH.format(""), START) if is_early else (START, PATCH.format(""))
    assert "ConfigurationError: liferaft needs real threads" in output_of(*parts, "double(1)")


def test_gevent_works_with_the_options_that_the_error_recommends() -> None:
    assert "2" == output_of(PATCH.format("thread=False, queue=False"), START, "print(double(1))")
