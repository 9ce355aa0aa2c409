"""Checks the settings that users write, and converts them to the `NodeConfig` of the engine."""

import re
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from liferaft.client.node_settings import NodeSettings, refuse_memory
from liferaft.client.settings import parse_peers
from liferaft.cluster.config import NodeConfig, checked
from liferaft.cluster.engine.snapshots import SnapshotPolicy
from liferaft.errors import AddressError, ConfigurationError
from liferaft.raft.config import PROFILES
from liferaft.rpc.transport.address import parse_address
from liferaft.rpc.transport.tls import tls_from
from liferaft.system.operating_system import IS_WINDOWS

FOR_DEVELOPMENT: Final = (
    "On Windows, a node is only for development: it cannot sync a directory, so a power failure can"
    " lose its data."
)


def node_config(settings: NodeSettings) -> NodeConfig:
    """Return the checked configuration; raises `ConfigurationError` or `AddressError`."""
    refuse_memory(settings.data)
    if not re.fullmatch(r"([1-9][0-9]{0,19}(\.[1-9][0-9]*)?)?", settings.skip_entry):
        raise ConfigurationError(
            f"--skip-entry is {settings.skip_entry}: give a log index, such as 7 or 7.2"
        )
    # The name of a backup has its time in whole seconds. The negation also refuses NaN.
    if not (settings.backup_interval >= 1 and settings.backup_keep >= 1):
        raise ConfigurationError("--backup-interval and --backup-keep must be at least 1")
    if settings.replaces and not settings.auto_join:
        raise ConfigurationError("--replaces needs --auto-join")
    if IS_WINDOWS:
        _check_loopback(settings)
    former_names = dict.fromkeys(settings.remove_object or (), "")
    for each in settings.rename_object or ():
        old, _, former_names[old] = each.partition("=")
        if not (old and former_names[old]):
            raise ConfigurationError(f"--rename-object is {each!r}: give OLD=NEW")
    config = NodeConfig(
        former_names=former_names,
        node_id=settings.id,
        peers=dict(parse_peers(settings.peers)),
        data=str(Path(settings.data)),
        listen=settings.listen,
        is_joining=settings.join,
        replaces=settings.replaces,
        cluster_name=settings.cluster,
        segment_bytes=settings.segment_bytes,
        raft=replace(
            PROFILES[settings.profile],
            keep_entries=settings.keep_entries,
        ),
        snapshots=SnapshotPolicy(
            entries=settings.snapshot_entries, log_bytes=settings.snapshot_log_bytes
        ),
        wait_max=settings.wait_max,
        compare_interval=settings.compare_interval,
        tls=tls_from(settings.tls_certificate, settings.tls_key, settings.tls_authority),
        insecure=settings.insecure,
        tokens=settings.tokens,
        token=settings.token_file,
        accepts_changed_code=settings.accept_changed_code,
        skipped_entry=settings.skip_entry,
    )
    return checked(config)


def _check_loopback(settings: NodeSettings) -> None:
    own = settings.listen or dict(parse_peers(settings.peers)).get(settings.id)
    for address in filter(None, (own, settings.http_listen)):
        if not parse_address(address).is_loopback:
            raise AddressError(
                f"{address} can be reached from other machines. {FOR_DEVELOPMENT} Listen on"
                " 127.0.0.1, or run the node on Linux or macOS"
            )
