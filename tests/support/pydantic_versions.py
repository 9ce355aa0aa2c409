"""The mark of the tests that `test_oldest_pydantic.py` must leave out."""

import pydantic
import pytest
from packaging.version import Version

NEEDS_PYDANTIC_2_14 = pytest.mark.skipif(
    Version(pydantic.VERSION) < Version("2.14"),
    reason="liferaft refuses a Fraction in an older model, which also compares floats differently",
)
