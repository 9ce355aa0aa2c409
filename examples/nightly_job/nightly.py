"""A nightly report that runs on exactly one of several machines."""

import argparse
import os

from liferaft.recipes import Cron, Firing


def write_report(run: Firing) -> None:
    """Stand in for the real job."""
    print(f"process {os.getpid()} writes the report for {run.time:%F %T}", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("expression", nargs="?", default="0 3 * * *", help="a cron expression")
    expression = parser.parse_args().expression

    Cron("report", expression, time_zone="Europe/Berlin", missed="once").run(write_report)
