"""Describes where results come from: the command, the day, the machine and the versions."""

import importlib.metadata
import os
import platform
import re
import shutil
import subprocess
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec

from tools.bench.actors import restate
from tools.bench.actors.systems import postgres_programs

PACKAGES: Final = {
    "liferaft": "liferaft",
    "msgspec": "msgspec",
    "uvloop": "uvloop",
    "PySyncObj": "pysyncobj",
    "Pyro5": "Pyro5",
    "RPyC": "rpyc",
    "gRPC": "grpcio",
    "FastAPI": "fastapi",
    "uvicorn": "uvicorn",
    "httptools": "httptools",
    "httpx": "httpx",
    "pydantic": "pydantic",
    "psycopg": "psycopg",
    "RQ": "rq",
}
"""The Python distributions, by their names on the page."""

_CPU_INFO: Final = Path("/proc/cpuinfo")


class Origin(msgspec.Struct, frozen=True):
    """The circumstances of a run. `options` are those of `compare`, as they were typed."""

    options: str
    day: str
    machine: str
    versions: dict[str, str]


def current_origin(options: str) -> Origin:
    """Return the origin of a run that begins now. It has no version for a missing system."""
    versions = {"Python": platform.python_version()}
    for name, package in PACKAGES.items():
        if found := next(iter(importlib.metadata.distributions(name=package)), None):
            versions[name] = found.version
    for name in ("etcd", "h2load", "redis-server"):
        if program := shutil.which(name):
            versions[name] = _version_of(program)
    if restate.is_available():
        versions["Restate"] = restate.VERSION
    if programs := postgres_programs():
        versions["PostgreSQL"] = _version_of(programs / "postgres")
    machine = f"{os.cpu_count()} cores ({_processor()})"
    return Origin(options, f"{datetime.now(UTC):%Y-%m-%d}", machine, versions)


def _version_of(program: str | Path) -> str:
    output = subprocess.check_output([program, "--version"], text=True)  # noqa: S603
    return str(re.findall(r"\d+(?:\.\d+)+", output)[0])


def _processor() -> str:
    text = _CPU_INFO.read_text(encoding="utf-8") if _CPU_INFO.exists() else ""
    model = re.search(r"^model name\s*: (.+)$", text, re.MULTILINE)
    return f"{model[1]}, {platform.machine()}" if model else platform.machine()
