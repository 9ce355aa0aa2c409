"""The script of a sweep, on a disk whose syncs have no effect."""

import runpy

import tests.tools.chaos.no_sync as _  # noqa: F401 - the import disables syncs

if __name__ == "__main__":
    runpy.run_module("tools.chaos.single_node", run_name="__main__")
