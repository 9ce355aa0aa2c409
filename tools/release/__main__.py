"""The command `python -m tools.release`."""

import itertools
import signal
import subprocess
import sys
import time
import tomllib
from collections.abc import Callable
from functools import partial
from typing import Final, Literal

from cyclopts import App, Parameter

from liferaft.cli.exits import ExitStatus
from liferaft.errors import ConfigurationError
from tools.command_line import run_app
from tools.release.archives import ADDON, ROOT, build, problems_of_source, problems_of_wheel
from tools.release.environments import (
    NO_EXTRA,
    WITH_ADDON,
    Environment,
    Versions,
    find_python,
    run_tests,
    try_out,
)

APP: Final = App(
    name="python -m tools.release", default_parameter=Parameter(negative=()), version_flags=()
)

_PROJECT: Final = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
PYTHONS: Final = tuple(
    f"python{each.rpartition(' ')[2]}"
    for each in _PROJECT["classifiers"]
    if each.startswith("Programming Language :: Python :: 3.")
)
EXTRAS: Final = (NO_EXTRA, *_PROJECT["optional-dependencies"], WITH_ADDON)


@APP.default
def check(
    *,
    part: tuple[Literal["wheel", "tests"], ...] = ("wheel", "tests"),
    python: tuple[str, ...] = PYTHONS,
    extra: tuple[str, ...] = EXTRAS,
    versions: tuple[Versions, ...] = ("newest", "lowest"),
) -> int:
    """Build the source distributions and the wheels into dist/, check them, and try them out.

    Each combination of the options gets an empty environment. Each option can be repeated.

    Parameters
    ----------
    part
        Use the wheel with each extra, or run `make test` in the source distribution.
    python
        Name or path of an interpreter.
    extra
        The only extra to install with the wheel, or none, or the add-on liferaft-etcd.
    versions
        Give the wheel the newest dependencies, or the lowest ones that pyproject.toml allows.
    """
    if unknown := sorted(set(extra) - set(EXTRAS)):
        raise ConfigurationError(f"there is no extra {unknown[0]}: use {', '.join(EXTRAS)}")
    interpreters = dict(map(find_python, python))
    try:
        source, wheel = build(ROOT, ROOT / "dist")
        addon_source, addon_wheel = build(ADDON, ROOT / "dist" / ADDON.name)
    except subprocess.CalledProcessError as error:
        print(error, file=sys.stderr)
        return ExitStatus.NEGATIVE
    problems = [
        *problems_of_source(source, ROOT),
        *problems_of_wheel(wheel, ROOT / "src" / "liferaft"),
        *problems_of_source(addon_source, ADDON),
        *problems_of_wheel(addon_wheel, ADDON / "src" / "liferaft_etcd"),
    ]
    trials: list[tuple[str, Callable[[], str | None]]] = []
    if "wheel" in part:
        combinations = itertools.product(interpreters, extra, versions)
        for each in itertools.starmap(Environment, combinations):
            version = interpreters[each.python]
            title = f"Python {version}, extra {each.extra}, {each.versions} versions"
            trials.append((title, partial(try_out, wheel, addon_wheel, each)))
    if "tests" in part:
        for executable, version in interpreters.items():
            trials.append((f"Python {version}, make test", partial(run_tests, source, executable)))
    for title, trial in trials:
        began = time.monotonic()
        output = trial()
        result = "ok" if output is None else f"FAILED\n{output}"
        print(f"{title} ({time.monotonic() - began:.0f} s): {result}", flush=True)
        if output is not None:
            problems.append(f"{title} failed")
    print("\n".join(problems) or f"All checks passed. The files are in {wheel.parent}")
    return ExitStatus.NEGATIVE if problems else ExitStatus.OK


if __name__ == "__main__":
    # Otherwise SIGTERM would leave the processes of an environment running.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(run_app(APP, sys.argv[1:]))
