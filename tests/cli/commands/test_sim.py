"""`liferaft sim`: output, files and exit status."""

import json
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from liferaft.cli.main import run

BROKEN = """
from liferaft import query

class Counter:
    def __init__(self) -> None:
        self.count = 0

    def increment(self) -> int:
        self.count += 1
        return self.count

async def workload(counter, random):
    await counter.increment()

def small(counter):
    assert counter.count < 5, [counter.count]
"""
"""A user's module with an invariant that is violated soon."""

BANK = "sim examples.bank.bank:Bank --workload examples.bank.bank:workload"

USER = "sim counter_of_a_user:Counter --workload counter_of_a_user:workload"
USER += " --invariant counter_of_a_user:small"


@pytest.fixture
def in_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Change to a directory with a user's module, and remove the module from memory afterwards."""
    (tmp_path / "counter_of_a_user.py").write_text(BROKEN)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.delitem(sys.modules, "counter_of_a_user", raising=False)
    return tmp_path


def liferaft(words: str, *, hash_seed: str = "0", cwd: Path | None = None) -> tuple[int, str, str]:
    """Run a command in a separate process."""
    done = subprocess.run(
        [sys.executable, "-m", "liferaft", *shlex.split(words)],
        env=os.environ | {"PYTHONHASHSEED": hash_seed, "PYTHONPATH": os.pathsep.join(sys.path)},
        cwd=cwd,
        capture_output=True,
        text=True,
        check=False,
    )
    return done.returncode, done.stdout, done.stderr


def report_of(words: str, capsys: pytest.CaptureFixture[str]) -> Any:
    """Run a command and parse its output, which must be only JSON."""
    run(shlex.split(words))
    return json.loads(capsys.readouterr().out)


def commands_in(text: str) -> list[str]:
    """Return the commands that repeat a run."""
    return re.findall(r"^repeat it: liferaft (.*)$", text, flags=re.MULTILINE)


@pytest.mark.slow
def test_one_seed_prints_its_digest(capsys: pytest.CaptureFixture[str]) -> None:
    status = run(shlex.split(f"{BANK} --seed 3 --seconds 2"))

    assert (0, 1) == (
        status,
        len(re.findall(r"^digest [0-9a-f]{32}$", capsys.readouterr().out, re.MULTILINE)),
    )


@pytest.mark.slow
def test_json_has_the_same_digest(capsys: pytest.CaptureFixture[str]) -> None:
    run(shlex.split(f"{BANK} --seed 3 --seconds 2"))
    printed = capsys.readouterr().out
    report = report_of(f"{BANK} --seed 3 --seconds 2 --json", capsys)

    assert f"digest {report['digest']}" in printed.splitlines()


@pytest.mark.slow
@pytest.mark.processes
def test_the_result_does_not_depend_on_the_hash_seed() -> None:
    one, other = (liferaft(f"{BANK} --seed 3 --json", hash_seed=seed) for seed in ("1", "2"))

    assert (0, "") == (one[0], one[2])
    assert one == other


@pytest.mark.slow
def test_the_summary_of_several_seeds(capsys: pytest.CaptureFixture[str]) -> None:
    status = run(shlex.split(f"{BANK} --seeds 3 --first-seed 5 --seconds 1"))
    printed = capsys.readouterr()

    assert 0 == status
    assert printed.out.startswith("3 seeds, ")
    assert "all safety properties held" in printed.out
    assert "" == printed.err


@pytest.mark.slow
@pytest.mark.processes
def test_two_jobs_give_the_same_digest_as_one() -> None:
    one, two = (liferaft(f"{BANK} --seeds 4 --seconds 1 --jobs {jobs} --json") for jobs in (1, 2))

    assert (0, 0) == (one[0], two[0])
    assert json.loads(one[1]) == json.loads(two[1])


@pytest.mark.slow
def test_events_are_written_as_lines_of_json(tmp_path: Path) -> None:
    file = tmp_path / "events.ndjson"
    status = run([*shlex.split(f"{BANK} --seed 3 --seconds 2 --events"), str(file)])
    lines = [json.loads(line) for line in file.read_text().splitlines()]
    state = {"name", "nid", "time", "term", "vote", "commit", "role", "log", "conf"}
    message = {"type", "term", "from", "to", "entries", "logTerm", "index", "commit", "vote"}
    message |= {"reject", "round"}

    assert 0 == status
    assert {"InitState", "BecomeLeader", "SendAppendEntries", "Commit"} <= {
        line["name"] for line in lines
    }
    assert all(state == line.keys() - {"msg"} for line in lines)
    assert all(message == line["msg"].keys() for line in lines if "msg" in line)
    assert [line["time"] for line in lines] == sorted(line["time"] for line in lines)


@pytest.mark.slow
def test_recording_a_run_does_not_change_it(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    plain = report_of(f"{BANK} --seed 3 --seconds 2 --json", capsys)
    files = f"--events {tmp_path / 'e'} --trace {tmp_path / 't.html'}"
    watched = report_of(f"{BANK} --seed 3 --seconds 2 --json {files}", capsys)

    assert plain == watched


@pytest.mark.slow
def test_a_trace_is_an_html_page(tmp_path: Path) -> None:
    file = tmp_path / "out.html"
    status = run([*shlex.split(f"{BANK} --seed 3 --seconds 2 --trace"), str(file)])

    assert 0 == status
    assert file.read_text(encoding="utf-8").startswith("<!doctype html>")


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (f"{BANK} --profile bad-luck", "unknown profile 'bad-luck'"),
        (f"{BANK} --nodes 0", "nodes is 0: use 1 to 15"),
        (f"{BANK} --trace out.html", "--trace describes a single run: also pass --seed"),
        (f"{BANK} --events out.ndjson", "--events describes a single run: also pass --seed"),
        (f"{BANK} --seed 1 --trace no/such/directory/out.html", "No such file or directory"),
        (f"{BANK} --keep 1,x", "use numbers such as 1,4,9"),
        ("sim no.such.module:Bank --workload no.such.module:w", "there is no module"),
        ("sim", "liferaft sim module:Class --workload module:function"),
        ("sim examples.bank.bank:Bank", "needs a workload: use --workload module:name"),
        (f"{BANK} --seed one", "one"),
    ],
)
def test_invalid_options_are_reported_on_one_line(
    words: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    status = run(shlex.split(words))
    printed = capsys.readouterr()

    assert (2, "", 1) == (status, printed.out, len(printed.err.splitlines()))
    assert message in printed.err


@pytest.mark.slow
def test_a_violation_is_printed_with_the_command_that_repeats_it(
    in_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    status = run(shlex.split(f"{USER} --seed 2 --seconds 3"))
    first = capsys.readouterr().err
    (command,) = commands_in(first)
    again = run(shlex.split(command))

    assert (1, 1) == (status, again)
    assert first == capsys.readouterr().err
    assert first.startswith("seed 2: small: n")


@pytest.mark.slow
def test_a_violation_as_json(in_directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    report = report_of(f"{USER} --seed 2 --seconds 3 --json", capsys)

    assert (2, "small") == (report["seed"], report["violated"])
    assert report["command"].startswith("liferaft sim counter_of_a_user:Counter --seed 2")


@pytest.mark.slow
def test_the_trace_of_a_violation(in_directory: Path) -> None:
    status = run(shlex.split(f"{USER} --seed 2 --seconds 3 --trace out.html"))

    assert 1 == status
    assert "small: n" in (in_directory / "out.html").read_text(encoding="utf-8")


@pytest.mark.slow
def test_shrink_finds_a_shorter_run_with_the_same_violation(
    in_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run(shlex.split(f"{USER} --seed 2 --seconds 3 --shrink --trace shorter.html"))
    _, shorter = commands_in(capsys.readouterr().err)
    status = run(shlex.split(f"{shorter} --trace again.html"))

    assert 1 == status
    assert (in_directory / "shorter.html").read_text() == (in_directory / "again.html").read_text()
    assert "--keep none" in shorter
    assert "small: n" in capsys.readouterr().err


@pytest.mark.slow
def test_shrink_reports_a_violation_that_does_not_depend_on_the_seed(
    in_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    once = "import os\ndef once(counter):\n    assert os.path.exists('x') or os.mkdir('x')\n"
    (in_directory / "counter_of_a_user.py").write_text(BROKEN + once)
    status = run(shlex.split(f"{USER.replace(':small', ':once')} --seeds 1 --seconds 3 --shrink"))

    assert 1 == status
    report = capsys.readouterr().err
    assert "had no violation when it was repeated" in report
    assert [] == commands_in(report)


@pytest.mark.slow
@pytest.mark.processes
def test_several_jobs_with_a_users_class(
    in_directory: Path,
) -> None:
    status, out, err = liferaft(f"{USER} --seeds 2 --seconds 3 --jobs 2", cwd=in_directory)

    assert 1 == status
    assert "2 of 2 seeds violated a safety property" in out
    assert {"0", "1"} == {re.findall(r"--seed (\d+)", line)[0] for line in commands_in(err)}


@pytest.mark.slow
@pytest.mark.processes
def test_a_failure_repeats_with_another_hash_seed_and_without_the_runs_before_it(
    in_directory: Path,
) -> None:
    invariant = """
import random
checks = []
def small(counter):
    checks.append(random.random())
    assert counter.count < 5, (len(checks), checks[-1], list(set("abcdefgh")))
"""
    (in_directory / "counter_of_a_user.py").write_text(BROKEN + invariant)
    _, _, first = liferaft(f"{USER} --seeds 2 --seconds 1.23456789 --profile calm", hash_seed="1")
    _, command = commands_in(first)
    status, _, again = liferaft(command, hash_seed="2")

    assert (1, first[first.index("seed 1: ") :]) == (status, again)
    assert "--seconds 1.23456789" in command


@pytest.mark.slow
@pytest.mark.parametrize("seeds", ["--seed 3", "--seeds 1"])
def test_statistics_of_raft_are_printed_only_on_request(
    seeds: str, capsys: pytest.CaptureFixture[str]
) -> None:
    run(shlex.split(f"{BANK} {seeds} --seconds 0.5"))
    plain = capsys.readouterr().out
    run(shlex.split(f"{BANK} {seeds} --seconds 0.5 --verbose"))

    assert "election" not in plain
    assert "election" in capsys.readouterr().out
