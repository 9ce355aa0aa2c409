"""Fuzz targets for the files on a node's disk: the log and the identity of the node."""

import asyncio
from collections.abc import Iterable
from random import Random

import msgspec
from msgspec.structs import replace

from liferaft.errors import DamagedLog, DataDirectoryError, InvariantViolated
from liferaft.raft.log import LogSummary, RaftLog
from liferaft.raft.types import Entry, HardState
from liferaft.storage.checksum import checksum
from liferaft.storage.directory import (
    Founding,
    Identity,
    open_directory,
    read_identity,
    segment_path,
    write_identity,
)
from liferaft.storage.disk import read_file
from liferaft.storage.wal.index import EMPTY
from liferaft.storage.wal.records import (
    SEGMENT_HEADER_BYTES,
    SegmentHeader,
    encode_entries,
    encode_hard_state,
    encode_record,
    encode_segment_header,
)
from liferaft.storage.wal.recovery import recover
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from liferaft.testing.sim.environment.loop import run_simulated
from tests.fuzz.target import Broken, Target, join, pieces

DIRECTORY = "/data"


def entries(first: int, last: int, term: int = 1) -> list[Entry]:
    return [Entry(term, index, 0, b"%d" % index) for index in range(first, last + 1)]


def disk_with(contents: dict[str, bytes]) -> FaultyDisk:
    disk = FaultyDisk(Random(1))
    disk.make_directory(DIRECTORY)
    for path, content in contents.items():
        file = disk.open(path, create=True)
        file.write(0, content)
        file.sync()
    disk.sync_directory(DIRECTORY)
    return disk


def check_recovery(files: dict[str, bytes]) -> None:
    """Check that recovery refuses the files, or that a node can start from the recovered log."""
    disk = disk_with(files)
    try:
        recovered = recover(disk, DIRECTORY, base=EMPTY, tail_bytes=100).recovered
    except (DamagedLog, DataDirectoryError):
        return
    summary = LogSummary(
        first=recovered.first, last=recovered.last, runs=recovered.runs, tail=recovered.tail
    )
    try:
        log = RaftLog(summary)
    except InvariantViolated as error:
        raise Broken("a log was recovered that no node can start from") from error
    if log.last_term > recovered.hard_state.current_term:
        raise Broken("the log is of a later term than the node")


# log_files: segment files with arbitrary bytes.


def run_log_files(data: bytes) -> None:
    """Each piece is a segment file. Few checksums are correct, so this tests damaged files."""
    files = {segment_path(DIRECTORY, n): content for n, content in enumerate(pieces(data)[:4], 1)}
    check_recovery(files)


# log_records: records with correct checksums.


def run_log_records(data: bytes) -> None:
    """The pieces are record bodies, written to segments with valid checksums and offsets.

    A one-byte piece starts a new segment, and its value shifts the fields of the segment header.
    """
    files: dict[str, bytes] = {}
    number, offset, crc, whole = 1, SEGMENT_HEADER_BYTES, 0, b""
    header = SegmentHeader(number=1, first=1, prior_term=0, previous_end=0, previous_crc=0)
    whole = encode_segment_header(header)
    for piece in pieces(data):
        if len(piece) == 1:
            files[segment_path(DIRECTORY, number)] = whole
            number += 1
            header = SegmentHeader(
                number, piece[0] // 8, piece[0] % 4, offset, crc, piece[0] % 8 > 3
            )
            whole, offset = encode_segment_header(header), SEGMENT_HEADER_BYTES
            continue
        record, crc = encode_record(piece, segment=number, offset=offset, previous_crc=crc)
        whole += record
        offset = len(whole)
    files[segment_path(DIRECTORY, number)] = whole
    check_recovery(files)


def record_examples() -> Iterable[bytes]:
    first = encode_hard_state(HardState(1, "n1"))
    yield join([first + encode_entries(entries(1, 3))])
    yield join(
        [first, encode_entries(entries(1, 2)), b"\x0c", first, encode_entries(entries(2, 4))]
    )
    yield join([first, encode_hard_state(HardState(3, None)) + encode_entries(entries(1, 2, 3))])
    yield join([first + encode_entries([*entries(1, 2)]), encode_entries(entries(9, 9))])
    yield join([encode_hard_state(HardState(2**64 - 1, "n" * 99)), first])
    yield from (join([body]) for body in contradictory_bodies())


def contradictory_bodies() -> Iterable[bytes]:
    """Return the bodies of a first record that leaves a gap, and of one from a later term."""
    hard_state = encode_hard_state(HardState(1, "n1"))
    yield hard_state + encode_entries(entries(3, 4))
    yield hard_state + encode_entries(entries(1, 2, term=2))


def file_examples() -> Iterable[bytes]:
    header = SegmentHeader(number=1, first=1, prior_term=0, previous_end=0, previous_crc=0)
    body = encode_hard_state(HardState(1, "n1")) + encode_entries(entries(1, 3))
    record, crc = encode_record(body, segment=1, offset=SEGMENT_HEADER_BYTES, previous_crc=0)
    segment = encode_segment_header(header) + record
    following = SegmentHeader(
        number=2, first=4, prior_term=1, previous_end=len(segment), previous_crc=crc
    )
    yield join([segment])
    yield join([segment + bytes(200)])
    yield join([segment, encode_segment_header(following)])
    yield join([segment[:-1]])
    yield join([encode_segment_header(header)])
    yield join([bytes(300)])
    for body in contradictory_bodies():
        record, _ = encode_record(body, segment=1, offset=SEGMENT_HEADER_BYTES, previous_crc=0)
        yield join([encode_segment_header(header) + record])


# identity: the file that names the owner of the data directory.

IDENTITY = Identity("blue", "n1")


def line_file(data: bytes) -> bytes:
    """Use the input as the file if its first byte is even, or else add a valid checksum to it."""
    content = data[1:]
    if data[:1] and data[0] % 2:
        line = content.partition(b"\n")[0] + b"\n"
        content = line + b"crc32 %08x\n" % checksum(line)
    return content


def run_identity(data: bytes) -> None:
    """The identity file is `line_file` of the input. A directory that opens belongs to the node."""
    disk = disk_with({f"{DIRECTORY}/identity": line_file(data)})

    async def open_and_close() -> None:
        try:
            directory = await open_directory(disk, DIRECTORY, IDENTITY, disk_id="d1")
        except DataDirectoryError:
            return
        directory.close()
        await asyncio.sleep(0)
        owner, _ = read_identity(disk, DIRECTORY)
        if owner != IDENTITY:
            raise Broken(f"the node has opened the directory of {owner}")

    run_simulated(open_and_close)


def identity_examples() -> Iterable[bytes]:
    # The library writes the file. A copy of its text would be refused after a change of the format.
    disk = disk_with({})
    written = write_identity(disk, DIRECTORY, IDENTITY, disk_id="d1")
    yield b"\x00" + read_file(disk, f"{DIRECTORY}/identity")
    founding = Founding.of("blue", {"n1": "d1", "n2": "d2"})
    for content in (
        replace(written, founding=founding),
        replace(written, founding=founding, node_id="n2"),
        replace(written, node_id="n2"),
        replace(written, version=written.version + 1),
        {"version": written.version},
    ):
        yield b"\x01" + msgspec.json.encode(content)
    yield b"\x01[]"
    yield b"\x01\xff"


TARGETS = (
    Target("log_files", run_log_files, file_examples),
    Target("log_records", run_log_records, record_examples),
    Target("identity", run_identity, identity_examples),
)
