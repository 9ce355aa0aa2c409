"""The files for a secure cluster, as `liferaft init` writes them. Needs `liferaft[tls]`.

    authority/    the key that signs all certificates, and the tokens; stays with the operator
    admin/        settings of a client with the role admin; also records the nodes and the classes
    client/       settings of an application
    NAME/         for each node: settings, certificate, tokens and a systemd unit

Each folder is complete: its paths are relative, so it works wherever it is copied.
"""

import ipaddress
import json
import re
import tomllib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from liferaft.errors import ConfigurationError
from liferaft.operating_system import create_private
from liferaft.ops.certificates import AUTHORITY, check_hosts, issue_certificate, make_authority
from liferaft.ops.settings import CONFIG_DEFAULT
from liferaft.rpc.server.access import new_token
from liferaft.transport.address import Address, parse_address

PORT: Final = 7400
HTTP_PORT_OFFSET: Final = 100
CERTIFICATE_DAYS: Final = 5 * 365

CLIENTS: Final = ("admin", "client")

_ROLES: Final = {"node": ["peer", "admin"], "admin": ["admin"], "client": []}
"""A node needs the role admin to add itself. Raft trusts every member with the whole cluster, so
the role gives it no further power."""

_UNIT: Final = """\
# Install this folder as /var/lib/liferaft, owned by the user liferaft, and copy this file to
# /etc/systemd/system. See docs/guides/deployment.md.
[Unit]
Description=liferaft node {node} of cluster {cluster}
After=network-online.target
Wants=network-online.target
RequiresMountsFor=/var/lib/liferaft/data
StartLimitIntervalSec=0

[Service]
Type=notify
User=liferaft
WorkingDirectory=/var/lib/liferaft
Environment=PATH=/opt/liferaft/bin:/usr/local/bin:/usr/bin
ExecStart=/usr/bin/env liferaft node --config liferaft.toml
Restart=always
RestartSec=1
# A restart cannot help a node that was removed (1), is misconfigured (2) or has damaged data (6).
RestartPreventExitStatus=1 2 6
# A node reads its snapshot when it starts, and writes one in a child process when it stops.
TimeoutStartSec=infinity
TimeoutStopSec=300
KillMode=mixed
LimitNOFILE=65536
NoNewPrivileges=yes
ProtectSystem=full
ProtectHome=yes
PrivateTmp=yes

[Install]
WantedBy=multi-user.target
"""


def parse_machines(pairs: Sequence[str]) -> dict[str, Address]:
    """Return the nodes of arguments like n1=HOST or n1=HOST:PORT; raises `ConfigurationError`."""
    machines: dict[str, Address] = {}
    for pair in pairs:
        name, _, host = pair.partition("=")
        if not (host and re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}", name)):
            raise ConfigurationError(
                f"{pair!r} is not of the form NAME=HOST, with letters, digits, - and _ in the name"
            )
        if name in machines or name in (AUTHORITY, *CLIENTS):
            raise ConfigurationError(f"the name {name} is taken: choose another")
        address = parse_address(
            host if re.search(r"^[^:]*:\d+$|]:\d+$", host) else _with_port(host)
        )
        is_usable = address.kind == "tcp" and address.host not in ("0.0.0.0", "::")
        if not (is_usable and 0 < address.port <= 65535 - HTTP_PORT_OFFSET):
            raise ConfigurationError(f"other machines cannot reach {name} at {host}: correct it")
        check_hosts([address.host])
        machines[name] = address
    if not machines:
        raise ConfigurationError("name the nodes, as in n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3")
    return machines


def _with_port(host: str) -> str:
    return str(Address("tcp", host.strip("[]"), PORT))


def is_cluster(directory: Path) -> bool:
    """Return whether `create_cluster` has written this directory."""
    return (directory / "admin" / CONFIG_DEFAULT).exists()


def create_cluster(
    directory: Path, machines: Mapping[str, Address], shared: dict[str, Any]
) -> None:
    """Write all folders of a new cluster. `shared` has the settings that all nodes get.

    Raises `ConfigurationError` before anything is written, and `OSError`.
    """
    if directory.exists() and any(directory.iterdir()):
        raise ConfigurationError(f"{directory} is not empty: choose another --directory")
    peers = {name: str(address) for name, address in machines.items()}
    _check_distinct(peers)
    authority = directory / AUTHORITY
    for each in (directory, authority):
        each.mkdir(mode=0o700, parents=True, exist_ok=True)
    make_authority(authority, name=f"liferaft cluster {shared['cluster']}"[:64])
    tokens = {new_token(): roles for roles in _ROLES.values()}
    _write(authority / "tokens.json", json.dumps(tokens, indent=2))
    for name, address in machines.items():
        _write_node(directory, name, address, shared, peers)
    for name in CLIENTS:
        _write_credentials(directory, name, name, "localhost")
    _write_clients(directory, shared, peers)


def add_machines(directory: Path, machines: Mapping[str, Address], replaces: str) -> None:
    """Write the folders of nodes that add themselves to the cluster, and update the clients.

    With `replaces`, the new node takes the place of that one. Raises as `create_cluster` does.
    """
    try:
        recorded = tomllib.loads((directory / "admin" / CONFIG_DEFAULT).read_text(encoding="utf-8"))
        peers: dict[str, str] = recorded["peers"]
    except (ValueError, KeyError) as error:
        raise ConfigurationError(
            f"{directory}/admin/{CONFIG_DEFAULT} is damaged: {error}"
        ) from error
    shared: dict[str, Any] = {
        key: recorded[key] for key in ("cluster", "object", "recipes") if key in recorded
    }
    if replaces and (replaces not in peers or len(machines) > 1 or len(peers) == 1):
        raise ConfigurationError(
            f"--replaces needs one new node, and one of several nodes; there are {', '.join(peers)}"
        )
    for name in machines:
        if (directory / AUTHORITY / f"{name}.crt").exists() or (directory / name).exists():
            raise ConfigurationError(
                f"the cluster in {directory} has or had a node {name}, and a name is never used"
                " twice. Choose a new name, or another --directory for a new cluster"
            )
    kept = {name: address for name, address in peers.items() if name != replaces}
    added = {name: str(address) for name, address in machines.items()}
    _check_distinct(kept | added)
    joining = {"join": True, "auto_join": True} | ({"replaces": replaces} if replaces else {})
    for name, address in machines.items():
        _write_node(directory, name, address, shared | joining, kept | {name: added[name]})
    _write_clients(directory, shared, kept | added)


def _check_distinct(peers: Mapping[str, str]) -> None:
    if len(set(peers.values())) < len(peers):
        raise ConfigurationError(
            "two nodes would have the same address: give each its own host or port, or use"
            " --replaces for a node that takes over an address"
        )


def _write_node(
    directory: Path, name: str, address: Address, shared: dict[str, Any], peers: Mapping[str, str]
) -> None:
    folder = directory / name
    _write_credentials(directory, name, "node", address.host)
    _write(folder / "tokens.json", (directory / AUTHORITY / "tokens.json").read_text().strip())
    unit = _UNIT.format(node=name, cluster=shared["cluster"])
    _write(folder / "liferaft.service", unit.strip(), mode=0o644)
    # On its own machine, a host name often resolves to a loopback address.
    is_name = not (address.is_loopback or _is_ip(address.host))
    listen = replace(address, host="0.0.0.0") if is_name else address
    settings = {"id": name, **shared, "data": "data", "listen": str(listen)}
    settings["http_listen"] = str(replace(listen, port=listen.port + HTTP_PORT_OFFSET))
    settings |= {"backup_directory": "backups", **_credential_settings(name)}
    _write_settings(folder, settings | {"tokens": "tokens.json"}, peers)


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def _write_clients(directory: Path, shared: dict[str, Any], peers: Mapping[str, str]) -> None:
    _write_settings(directory / "admin", shared | _credential_settings("admin"), peers)
    if (directory / "client").exists():  # The operator may have moved it to an application.
        _write_settings(directory / "client", _credential_settings("client"), peers)


def _write_credentials(directory: Path, name: str, kind: str, host: str) -> None:
    authority, folder = directory / AUTHORITY, directory / name
    certificate = issue_certificate(authority, name, hosts=[host], days=CERTIFICATE_DAYS)
    folder.mkdir(mode=0o700)
    # The certificate stays in the authority's folder too, as a record of the name.
    for each in (certificate, authority / f"{AUTHORITY}.crt"):
        _write(folder / each.name, each.read_text().strip(), mode=0o644)
    certificate.with_suffix(".key").rename(folder / f"{name}.key")
    tokens = json.loads((authority / "tokens.json").read_text())
    _write(folder / "token", next(each for each, roles in tokens.items() if roles == _ROLES[kind]))


def _credential_settings(name: str) -> dict[str, str]:
    return {
        "tls_certificate": f"{name}.crt",
        "tls_key": f"{name}.key",
        "tls_authority": f"{AUTHORITY}.crt",
        "token_file": "token",
    }


def _write_settings(folder: Path, settings: Mapping[str, Any], peers: Mapping[str, str]) -> None:
    # For strings, lists of strings and booleans, JSON is valid TOML.
    lines = [f"{key} = {json.dumps(value, ensure_ascii=False)}" for key, value in settings.items()]
    lines += ["", "# Add other settings above this table.", "[peers]"]
    lines += [f'"{name}" = "{address}"' for name, address in peers.items()]
    _write(folder / CONFIG_DEFAULT, "\n".join(lines), mode=0o644)


def _write(path: Path, text: str, mode: int = 0o600) -> None:
    with create_private(path) as file:
        file.write(f"{text}\n".encode())
    path.chmod(mode)
