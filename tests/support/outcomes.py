"""Expects a call whose result is lost."""

import pytest

from liferaft.errors import CommandTimedOut, OutcomeUnknown


def raises_lost_result(match: str | None = None) -> pytest.RaisesExc[OutcomeUnknown]:
    """Expect `OutcomeUnknown`, but not that of a call which only hangs until its deadline."""
    return pytest.RaisesExc(
        OutcomeUnknown, match=match, check=lambda error: not isinstance(error, CommandTimedOut)
    )
