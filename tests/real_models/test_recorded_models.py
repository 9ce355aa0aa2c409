"""The part of the corpus in tests/serialization that needs the packages of other authors."""

import pytest

from tests.serialization.corpus.recording import (
    LATER,
    REAL_MODELS,
    differences,
    expected_of,
    failure_text,
    observed_by,
    present_code,
)


@pytest.mark.slow
@pytest.mark.processes
def test_a_replay_gives_the_results_of_the_released_code_for_real_models():
    expected = expected_of(REAL_MODELS)

    if found := differences(expected, observed_by(present_code, expected, LATER.level)):
        pytest.fail(failure_text(found), pytrace=False)
