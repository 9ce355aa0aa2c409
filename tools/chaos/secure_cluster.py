"""A local cluster with TLS, in which all nodes and clients share one certificate."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from typing_extensions import override

from liferaft import api
from liferaft.cluster.admin.interface import NodeAdmin
from liferaft.cluster.status.report import NODE_OBJECT
from liferaft.node.certificates import issue_certificate, make_authority
from liferaft.node.local_cluster import LocalCluster
from liferaft.raft.types import NodeId
from liferaft.rpc.transport.tls import Tls

_FOLDER: Final = "certificates"
_FILES: Final = {"certificate": "all.crt", "key": "all.key", "authority": "authority.crt"}


def tls_of(directory: Path) -> Tls | None:
    """Return the TLS settings for the clients of the cluster in a directory, if it has any."""
    folder = directory / _FOLDER
    return Tls(*(str(folder / name) for name in _FILES.values())) if folder.exists() else None


class SecureCluster(LocalCluster):
    """A `LocalCluster` that makes its certificate in `directory`."""

    def __init__(
        self, size: int, *, directory: Path, options: Sequence[str] = (), **others: Any
    ) -> None:
        folder = directory / _FOLDER
        folder.mkdir(parents=True)
        make_authority(folder, name="chaos")
        issue_certificate(folder, "all", hosts=["127.0.0.1"], days=1, roles=["peer", "admin"])
        tls = [f"--tls-{kind}={folder / name}" for kind, name in _FILES.items()]
        super().__init__(size, directory=directory, options=[*options, *tls], **others)

    @override
    async def admin(self, node: NodeId) -> NodeAdmin:
        if node not in self._admins:
            self._admins[node] = await api.aconnect(
                NodeAdmin, self.addresses[node], name=NODE_OBJECT, tls=tls_of(self.directory)
            )
        return self._admins[node]
