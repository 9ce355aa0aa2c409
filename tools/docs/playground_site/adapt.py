"""Runs under Pyodide: supplies what liferaft misses there, and defines `answer` for the worker."""

import asyncio
import importlib
import logging
import sys
import time
import types

# The simulator never asks for the limits of the process.
sys.modules["resource"] = types.ModuleType("resource")

# The constant exists, but reading that clock raises OSError.
vars(time).pop("CLOCK_BOOTTIME", None)

# The nodes would log each fault, which the page shows already.
logging.getLogger("liferaft").setLevel(logging.CRITICAL)

tab = importlib.import_module("liferaft_playground.requests").Tab()


def answer(request: str) -> str:
    """Execute a request of the page."""
    # Pyodide's event loop always counts as running, but a simulation must run its own.
    asyncio._set_running_loop(None)  # noqa: SLF001
    return str(tab.answer(request))
