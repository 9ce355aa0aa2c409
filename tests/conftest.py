"""Setup that applies to all tests."""

import asyncio
import signal

import pytest

from tests.profiles import load_profile

load_profile()

# A shell starts background jobs with SIGINT ignored, and test processes would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_collection_finish(session: pytest.Session) -> None:
    """Leave the main thread without a current event loop.

    looptime asks for the current loop around synchronous tests too. asyncio would then create one
    that is never closed, and the resulting warning would fail the next test.
    """
    asyncio.set_event_loop(None)
