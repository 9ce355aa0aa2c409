"""The fuzzer runs, reports its result and repeats a single input."""

import importlib.util
from pathlib import Path

import pytest

from tests.fuzz import run
from tests.fuzz.target import join, pieces

pytestmark = pytest.mark.second_tier


@pytest.mark.processes
@pytest.mark.skipif(importlib.util.find_spec("atheris") is None, reason="atheris is not installed")
def test_a_target_is_fuzzed_in_a_process_of_its_own(
    capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(run, "FINDINGS", tmp_path)
    status = run.main(["--target", "peers", "--seconds", "1"])
    printed = capsys.readouterr().out

    assert (0, "peers") == (status, printed.split()[0]), printed
    assert int(printed.split()[1].replace(",", "")) > 100


def test_one_input_is_run_again(tmp_path: Path) -> None:
    (tmp_path / "input").write_bytes(b"n1=a:1")

    assert 0 == run.main(["--target", "peers", "--input", str(tmp_path / "input")])


def test_new_inputs_are_added_to_the_corpus_until_it_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(run, "CORPUS", tmp_path)
    monkeypatch.setattr(run, "KEPT_INPUTS_MAX", 3)

    run.add_inputs("new", [b"\n\xff", b""])
    run.add_inputs("new", [b"", b"third", b"fourth"])

    assert [b"\n\xff", b"", b"third"] == run.known_inputs("new")


def test_pieces_reverses_join_and_accepts_arbitrary_bytes() -> None:
    parts = [b"one", b"two" * 1000, b"3"]

    assert parts == pieces(join(parts))
    assert [b"\xff"] == pieces(b"\xff\xff\xff")
    assert [] == pieces(b"\x00")
