"""The present code encodes, decodes, describes and refuses all that released code did.

`corpus/recording.py` explains the files. tests/real_models has the test of the third one.
"""

import hashlib

import pytest

from tests.serialization.corpus.planted import CHANGES
from tests.serialization.corpus.record import RECORDINGS
from tests.serialization.corpus.recording import (
    FIRST,
    HERE,
    LATER,
    differences,
    expected_of,
    failure_text,
    observed_by,
    present_code,
)

DIGESTS = {
    "0.2.0": "bf315231a9245d08",
    "0.2.0-real-models": "96caf252231816c5",
    "level-6": "cae1c29761ee2887",
}


@pytest.mark.processes
def test_a_replay_gives_the_results_of_the_released_code():
    expected = expected_of(FIRST, LATER)

    if found := differences(expected, observed_by(present_code, expected, LATER.level)):
        pytest.fail(failure_text(found), pytrace=False)


@pytest.mark.parametrize("recording", RECORDINGS, ids=lambda each: each.name)
def test_the_corpus_is_unchanged(recording):
    digest = hashlib.sha256(recording.path.read_bytes()).hexdigest()[:16]

    assert DIGESTS[recording.name] == digest, "restore the file, and change the code"


@pytest.mark.second_tier
@pytest.mark.processes
@pytest.mark.parametrize("name", CHANGES)
def test_the_corpus_finds_a_small_change_of_a_converter(name):
    annotation = CHANGES[name].annotation
    expected = {annotation: FIRST.read()[annotation]}
    program = (HERE / "planted.py", name)

    found = differences(expected, observed_by(present_code, expected, LATER.level, program))

    assert f"type {annotation}\nvalue {CHANGES[name].value}\n  call\n" in "".join(found)
