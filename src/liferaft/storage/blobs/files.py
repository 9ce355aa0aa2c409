"""`FileBlobs`: one file for each blob, so that the simulated disk can lose and damage them."""

from collections.abc import Container, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from typing import Final

from liferaft.storage.blobs.values import BATCH_ITEMS, BlobId, Verified, verify
from liferaft.storage.disk import Disk, read_file, sync, sync_directory

_UNFINISHED: Final = "new"


class FileBlobs:
    """Implements `BlobStore` on a disk that does one thing at a time."""

    def __init__(self, disk: Disk, directory: str) -> None:
        self._disk = disk
        self._directory = directory
        # An earlier process may have been killed between a rename and the sync of the directory.
        self._are_names_durable = False

    def put(self, packed: Mapping[BlobId, bytes]) -> None:
        """See `BlobStore`."""
        self._disk.make_directory(self._directory)
        self._renew_names()
        self._are_names_durable = False
        unfinished = f"{self._directory}/{_UNFINISHED}"
        for blob, data in packed.items():
            with suppress(FileNotFoundError):
                self._disk.remove(unfinished)  # Its sync may have failed in an earlier process.
            with closing(self._disk.open(unfinished, create=True)) as file:
                file.write(0, data)
                sync(file, unfinished)
            self._disk.rename(unfinished, self._path(blob))
        self._sync_names()

    def repair(self, packed: Mapping[BlobId, bytes]) -> None:
        """See `BlobStore`."""
        self.put(packed)

    def get(self, ids: Sequence[BlobId]) -> dict[BlobId, Verified]:
        """See `BlobStore`."""
        present = self._present(ids)
        return verify({each: read_file(self._disk, self._path(each)) for each in present})

    def scan(self, ids: Container[BlobId]) -> Iterator[dict[BlobId, Verified]]:  # noqa: ARG002
        """Find nothing, because there is no index."""
        return iter(())

    def positions(self, ids: Sequence[BlobId]) -> dict[BlobId, int]:
        """See `BlobStore`."""
        present = self._present(ids)
        if present and not self._are_names_durable:
            self._renew_names()
            self._sync_names()
        return dict.fromkeys(present, 0)

    def ids_after(self, last: BlobId) -> list[BlobId]:
        """See `BlobStore`."""
        names = self._disk.names(self._directory) if self._disk.exists(self._directory) else []
        ids = (bytes.fromhex(name) for name in names if name != _UNFINISHED)
        return [each for each in ids if each > last][:BATCH_ITEMS]

    def delete(self, ids: Sequence[BlobId]) -> None:
        """See `BlobStore`."""
        for each in self._present(ids):
            self._disk.remove(self._path(each))

    def generation(self) -> int:
        """Return a constant, because the damage of one file never affects another blob."""
        return 1

    def has_old_files(self) -> bool:
        """Return False, because no file is set aside."""
        return False

    def only_in_old_files(self, ids: Sequence[BlobId]) -> dict[BlobId, Verified]:  # noqa: ARG002
        """Return nothing, because no file is set aside."""
        return {}

    def discard_before(self, generation: int) -> None:
        """Do nothing, because no file is set aside."""

    def close(self) -> None:
        """Do nothing, because no file stays open."""

    def _renew_names(self) -> None:
        """Write the doubtful names again: after a failed sync, no later one would store them."""
        for name in [] if self._are_names_durable else self._disk.names(self._directory):
            self._disk.rename(f"{self._directory}/{name}", f"{self._directory}/{name}")

    def _sync_names(self) -> None:
        sync_directory(self._disk, self._directory)
        self._are_names_durable = True

    def _present(self, ids: Sequence[BlobId]) -> list[BlobId]:
        return [each for each in ids if self._disk.exists(self._path(each))]

    def _path(self, blob: BlobId) -> str:
        return f"{self._directory}/{blob.hex()}"
