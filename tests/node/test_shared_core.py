"""A follower yields its core, but not again and again to a busy program."""

from unittest import mock

import pytest

from liferaft.node.shared_core import SharedCore


@pytest.mark.parametrize(("kept", "yields"), [(0.0002, range(800, 900)), (0.004, range(8, 12))])
def test_the_yields_of_one_second_depend_on_how_long_others_keep_the_core(
    kept: float, yields: range
) -> None:
    core, now = SharedCore(), 0.0

    def run_another_process() -> None:
        nonlocal now
        now += kept

    with (
        mock.patch("time.perf_counter", lambda: now),  # noqa: PT008 - it varies
        mock.patch("os.sched_yield", side_effect=run_another_process) as sched_yield,
    ):
        while now < 1:
            core.give_way()
            now += 0.001

    assert sched_yield.call_count in yields
