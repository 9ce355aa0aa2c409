"""Fixtures that skip tests if this machine lacks a requirement."""

import pytest

from tools.chaos.loop_disk import enter_private_mounts
from tools.chaos.requirements import Requirement, missing_requirements


@pytest.fixture(scope="session", autouse=True)
def _private_mounts() -> None:
    """Use private mounts: processes of parallel tests would inherit them and keep them in use."""
    enter_private_mounts()


def _skip_without(*needs: Requirement) -> None:
    if reason := missing_requirements(needs):
        pytest.skip(reason)


@pytest.fixture
def strace() -> None:
    """Skip the test if strace is not available."""
    _skip_without(Requirement.STRACE)


@pytest.fixture
def loop_devices() -> None:
    """Skip the test if loop devices are not available."""
    _skip_without(Requirement.LOOP)
