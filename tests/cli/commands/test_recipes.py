"""`liferaft lock`, `elect`, `cron`, `kv` and `queue`, with real processes and signals."""

import dataclasses
import enum
import json
import os
import pty
import re
import signal
import sys
from collections.abc import Iterator

import pytest

from liferaft.cli.commands import queue
from liferaft.cli.connection import ConnectionOptions
from liferaft.errors import BadInput, InvalidArgument
from liferaft.recipes import Fence, Jobs, Session, StaleToken, Store
from tests.cli.harness import DEADLINE
from tests.cli.recipes import LIFERAFT, Up, is_alive, line_of
from tests.docs.pages import wait_until
from tests.support.running import output_of, running

pytestmark = [pytest.mark.slow, pytest.mark.processes]

# The shell ignores SIGTERM, and its child has left the session and lost its parent.
STUBBORN = ("sh", "-c", "trap '' TERM; (setsid sleep 600 & echo $! $$ $PPID); sleep 600")


@pytest.fixture(scope="module")
def up(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Up]:
    local = Up(tmp_path_factory.mktemp("up"))
    with local.cluster():
        yield local


@pytest.mark.parametrize(
    ("command", "status"), [("exit 7", 7), ("kill -9 $$", 137), ("read a; test $a = hello", 0)]
)
def test_lock_passes_on_the_input_and_the_exit_status(up: Up, command: str, status: int) -> None:
    assert status == up.run("lock", "a:b", "--", "sh", "-c", command, stdin="hello\n").returncode


@pytest.mark.parametrize(
    ("arguments", "status", "message"),
    [
        (["lock", "name", "--", "no-such-program", "--help"], 127, "cannot run no-such-program"),
        (["lock", "name"], 2, "write it after --"),
        (["lock", "", "--", "true"], 2, "the length of the name is 0"),
        (["lock", "name", "--ttl", "nan", "--", "true"], 2, "ttl is nan"),
        (["cron", "name", "0 3 * *", "--", "true"], 2, "the cron expression"),
        (["queue", "take", "empty", "--wait", "0"], 75, "had no job"),
    ],
)
def test_an_error_is_one_line(up: Up, arguments: list[str], status: int, message: str) -> None:
    result = up.run(*arguments)

    assert (status, 1) == (result.returncode, result.stderr.count("\n"))
    assert message in result.stderr


@pytest.mark.parametrize(
    "words",
    [["lock", "own"], ["elect", "own"], ["cron", "own", "* * * * * *"], ["queue", "work", "own"]],
)
def test_the_command_gets_the_connection_options(up: Up, words: list[str]) -> None:
    with Jobs("own", cluster=up.address) as jobs:
        job_id = jobs.put("job")
    command = (*LIFERAFT, *words, f"--address={up.address}", "--", "printenv", "LIFERAFT_ADDRESS")

    with up.start("env", "-u", "LIFERAFT_ADDRESS", *command) as process:
        lines = (line.strip() for line in output_of(process) if not line.startswith("liferaft:"))
        assert up.address == next(lines)
        process.terminate()
        process.wait(DEADLINE)
    with Jobs("own", cluster=up.address) as jobs:
        jobs.delete(job_id)  # The other tests share this cluster, and expect no jobs.


def test_a_signal_reaches_the_command_and_its_children_end_before_the_release(up: Up) -> None:
    script = "trap 'exit 9' TERM; sleep 600 & echo $!; wait"
    with up.start(*LIFERAFT, "lock", "signal", "--", "sh", "-c", script) as holder:
        child = int(line_of(holder))
        holder.terminate()

        assert (9, False) == (holder.wait(DEADLINE), is_alive(child))
    assert 0 == up.run("lock", "signal", "--wait", "0", "--", "true").returncode


@pytest.mark.parametrize("fault", ["kill", "pause", "kill the guard", "force"])
def test_no_process_of_the_command_outlives_the_lock(up: Up, fault: str) -> None:
    with up.start(*LIFERAFT, "lock", fault, "--ttl", "5", "--", *STUBBORN) as holder:
        orphan, shell, guard = map(int, line_of(holder).split())
        if fault == "force":
            assert 0 == up.run("locks", "release", fault).returncode
        else:
            number = signal.SIGSTOP if fault == "pause" else signal.SIGKILL
            os.kill(guard if fault == "kill the guard" else holder.pid, number)
        with Session(up.address) as session, session.lock(fault, timeout=DEADLINE):
            assert wait_until(lambda: not (is_alive(orphan) or is_alive(shell)))
        holder.send_signal(signal.SIGCONT)

        assert {"kill": -9, "kill the guard": 137}.get(fault, 76) == holder.wait(DEADLINE)


def test_the_command_reads_from_the_terminal_and_gets_ctrl_c(up: Up) -> None:
    # `setsid --ctty` makes the pseudo-terminal the controlling one, as a login does.
    script = "trap 'exit 5' INT; read name </dev/tty; echo $name; while :; do sleep 0.1; done"
    terminal, device = pty.openpty()
    command = ("setsid", "--wait", "--ctty", *LIFERAFT, "lock", "tty", "--", "sh", "-c", script)
    try:
        with running(*command, stdin=device, env=up.env) as holder:
            os.write(terminal, b"ann\n")
            assert "ann" == line_of(holder)
            os.write(terminal, b"\x03")

            assert 5 == holder.wait(DEADLINE)
    finally:
        os.close(terminal)
        os.close(device)


PAUSED_HOLDER = """
import sys
from liferaft.recipes import Session
with Session(ttl=3) as session, session.lock("fenced") as grant:
    print(grant.token, flush=True)
    input()
    print(grant.is_lost, flush=True)
    sys.exit()
"""


def test_the_token_of_a_holder_that_was_stopped_for_too_long_is_refused(up: Up) -> None:
    with up.start(sys.executable, "-c", PAUSED_HOLDER) as holder, Session(up.address) as session:
        old, fence = int(line_of(holder)), Fence()
        holder.send_signal(signal.SIGSTOP)
        with session.lock("fenced", timeout=DEADLINE) as grant:
            fence.check(grant.token)
            holder.send_signal(signal.SIGCONT)

            assert "True\n" == holder.communicate("\n", DEADLINE)[0]
            assert not session.is_held("fenced", old)
            with pytest.raises(StaleToken):
                fence.check(old)


def test_elect_keeps_one_instance_running(up: Up) -> None:
    command = (*LIFERAFT, "elect", "one", "--ttl", "5", "--", "sh", "-c", "echo $$; exec sleep 600")
    with up.start(*command) as first:
        instance = int(line_of(first))
        with up.start(*command) as second:
            assert wait_until(lambda: "waits" in up.run("locks").stdout)
            os.kill(instance, signal.SIGKILL)
            assert line_of(second)
            second.kill()
            instance = int(line_of(first))
        first.terminate()

        assert (143, False) == (first.wait(DEADLINE), is_alive(instance))


def test_cron_on_three_machines_runs_each_time_once(up: Up) -> None:
    file = up.directory / "runs"
    file.touch()
    script = "echo $LIFERAFT_RUN_TIME >>runs"
    command = (*LIFERAFT, "cron", "three", "* * * * * *", "--", "sh", "-c", script)
    with up.start(*command) as first, up.start(*command), up.start(*command):
        assert wait_until(lambda: len(file.read_text().split()) >= 2)
        first.kill()
        assert wait_until(lambda: len(file.read_text().split()) >= 5)
    runs = file.read_text().split()

    assert len(set(runs)) == len(runs)
    assert "  ok" in up.run("cron", "three", "--history").stdout
    assert "  ok" in up.run("cron", "three", "@daily", "--history").stdout
    assert re.search(r"\nthree +(\* ){6} +UTC +(OVERDUE since )?20", up.run("cron").stdout)
    assert [0, 1] == [up.run("cron", "three", each).returncode for each in ("--remove", "--next=1")]


def test_keys_are_listed_watched_and_deleted(up: Up) -> None:
    revision = json.loads(up.run("kv", "put", "k/1", "--json", stdin="a\nb").stdout)["revision"]
    with up.start(*LIFERAFT, "kv", "watch", "k/", "--json") as watch:
        assert {"key": "k/1", "value": "a\nb", "revision": revision} == json.loads(line_of(watch))
        up.run("kv", "put", "k/2", "-1")
        assert "k/1 = a\\nb\nk/2 = -1\n" == up.run("kv", "list", "k/").stdout
        assert "deleted 2 keys\n" == up.run("kv", "delete", "k/", "--prefix").stdout

        assert ["-1", None, None] == [json.loads(line_of(watch))["value"] for _ in range(3)]
    assert 1 == up.run("kv", "get", "k/1").returncode


def test_a_refused_put_leaves_no_lease(up: Up) -> None:
    with Store(up.address) as store:
        before = store.status()
        result = up.run("kv", "put", "", "value", "--ttl", "600")

        assert (2, before) == (result.returncode, store.status())
    assert "the size of the key" in result.stderr


def test_the_second_sigterm_stops_the_command_and_gives_its_job_back(up: Up) -> None:
    up.run("queue", "put", "q", '{"n": 1}')
    script = "exec liferaft queue work q -- sh -c 'cat; sleep 600' 2>&1"
    with up.start("sh", "-c", script) as worker:
        assert '{"n": 1}' == line_of(worker)
        worker.terminate()
        assert "a second SIGTERM interrupts it" in line_of(worker)
        worker.terminate()
        assert 143 == worker.wait(DEADLINE)
    taken = json.loads(up.run("queue", "take", "q", "--json").stdout)

    assert ({"n": 1}, 1) == (taken["value"], taken["attempt"])
    assert "no queue has jobs\n" == up.run("queue", "list").stdout


@pytest.mark.parametrize(
    ("ending", "status", "attempts"), [("exit 0", 0, []), ("exit 1", 0, [1]), ("kill $$", 143, [0])]
)
def test_after_the_first_sigterm_the_command_decides_the_outcome(
    up: Up, ending: str, status: int, attempts: list[int]
) -> None:
    os.mkfifo(gate := up.directory / f"gate {ending}")
    command = f"sleep 600 & echo $!; cat '{gate}'; {ending}"
    script = 'exec liferaft queue work "$0" -- sh -c "$1" 2>&1'
    with Jobs(ending, cluster=up.address) as jobs:
        job_id = jobs.put("job", attempts=1)
        with up.start("sh", "-c", script, ending, command) as worker:
            child = int(line_of(worker))
            worker.terminate()
            assert "finishing the running work" in line_of(worker)
            gate.write_text("")

            assert (status, False) == (worker.wait(DEADLINE), is_alive(child))
        assert attempts == [job.attempt for job in [jobs.job(job_id)] if job]
        jobs.delete(job_id)


def test_a_script_that_kills_its_group_fails_and_ctrl_c_gives_a_job_back(up: Up) -> None:
    # The program that waits also prints the line: a shell loses a SIGINT between fork and exec.
    script = (
        'read job; test "$job" = first && kill 0; echo $job > job; timeout 600 tail -f job; true'
    )
    with Jobs("group", cluster=up.address) as jobs:
        ids = [jobs.put(value, attempts=1) for value in ("first", "second")]
        with up.start(*LIFERAFT, "queue", "work", "group", "--", "sh", "-c", script) as worker:
            assert "second" == line_of(worker)
            worker.send_signal(signal.SIGINT)

            assert 130 == worker.wait(DEADLINE)
        assert ["dead", "ready"] == [job.state for job in map(jobs.job, ids) if job]
        assert all(map(jobs.delete, ids))


def test_a_command_is_killed_at_its_time_limit(up: Up) -> None:
    command = ("queue", "work", "slow", "--time-limit", "0.5", "--visibility", "5", "--", *STUBBORN)
    with Jobs("slow", cluster=up.address) as jobs:
        job_id = jobs.put("job", attempts=1)
        with up.start(*LIFERAFT, *command):
            assert wait_until(lambda: jobs.counts().dead == 1)

        assert ["time limit of 0.5 s" in job.error for job in jobs.jobs("dead")] == [True]
        jobs.delete(job_id)


@pytest.mark.parametrize(
    ("command", "status", "is_left"), [("lock", 0, True), ("lock", 1, False), ("elect", 0, False)]
)
def test_only_a_successful_command_of_lock_leaves_processes(
    up: Up, command: str, status: int, is_left: bool
) -> None:
    script = f"setsid sleep 600 >/dev/null 2>&1 & echo $!; exit {status}"
    with up.start(*LIFERAFT, command, "leave", "--", "sh", "-c", script) as holder:
        child = int(line_of(holder))
        with Session(up.address) as session, session.lock("leave", timeout=DEADLINE):
            is_running = is_alive(child)
            holder.terminate()
    if is_running:
        os.kill(child, signal.SIGKILL)

    assert is_left == is_running


def test_the_second_sigterm_stops_a_command_that_ignores_the_first(up: Up) -> None:
    script = "trap 'echo ignored' TERM; echo ready; while :; do sleep 0.05; done"
    with up.start(*LIFERAFT, "elect", "deaf", "--ttl", "5", "--", "sh", "-c", script) as leader:
        assert "ready" == line_of(leader)
        leader.terminate()
        assert "ignored" == line_of(leader)
        leader.terminate()

        assert 143 == leader.wait(DEADLINE)


def test_a_job_keeps_its_digits_and_put_tells_whether_it_added_one(
    up: Up, capsys: pytest.CaptureFixture[str]
) -> None:
    connection = ConnectionOptions(address=up.address)
    for _ in range(2):
        queue.put("raw", "[1e999,\n 0.10]", unique="u", connection=connection, json=True)
    queue.take("raw", connection=connection, json=True)
    first, second, taken = capsys.readouterr().out.splitlines()

    assert [True, False] == [json.loads(each)["added"] for each in (first, second)]
    assert taken.endswith('"value":[1e999,0.10]}')
    with pytest.raises(InvalidArgument, match="not UTF-8"):
        queue.put("raw", "\udcff", connection=connection)
    with pytest.raises(InvalidArgument, match="nested too deeply"):
        queue.put("raw", "[" * 1_000_000 + "]" * 1_000_000, connection=connection)


class Size(enum.IntEnum):
    SMALL = 1


@dataclasses.dataclass
class Image:
    size: Size
    data: bytes


def test_jobs_pass_between_the_command_line_and_typed_python(
    up: Up, capsys: pytest.CaptureFixture[str]
) -> None:
    connection = ConnectionOptions(address=up.address)
    text = '{"size":"SMALL","data":"eA=="}'
    queue.put("typed", text, connection=connection)
    with Jobs("typed", Image, cluster=up.address) as jobs:
        with jobs.take() as task:
            assert Image(Size.SMALL, b"x") == task.value
        job_id = jobs.put(task.value)
    queue.show("typed", job_id, connection=connection, json=True)
    queue.take("typed", connection=connection)
    _, shown, taken = capsys.readouterr().out.splitlines()

    assert text == json.loads(shown)["body"]
    assert text == taken


def test_a_dead_letter_is_shown_without_control_characters_and_all_are_dropped(
    up: Up, capsys: pytest.CaptureFixture[str]
) -> None:
    connection = ConnectionOptions(address=up.address)
    with Jobs("letters", cluster=up.address) as jobs:
        job_id = jobs.put("job", attempts=1)
        with pytest.raises(OSError, match="red"), jobs.take():
            raise OSError("\x1b[31mred")
    queue.dead("letters", job_id, connection=connection)
    with pytest.raises(BadInput, match="either the id of a dead letter, or --all"):
        queue.drop("letters", connection=connection)
    queue.drop("letters", is_all=True, connection=connection)
    printed = capsys.readouterr().out

    assert "\n\nTraceback (most recent call last):\n" in printed
    assert printed.endswith("\nOSError: \\x1b[31mred\ndead letters dropped: 1\n")
    assert 1 == queue.show("letters", job_id, connection=connection)


def test_the_commands_for_dead_letters_change_only_the_named_dead_letter(
    up: Up, capsys: pytest.CaptureFixture[str]
) -> None:
    connection = ConnectionOptions(address=up.address)
    with Jobs("named", cluster=up.address) as jobs:
        retried, dropped, kept = (jobs.put("job", attempts=1) for _ in range(3))
        for _ in range(3):
            with pytest.raises(OSError, match="full"), jobs.take():
                raise OSError("full")

        assert 0 == queue.retry("named", retried, connection=connection)
        assert 0 == queue.drop("named", dropped, connection=connection)
        for command in (queue.dead, queue.retry, queue.drop):
            assert 1 == command("named", retried, connection=connection)
        queue.dead("named", connection=connection, json=True)
        letters = json.loads(capsys.readouterr().out.splitlines()[-1])

        assert [kept] == [each["id"] for each in letters]
        assert [retried] == [job.id for job in jobs.jobs("ready")]
    for job_id in (retried, kept):
        assert 0 == queue.delete("named", job_id, connection=connection)


def test_the_command_inherits_open_files(up: Up) -> None:
    with up.start("bash", "-c", "liferaft lock files -- cat <(echo hello)") as shell:
        assert "hello" == line_of(shell)


def test_quota_changes_the_limit_beyond_which_a_put_is_refused(up: Up) -> None:
    assert "0 bytes" in up.run("quota", "JobQueue", "0").stdout
    refused = up.run("queue", "put", "full", "1")
    changed = json.loads(up.run("quota", "JobQueue", "1.5GiB", "--json").stdout)

    assert (5, True) == (refused.returncode, "liferaft quota JobQueue SIZE" in refused.stderr)
    assert 1_610_612_736 == changed["JobQueue"]["limit_bytes"]


@pytest.mark.parametrize(
    "put",
    [
        (*LIFERAFT, "queue", "put", "{0}", "job", "--key", "k", "--delay", "1"),
        (sys.executable, "-c", "import liferaft.recipes as r; r.Jobs('{0}').put('job', key='k')"),
    ],
    ids=["cli", "python"],
)
def test_a_command_that_puts_the_key_of_its_own_job_fails(
    up: Up, put: tuple[str, ...], capfd
) -> None:
    name = f"own-key-{len(put)}"
    command = [each.format(name) for each in put]
    with Jobs(name, cluster=up.address) as jobs:
        job_id = jobs.put("job", key="k", attempts=1)
        with up.start(*LIFERAFT, "queue", "work", name, "--", *command):
            assert wait_until(lambda: jobs.counts().dead == 1)

        assert "To postpone a job" in capfd.readouterr().err
        assert 0 == up.run("queue", "put", name, "job", "--key", "k").returncode
        jobs.delete(job_id)
