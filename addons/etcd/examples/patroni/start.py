"""Runs two PostgreSQL servers under Patroni, which keeps its leader lock in liferaft."""

import argparse
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path


def free_address() -> str:
    """Return a loopback address with an unused port."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return f"127.0.0.1:{probe.getsockname()[1]}"


def configuration(name: str, endpoints: str, programs: Path) -> dict[str, object]:
    """Return Patroni's settings for one server. Only the section etcd3 concerns liferaft."""
    rest, postgres = free_address(), free_address()
    return {
        "scope": "shop",
        "name": name,
        "etcd3": {"hosts": endpoints},
        "restapi": {"listen": rest, "connect_address": rest},
        "bootstrap": {"dcs": {"ttl": 20, "loop_wait": 1, "retry_timeout": 9}},
        "postgresql": {
            "listen": postgres,
            "connect_address": postgres,
            "bin_dir": str(programs),
            "data_dir": str(Path(name).absolute()),
            "pgpass": str(Path(f"{name}.pgpass").absolute()),
            "parameters": {"unix_socket_directories": ""},
            "basebackup": [{"checkpoint": "fast"}],
            "pg_hba": [
                "host all all 127.0.0.1/32 trust",
                "host replication all 127.0.0.1/32 trust",
            ],
            "authentication": {
                "superuser": {"username": "postgres"},
                "replication": {"username": "replicator"},
            },
        },
    }


def run(stack: ExitStack, name: str, *arguments: str) -> int:
    """Run a Python module until `stack` is closed, and return its process id."""
    with Path(f"{name}.log").open("w") as log:
        command = [sys.executable, "-m", *arguments]
        process = subprocess.Popen(command, stdout=log, stderr=log, process_group=0)  # noqa: S603
    stack.enter_context(process)
    stack.callback(process.terminate)
    return process.pid


def start_liferaft(stack: ExitStack) -> str:
    """Run three nodes with an etcd API for each, and return the endpoints."""
    nodes = "--address=127.0.0.1:23781,127.0.0.1:23782,127.0.0.1:23783"
    fronts = {"n1": "127.0.0.1:23791", "n2": "127.0.0.1:23792", "n3": "127.0.0.1:23793"}
    urls = ",".join(f"{node}=http://{address}" for node, address in fronts.items())
    run(stack, "liferaft", "liferaft", "up", "-v", nodes)
    for node, address in fronts.items():
        options = [nodes, f"--id={node}", f"--listen={address}", f"--urls={urls}"]
        run(stack, f"etcd-{node}", "liferaft_etcd", *options)
    return ",".join(fronts.values())


def main(endpoints: str) -> None:
    """Start everything in a temporary directory, and stop it at Ctrl-C."""
    debian = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if not (initdb := debian or shutil.which("initdb")):
        sys.exit("PostgreSQL is missing: apt install postgresql")
    if os.geteuid() == 0:
        sys.exit("PostgreSQL does not run as root: use another user")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), ExitStack() as stack:
        os.chdir(stack.enter_context(tempfile.TemporaryDirectory(prefix="patroni-")))
        if not endpoints:
            endpoints = start_liferaft(stack)
        for name in ("pg1", "pg2"):
            settings = configuration(name, endpoints, Path(initdb).resolve().parent)
            Path(f"{name}.yaml").write_text(json.dumps(settings))  # JSON is valid YAML.
            print(f"{name} is process {run(stack, name, 'patroni', f'{name}.yaml')}")
        print(f"The settings and the logs are in {Path.cwd()}")
        print(f"Try: patronictl -c {Path.cwd()}/pg1.yaml list --watch 1", flush=True)
        signal.pause()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--endpoints", default="", help="use this etcd API instead of a new one")
    main(parser.parse_args().endpoints)
