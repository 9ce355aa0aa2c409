"""Fixtures that skip tests if this machine lacks a requirement."""

import asyncio

import pytest

from tools.chaos.loop_disk import enter_private_mounts
from tools.chaos.requirements import Requirement, missing_requirements


def pytest_collection_finish(session: pytest.Session) -> None:
    """Set the current event loop to None, so that asyncio does not create one between tests.

    looptime asks for the current loop around synchronous tests, too. asyncio would then create a
    loop that is never closed, and the resulting warning would fail the next test.
    """
    asyncio.set_event_loop(None)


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
