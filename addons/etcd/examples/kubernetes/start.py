"""Runs the API server of Kubernetes, which keeps its objects in liferaft. No pod can run."""

import argparse
import json
import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path


def run(stack: ExitStack, name: str, *command: str) -> subprocess.Popen[bytes]:
    """Run a command until `stack` is closed."""
    with Path(f"{name}.log").open("w") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log, process_group=0)  # noqa: S603
    stack.enter_context(process)
    stack.callback(process.terminate)
    return process


def wait(process: subprocess.Popen[bytes], name: str, is_ready: Callable[[], bool]) -> None:
    """Wait until a process is ready. Exit with the end of its log if it fails."""
    while not is_ready():
        if process.poll() is not None:
            last_lines = Path(f"{name}.log").read_text().splitlines()[-10:]
            sys.exit("\n".join([f"{name} has ended. Its last lines:", *last_lines]))
        time.sleep(0.5)


def has_logged(name: str, text: str) -> bool:
    """Return whether the log of a process contains a text."""
    return text in Path(f"{name}.log").read_text()


def succeeds(*command: str) -> bool:
    """Run a command without output."""
    return subprocess.run(command, capture_output=True, check=False).returncode == 0  # noqa: S603


def server_options(endpoints: str) -> list[str]:
    """Write the files that the server and kubectl need, and return the server's options."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    url, token = f"https://127.0.0.1:{port}", secrets.token_hex()
    if not succeeds("openssl", "genrsa", "-out", "accounts.key", "2048"):
        sys.exit("openssl could not create a key")
    Path("tokens.csv").write_text(f"{token},admin,1,system:masters\n")
    cluster = {"server": url, "certificate-authority": "certs/apiserver.crt"}
    kubeconfig = {
        "clusters": [{"name": "local", "cluster": cluster}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "local", "context": {"cluster": "local", "user": "admin"}}],
        "current-context": "local",
    }
    Path("kubeconfig").write_text(json.dumps(kubeconfig))
    return [
        # Only this option concerns liferaft.
        "--etcd-servers=" + ",".join(f"http://{each}" for each in endpoints.split(",")),
        *("--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", f"--secure-port={port}"),
        *("--endpoint-reconciler-type=none", "--cert-dir=certs", "--token-auth-file=tokens.csv"),
        f"--service-account-issuer={url}",
        "--service-account-key-file=accounts.key",
        "--service-account-signing-key-file=accounts.key",
        "--etcd-compaction-interval=10s",
    ]


def start_liferaft(stack: ExitStack) -> str:
    """Run three nodes with an etcd API for each, and return the endpoints."""
    nodes = "--address=127.0.0.1:23784,127.0.0.1:23785,127.0.0.1:23786"
    fronts = {"n1": "127.0.0.1:23794", "n2": "127.0.0.1:23795", "n3": "127.0.0.1:23796"}
    urls = ",".join(f"{node}=http://{address}" for node, address in fronts.items())
    cluster = run(stack, "liferaft", sys.executable, "-m", "liferaft", "up", "-v", nodes)
    wait(cluster, "liferaft", partial(has_logged, "liferaft", "is ready"))
    for node, address in fronts.items():
        name = f"etcd-{node}"
        options = [nodes, f"--id={node}", f"--listen={address}", f"--urls={urls}"]
        front = run(stack, name, sys.executable, "-m", "liferaft_etcd", *options)
        wait(front, name, partial(has_logged, name, "The etcd API is at"))
    return ",".join(fronts.values())


def main(endpoints: str) -> None:
    """Start everything in a temporary directory, and stop it at Ctrl-C."""
    if not all(map(shutil.which, ("kube-apiserver", "kubectl", "openssl"))):
        sys.exit("this needs kube-apiserver, kubectl and openssl: see README.md")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), ExitStack() as stack:
        os.chdir(stack.enter_context(tempfile.TemporaryDirectory(prefix="kubernetes-")))
        if not endpoints:
            endpoints = start_liferaft(stack)
        server = run(stack, "apiserver", "kube-apiserver", *server_options(endpoints))
        stack.callback(server.kill)  # It would wait a minute for its watches.
        kubectl = ["kubectl", "--kubeconfig=kubeconfig", "--cache-dir=cache"]
        wait(server, "apiserver", lambda: succeeds(*kubectl, "get", "namespace", "default"))
        print(f"The API server is ready. Its log is in {Path.cwd()}. In another terminal, try:")
        print(f"  export KUBECONFIG={Path.cwd()}/kubeconfig")
        print("  kubectl create configmap color --from-literal=sky=blue")
        print(f"  etcdctl --endpoints {endpoints} get --prefix --keys-only /registry/configmaps")
        sys.stdout.flush()
        signal.pause()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--endpoints", default="", help="use this etcd API instead of a new one")
    main(parser.parse_args().endpoints)
