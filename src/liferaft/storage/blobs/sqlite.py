"""`SqliteBlobs`: the blobs of a real disk, in one table of SQLite.

The files are named `NUMBER.sqlite`, and only the one with the highest number is written. A file
that is malformed or was deleted is *set aside*: the next number begins, and the old file remains a
source until the new one is complete. Names are never reused, because SQLite finds and deletes the
write-ahead log of a file by its name. The number 0 is for a source that an operator adds.

SQLite has no checksums. In a trial, 300 flipped bits gave 184 wrong values, 31 missing rows and
only 24 errors, so each value is checked against its id.

A thread waits for the GIL after each row of a result. So each statement handles many blobs, and
returns one row.
"""

# ruff: noqa: S608 - statements are joined from constants and from marks for parameters

import errno
import logging
import sqlite3
import tempfile
import threading
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import chain
from pathlib import Path
from typing import Any, Final, TypeVar

from liferaft.errors import DiskFailed
from liferaft.storage.blobs.values import (
    BATCH_ITEMS,
    ID_BYTES,
    BlobId,
    Verified,
    batches,
    chunks,
    verify,
)
from liferaft.storage.disk import SystemDisk, is_full, sync_directory

ResultT = TypeVar("ResultT")

_log: Final = logging.getLogger("liferaft.storage")

_SUFFIX: Final = ".sqlite"

_STATEMENT_BLOBS: Final = 480
"""SQLite before 3.32 accepts 999 parameters."""

_ROW_ID_MAX: Final = 2**62

_PAGE_BYTES: Final = 4096

_FREE_PAGES_MAX: Final = 32 * 1024
"""The file keeps these 128 MiB of free pages, or a quarter of its size if that is less. The next
snapshot reuses them, whereas returning them moves other pages."""

_SCARCE_BYTES: Final = 1024 * 1024 * 1024
"""With less free space, the file keeps no free pages: only the volume's space lets actors grow."""

_LEFT_BYTES: Final = 2 * 1024 * 1024
"""New values leave this much free space. Without any, the snapshot that would free values can be
neither taken nor fetched."""

_FEW_BYTES: Final = 256 * 1024

_VACUUM_PAGES: Final = 2048
"""The pages that one transaction returns. The write-ahead log needs room for as many."""

_SETUP: Final = f"""
    PRAGMA page_size = {_PAGE_BYTES};
    PRAGMA auto_vacuum = INCREMENTAL;
    PRAGMA journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS blobs (id BLOB NOT NULL UNIQUE, data BLOB NOT NULL);
"""
_WRITER: Final = """
    PRAGMA synchronous = FULL;
    PRAGMA fullfsync = ON;
    PRAGMA secure_delete = OFF;
    PRAGMA wal_autocheckpoint = 0;
    PRAGMA temp_store = MEMORY;
    PRAGMA cell_size_check = ON;
    PRAGMA journal_size_limit = 16777216;
"""

_FAILED_SYNC: Final = ("SQLITE_IOERR_FSYNC", "SQLITE_IOERR_DIR_FSYNC")
_NO_SPACE: Final = ("SQLITE_FULL", "SQLITE_IOERR_SHMSIZE")
_UNREADABLE: Final = ("SQLITE_IOERR_READ", "SQLITE_IOERR_SHORT_READ", "SQLITE_IOERR_CORRUPTFS")
_OF_THE_SYSTEM: Final = ("SQLITE_IOERR", "SQLITE_CANTOPEN", "SQLITE_BUSY", "SQLITE_PROTOCOL")


class _Malformed(Exception):
    """The file is damaged or deleted, and must not be written any more."""


def _lacks_space(name: str, path: str) -> bool:
    """Return whether SQLite's error `name` means that the volume or the user's quota is full."""
    if name == "SQLITE_IOERR_WRITE":
        # SQLite reports a full quota like a broken disk, and Python hides the system's error. A
        # write to another file reveals it.
        try:
            with tempfile.TemporaryFile(dir=Path(path).parent) as probe:
                probe.write(bytes(_FEW_BYTES))
        except OSError as error:
            return is_full(error)
    return name in _NO_SPACE


@contextmanager
def _translated_errors(path: str) -> Iterator[None]:
    """Raise `OSError` for a fault of the system, and `_Malformed` for all other errors.

    Damage shows in many ways, such as a missing table, or a message that is not UTF-8.
    """
    try:
        yield
    except (sqlite3.Error, UnicodeDecodeError) as error:
        name = getattr(error, "sqlite_errorname", "")
        if name in _FAILED_SYNC:
            raise DiskFailed(f"{path} could not be synced: {error}") from error
        if _lacks_space(name, path):
            raise OSError(errno.ENOSPC, f"no space is left for {path}") from error
        if name.startswith(_OF_THE_SYSTEM) and name not in _UNREADABLE:
            raise OSError(errno.EIO, f"{path} cannot be used: {error} ({name})") from error
        raise _Malformed(str(error)) from error


class _Connection:
    """A connection that opens at its first use, and that one thread uses at a time."""

    def __init__(self, path: str, mode: str, prepare: Callable[[sqlite3.Connection], None]) -> None:
        self._path = path
        self._uri = f"{Path(path).absolute().as_uri()}?mode={mode}"
        self._prepare = prepare
        self._lock = threading.Lock()
        self._opened: sqlite3.Connection | None = None
        self._is_closed = False

    @contextmanager
    def use(self) -> Iterator[sqlite3.Connection]:
        with self._lock, _translated_errors(self._path):
            if self._is_closed:
                raise OSError(errno.EBADF, f"{self._path} is closed")
            self._opened = self._opened or self._open()
            yield self._opened

    def _open(self) -> sqlite3.Connection:
        # A cached statement would keep copies of its values.
        connection = sqlite3.connect(
            self._uri, uri=True, isolation_level=None, check_same_thread=False, cached_statements=0
        )
        try:
            self._prepare(connection)
        except BaseException:
            connection.close()
            raise
        return connection

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            if self._opened is not None:
                self._opened.close()


def _row(connection: sqlite3.Connection, statement: str, values: Sequence[object] = ()) -> Any:
    return connection.execute(statement, values).fetchall()[0]


def _marks(items: Sequence[object], mark: str = "?") -> str:
    return ",".join([mark] * len(items))


def _prepare_reader(connection: sqlite3.Connection) -> None:
    # The first read opens the files, which stay readable if another program deletes them.
    _row(connection, "PRAGMA schema_version")


def _prepare_writer(connection: sqlite3.Connection) -> None:
    connection.executescript(_WRITER)
    if not _row(connection, "SELECT count(*) FROM sqlite_master")[0]:
        connection.executescript(_SETUP)
    # An earlier process may have ended between a commit and its sync. Those blobs are visible, so
    # a snapshot would rely on them.
    _checkpoint(connection, "TRUNCATE")


def _checkpoint(connection: sqlite3.Connection, mode: str = "PASSIVE") -> None:
    """Copy the write-ahead log to the file. An automatic checkpoint would ignore a failed sync."""
    try:
        _row(connection, f"PRAGMA wal_checkpoint({mode})")
    except sqlite3.OperationalError as error:
        # A checkpoint syncs the write-ahead log before it needs space.
        _, _, path = _row(connection, "PRAGMA database_list")
        if not _lacks_space(error.sqlite_errorname, path):
            raise


class _Database:
    """One file. A second connection reads, so that a query does not wait for a sync.

    Only one connection writes: with two, SQLite before 3.51.3 can lose a commit in a checkpoint.
    """

    def __init__(self, disk: SystemDisk, path: str) -> None:
        self.path: Final = path
        self._disk = disk
        self._writer = _Connection(path, "rw", _prepare_writer)
        # Otherwise a tool would have to create files, which a full or read-only disk refuses.
        is_closed = disk.is_read_only and not disk.exists(f"{path}-wal")
        self._reader = _Connection(path, "ro&immutable=1" if is_closed else "ro", _prepare_reader)
        self._file_ids: list[tuple[int, int] | None] | None = None

    def check(self) -> None:
        """Open the file, or raise `_Malformed` if its writes would go to a deleted file."""
        if self._disk.is_read_only:
            return
        paths = (self.path, f"{self.path}-wal")
        if self._file_ids is None and self._disk.exists(self.path):
            with self._writer.use(), self._reader.use():
                self._file_ids = list(map(self._disk.file_id, paths))
        if self._file_ids != list(map(self._disk.file_id, paths)):
            raise _Malformed("it was deleted or replaced")
        if not Path(self.path).stat().st_size:
            raise _Malformed("it was emptied")

    def put(self, packed: Mapping[BlobId, bytes]) -> None:
        with self._writer.use() as connection:
            self._check_space(connection, sum(map(len, packed.values())))
            with connection:
                connection.execute("BEGIN")
                for rows in chunks(packed.items(), _STATEMENT_BLOBS):
                    statement = f"REPLACE INTO blobs VALUES {_marks(rows, '(?,?)')}"
                    connection.execute(statement, list(chain.from_iterable(rows)))
            _checkpoint(connection)
        self.check()

    def _free_bytes(self) -> int:
        return self._disk.free_bytes(str(Path(self.path).parent))

    def _check_space(self, connection: sqlite3.Connection, size_bytes: int) -> None:
        # The values go to the write-ahead log and then to the file. Both reuse their own space.
        log_path = Path(f"{self.path}-wal")
        in_log = log_path.stat().st_size if log_path.exists() else 0
        in_file = _row(connection, "PRAGMA freelist_count")[0] * _PAGE_BYTES
        log_bytes = size_bytes
        # A later deletion must fit too, unless a few values hold up the snapshot that precedes it.
        if size_bytes > _FEW_BYTES:
            log_bytes = max(size_bytes, _VACUUM_PAGES * _PAGE_BYTES)
        added_bytes = max(log_bytes - in_log, 0) + max(size_bytes - in_file, 0)
        if self._free_bytes() < added_bytes + _LEFT_BYTES:
            raise OSError(errno.ENOSPC, f"no space is left for {self.path}")

    def repair(self, packed: Mapping[BlobId, bytes]) -> None:
        self.put(packed)
        # A damaged index can hide a row however often it is written, and without an error.
        if len(self.get(list(packed))) < len(packed):
            raise _Malformed("a value is wrong right after its write")

    def get(self, ids: Sequence[BlobId]) -> dict[BlobId, Verified]:
        values = []
        for chunk in chunks(ids, _STATEMENT_BLOBS):
            columns = _marks(chunk, "(SELECT CAST(data AS BLOB) FROM blobs WHERE id = ?)")
            with self._reader.use() as connection:
                values += _row(connection, f"SELECT {columns}", chunk)
        return verify(dict(zip(ids, values, strict=True)))

    def salvage(self, ids: Sequence[BlobId]) -> dict[BlobId, Verified]:
        """Return the values that can still be read. One damaged page fails a whole statement."""
        try:
            return self.get(ids)
        except _Malformed:
            half = len(ids) // 2
            return self.salvage(ids[:half]) | self.salvage(ids[half:]) if half else {}
        except OSError:
            if self._disk.exists(self.path):
                raise
            return {}

    def scan(self, ids: Container[BlobId]) -> Iterator[dict[BlobId, Verified]]:
        """Read the table without its index, and jump ever further while it is malformed."""
        statement = (
            "SELECT rowid, CAST(id AS BLOB) FROM blobs NOT INDEXED"
            f" WHERE rowid > ? ORDER BY rowid LIMIT {_STATEMENT_BLOBS}"
        )
        last = 0
        jump = 1
        while last < _ROW_ID_MAX and self._disk.exists(self.path):
            rows: list[tuple[int, BlobId]] = []
            with suppress(_Malformed), self._reader.use() as connection:
                rows.extend(connection.execute(statement, [last]))  # An error keeps earlier rows.
            wanted = {blob: row_id for row_id, blob in rows if blob in ids}
            for batch in batches(wanted):
                yield verify({blob: self._value_at(wanted[blob]) for blob in batch})
            yield {}
            if rows and rows[-1][0] > last:
                last = rows[-1][0]
                jump = 1
            else:
                last += jump
                jump *= 2

    def _value_at(self, row_id: int) -> Any:
        statement = "SELECT (SELECT CAST(data AS BLOB) FROM blobs WHERE rowid = ?)"
        with suppress(_Malformed), self._reader.use() as connection:
            return _row(connection, statement, [row_id])[0]
        return None

    def positions(self, ids: Sequence[BlobId]) -> dict[BlobId, int]:
        found = {}
        for chunk in chunks(ids, _STATEMENT_BLOBS):
            # A column for each blob, as in `get`, would take four times as long to compile.
            rows = f"SELECT id, rowid AS place FROM blobs WHERE id IN ({_marks(chunk)})"
            statement = f"SELECT group_concat(printf('%s:%d', hex(id), place), ' ') FROM ({rows})"
            with self._reader.use() as connection:
                (text,) = _row(connection, statement, chunk)
            for pair in (text or "").split():
                blob, _, row_id = pair.partition(":")
                found[bytes.fromhex(blob)] = int(row_id)
        return {blob: found[blob] for blob in ids if blob in found}

    def ids_after(self, last: BlobId) -> list[BlobId]:
        page = f"SELECT id FROM blobs WHERE id > ? ORDER BY id LIMIT {BATCH_ITEMS}"
        with self._reader.use() as connection:
            (text,) = _row(connection, f"SELECT group_concat(hex(id), ' ') FROM ({page})", [last])
        ids = map(bytes.fromhex, (text or "").split())
        # A damaged index can return any bytes, and the caller's loop must still end.
        return sorted(each for each in ids if len(each) == ID_BYTES and each > last)

    def delete(self, ids: Sequence[BlobId]) -> None:
        with self._writer.use() as connection:
            with connection:
                connection.execute("BEGIN")
                for page in chunks(ids, _STATEMENT_BLOBS):
                    connection.execute(f"DELETE FROM blobs WHERE id IN ({_marks(page)})", page)
            (free,) = _row(connection, "PRAGMA freelist_count")
            (total,) = _row(connection, "PRAGMA page_count")
            is_scarce = self._free_bytes() < _SCARCE_BYTES
            surplus = free if is_scarce else free - min(_FREE_PAGES_MAX, (total - free) // 3)
            for left in range(surplus, 0, -_VACUUM_PAGES):
                _checkpoint(connection)
                connection.executescript(f"PRAGMA incremental_vacuum({min(left, _VACUUM_PAGES)})")
            _checkpoint(connection, "TRUNCATE" if is_scarce else "PASSIVE")

    def close(self) -> None:
        self._reader.close()
        self._writer.close()


class SqliteBlobs:
    """Implements `BlobStore`. On a read-only disk, it can read the blobs of a running node."""

    def __init__(self, disk: SystemDisk, directory: str) -> None:
        self._disk = disk
        self._directory = directory
        self._lock = threading.Lock()
        self._is_listed = False
        self._is_closed = False
        self._files: dict[int, _Database] = {}
        self._generation = 1  # the number of the file that is written, which need not exist yet

    def put(self, packed: Mapping[BlobId, bytes]) -> None:
        """See `BlobStore`."""
        self._write(lambda file: file.put(packed))

    def repair(self, packed: Mapping[BlobId, bytes]) -> None:
        """See `BlobStore`."""
        self._write(lambda file: file.repair(packed))

    def get(self, ids: Sequence[BlobId]) -> dict[BlobId, Verified]:
        """See `BlobStore`."""
        found = self._use(lambda file: file.get(ids)) or {}
        return found | self._salvage([each for each in ids if each not in found])

    def scan(self, ids: Container[BlobId]) -> Iterator[dict[BlobId, Verified]]:
        """See `BlobStore`."""
        for file in self._files_before(self.generation() + 1).values():
            yield from file.scan(ids)

    def positions(self, ids: Sequence[BlobId]) -> dict[BlobId, int]:
        """See `BlobStore`."""
        return self._use(lambda file: file.positions(ids)) or {}

    def ids_after(self, last: BlobId) -> list[BlobId]:
        """See `BlobStore`."""
        return self._use(lambda file: file.ids_after(last)) or []

    def delete(self, ids: Sequence[BlobId]) -> None:
        """See `BlobStore`."""
        self._use(lambda file: file.delete(ids))

    def generation(self) -> int:
        """See `BlobStore`."""
        self._use(lambda _: None)
        return self._generation

    def has_old_files(self) -> bool:
        """See `BlobStore`."""
        return min(self._files.copy(), default=self._generation) < self._generation

    def only_in_old_files(self, ids: Sequence[BlobId]) -> dict[BlobId, Verified]:
        """See `BlobStore`."""
        found = self._use(lambda file: file.get(ids)) or {}
        return self._salvage([each for each in ids if each not in found])

    def discard_before(self, generation: int) -> None:
        """See `BlobStore`."""
        for number, file in self._files_before(generation).items():
            with self._lock:
                del self._files[number]
            file.close()
            for suffix in ("-shm", "-wal", ""):
                with suppress(FileNotFoundError):
                    self._disk.remove(file.path + suffix)

    def close(self) -> None:
        """See `BlobStore`."""
        with self._lock:
            self._is_closed = True
            for file in self._files.values():
                file.close()

    def _salvage(self, ids: list[BlobId]) -> dict[BlobId, Verified]:
        found: dict[BlobId, Verified] = {}
        for file in self._files_before(self._generation).values():
            found |= file.salvage([each for each in ids if each not in found])
        return found

    def _use(self, work: Callable[[_Database], ResultT]) -> ResultT | None:
        """Call `work` with the present file; return None if there is none, or it is malformed."""
        file = self._present(may_create=False)
        if file is None:
            return None
        try:
            file.check()
            return work(file)
        except _Malformed as error:
            self._set_aside(file, error)
            return None

    def _write(self, work: Callable[[_Database], None]) -> None:
        for _ in ("the present file", "a new one, if that was set aside"):
            file = self._present(may_create=True)
            assert file is not None
            try:
                file.check()
                return work(file)
            except _Malformed as error:
                self._set_aside(file, error)
        raise DiskFailed(f"a new file in {self._directory} was damaged at once")

    def _present(self, *, may_create: bool) -> _Database | None:
        with self._lock:
            if self._is_closed:
                raise OSError(errno.EBADF, f"{self._directory} is closed")
            if not self._is_listed:
                self._list_files()
            if may_create and self._generation not in self._files:
                file = self._file(self._generation)
                self._disk.make_directory(self._directory)
                # SQLite would let all users read it. Its other files get the mode of this one.
                self._disk.open(file.path, create=True).close()
                sync_directory(self._disk, self._directory)
                self._files[self._generation] = file
            return self._files.get(self._generation)

    def _list_files(self) -> None:
        names = self._disk.names(self._directory) if self._disk.exists(self._directory) else []
        for name in names:
            number = name.removesuffix(_SUFFIX)
            if name.endswith(_SUFFIX) and number.isdecimal():
                self._files[int(number)] = self._file(int(number))
        self._generation = max([1, *self._files])
        self._is_listed = True

    def _file(self, number: int) -> _Database:
        return _Database(self._disk, f"{self._directory}/{number}{_SUFFIX}")

    def _files_before(self, generation: int) -> dict[int, _Database]:
        with self._lock:
            return {number: each for number, each in self._files.items() if number < generation}

    def _set_aside(self, file: _Database, error: _Malformed) -> None:
        with self._lock:
            if file is self._files.get(self._generation):
                self._generation += 1
                _log.error("%s is damaged, and is not written any more: %s", file.path, error)
