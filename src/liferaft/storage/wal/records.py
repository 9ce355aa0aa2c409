r"""The format of the log: segments, records and items as bytes. Pure functions, no disk.

A segment is a file: a header, then records without gaps, then zeros up to the preallocated size.
Each write of the log is one record: a header, then a body of items. So recovery either finds a
complete write or ignores the write. All integers are little-endian, all checksums are CRC-32.

    segment header   magic "LIFERAFT", version u32, number u64, first u64, prior_term u64,
                     previous_end u64, previous_crc u32, checksum u32 of all that
    record header    magic "\xb1REC", length u32 of the body, previous_crc u32, crc u32,
                     segment u64, offset u64, checksum u32 of all that
    item             kind u8, length u32 of the rest
      1 hard state   current_term u64, then voted_for in UTF-8, empty for no vote
      2 run          term u64, first u64, count u32, then columns: kinds u8 * count,
                     data lengths u32 * count, the data of all entries

The `crc` of a record is the checksum of its body, seeded with the `crc` of the record before it, so
the records of all segments form one chain. A record also contains its own segment and offset.
Therefore neither an old record in a reused block, nor a record that a client has stored as data,
can be mistaken for a record of the log.

The entries of a record are consecutive. If the first entry has index N, the record replaces all
entries of earlier records with index N or higher. A record with an empty body is a seal: it only
proves that the records before it were synced.

A segment of version 1 continues the log. A segment of version 2 resets the log after a snapshot:
all earlier entries are discarded, but the hard state remains.
"""

import struct
from collections.abc import Iterator, Sequence
from itertools import groupby
from operator import attrgetter

import msgspec

from liferaft.raft.types import Entry, HardState
from liferaft.storage.checksum import checksum

VERSION_CONTINUES = 1
VERSION_RESETS = 2
"""The versions of a segment; see the module's docstring."""

SEGMENT_MAGIC = b"LIFERAFT"
RECORD_MAGIC = b"\xb1REC"

_SEGMENT = struct.Struct("<8sIQQQQI")
_RECORD = struct.Struct("<4sIIIQQ")
_CHECKSUM = struct.Struct("<I")
_ITEM = struct.Struct("<BI")
_HARD_STATE = struct.Struct("<Q")
_RUN = struct.Struct("<QQI")

SEGMENT_HEADER_BYTES = _SEGMENT.size + _CHECKSUM.size
RECORD_HEADER_BYTES = _RECORD.size + _CHECKSUM.size
BODY_BYTES_MAX = 2**32 - 1
"""The maximum size of a record body: the header stores the length in 32 bits."""

_ITEM_HARD_STATE = 1
_ITEM_RUN = 2

_term_of = attrgetter("term")
_kind_of = attrgetter("kind")
_data_of = attrgetter("data")


class FormatError(Exception):
    """Data has a valid checksum but an invalid format. Caught within this package."""


class SegmentHeader(msgspec.Struct, frozen=True):
    """The header of a segment.

    `first` is the index of the next entry when the segment was created, `prior_term` the term of
    the entry before it, 0 if there is none. `previous_end` is the offset at which the previous
    segment ends, and `previous_crc` the crc of its last record; the previous segment was synced up
    to that offset before this segment was created. With `resets_log`, the entries of all earlier
    segments are discarded.
    """

    number: int
    first: int
    prior_term: int
    previous_end: int
    previous_crc: int
    resets_log: bool = False


class RecordHeader(msgspec.Struct, frozen=True):
    """The header of a record; see the module's docstring. `length` is the body size in bytes."""

    length: int
    previous_crc: int
    crc: int
    segment: int
    offset: int


class Run(msgspec.Struct, frozen=True):
    """Consecutive entries of one term in a body.

    `start` and `stop` are the offsets of the run's columns in the body.
    """

    term: int
    first: int
    count: int
    start: int
    stop: int


class Body(msgspec.Struct, frozen=True):
    """The content of a record: its hard state, if any, and its runs of entries, in order."""

    data: bytes
    hard_state: HardState | None
    runs: tuple[Run, ...]


def encode_segment_header(header: SegmentHeader) -> bytes:
    """Return the first `SEGMENT_HEADER_BYTES` of a segment."""
    packed = _SEGMENT.pack(
        SEGMENT_MAGIC,
        VERSION_RESETS if header.resets_log else VERSION_CONTINUES,
        header.number,
        header.first,
        header.prior_term,
        header.previous_end,
        header.previous_crc,
    )
    return packed + _CHECKSUM.pack(checksum(packed))


def decode_segment_header(data: bytes) -> SegmentHeader | None:
    """Return the header at the start of `data`, or None if it is incomplete or damaged.

    Raises `FormatError` if it is valid but has an unknown version.
    """
    packed = data[: _SEGMENT.size]
    if not _has_checksum(data, packed, _SEGMENT.size):
        return None
    magic, version, number, first, prior_term, previous_end, previous_crc = _SEGMENT.unpack(packed)
    if magic != SEGMENT_MAGIC:
        return None
    if version not in (VERSION_CONTINUES, VERSION_RESETS):
        raise FormatError(
            f"format version {version}, and this version of liferaft reads only versions up to"
            f" {VERSION_RESETS}"
        )
    resets_log = version == VERSION_RESETS
    return SegmentHeader(number, first, prior_term, previous_end, previous_crc, resets_log)


def encode_record(
    body: bytes, *, segment: int, offset: int, previous_crc: int
) -> tuple[bytes, int]:
    """Return the bytes of a record for this segment and offset, and its crc for the next record."""
    assert len(body) <= BODY_BYTES_MAX
    crc = checksum(body, seed=previous_crc)
    packed = _RECORD.pack(RECORD_MAGIC, len(body), previous_crc, crc, segment, offset)
    return b"".join((packed, _CHECKSUM.pack(checksum(packed)), body)), crc


def decode_record_header(data: bytes, position: int = 0) -> RecordHeader | None:
    """Return the record header at `position`, or None if it is incomplete or damaged."""
    packed = data[position : position + _RECORD.size]
    if not _has_checksum(data, packed, position + _RECORD.size):
        return None
    magic, length, previous_crc, crc, segment, offset = _RECORD.unpack(packed)
    if magic != RECORD_MAGIC:
        return None
    return RecordHeader(length, previous_crc, crc, segment, offset)


def _has_checksum(data: bytes, packed: bytes, position: int) -> bool:
    if len(data) < position + _CHECKSUM.size:
        return False
    return _CHECKSUM.pack(checksum(packed)) == data[position : position + _CHECKSUM.size]


def encode_hard_state(hard_state: HardState) -> bytes:
    """Return the item that holds a hard state."""
    assert hard_state.voted_for != "", "an empty name means no vote"
    vote = (hard_state.voted_for or "").encode()
    payload_bytes = _HARD_STATE.size + len(vote)
    packed = _ITEM.pack(_ITEM_HARD_STATE, payload_bytes) + _HARD_STATE.pack(hard_state.current_term)
    return packed + vote


def encode_entries(entries: Sequence[Entry]) -> bytes:
    """Return consecutive entries as items, one for each run of entries of the same term."""
    return b"".join(entry_parts(entries))


def entry_parts(entries: Sequence[Entry]) -> list[bytes]:
    """Return the parts that `encode_entries` joins, without copying the data of the entries."""
    parts: list[bytes] = []
    for term, group in groupby(entries, _term_of):
        run = list(group)
        data = list(map(_data_of, run))
        lengths = list(map(len, data))
        columns_bytes = len(run) * 5 + sum(lengths)
        parts += (
            _ITEM.pack(_ITEM_RUN, _RUN.size + columns_bytes),
            _RUN.pack(term, run[0].index, len(run)),
            bytes(map(_kind_of, run)),
            struct.pack(f"<{len(run)}I", *lengths),
        )
        parts += data
    return parts


def decode_body(data: bytes) -> Body:
    """Parse a record body, but leave its entries encoded; see `decode_entries`.

    Raises `FormatError` if there are two hard states, the entries are not consecutive, or their
    terms decrease. The writer never produces such a body, so such a log was not written by this
    program.
    """
    hard_state = None
    runs: list[Run] = []
    for kind, start, stop in _items(data):
        if kind == _ITEM_HARD_STATE and hard_state is None:
            hard_state = _decode_hard_state(data, start, stop)
        elif kind == _ITEM_RUN:
            runs.append(_decode_run(data, start, stop, runs[-1] if runs else None))
        else:
            raise FormatError(f"an unexpected item of kind {kind}")
    return Body(data, hard_state, tuple(runs))


def _items(data: bytes) -> Iterator[tuple[int, int, int]]:
    position = 0
    while position < len(data):
        start = position + _ITEM.size
        if start > len(data):
            raise FormatError("an incomplete item")
        kind, length = _ITEM.unpack_from(data, position)
        position = start + length
        if position > len(data):
            raise FormatError("an item longer than its record")
        yield kind, start, position


def _decode_hard_state(data: bytes, start: int, stop: int) -> HardState:
    if stop - start < _HARD_STATE.size:
        raise FormatError("an incomplete hard state")
    (current_term,) = _HARD_STATE.unpack_from(data, start)
    vote = data[start + _HARD_STATE.size : stop]
    try:
        return HardState(current_term, vote.decode() or None)
    except UnicodeDecodeError as error:
        raise FormatError("a vote that is not valid UTF-8") from error


def _decode_run(data: bytes, start: int, stop: int, previous: Run | None) -> Run:
    if stop - start < _RUN.size:
        raise FormatError("an incomplete run of entries")
    term, first, count = _RUN.unpack_from(data, start)
    columns = start + _RUN.size
    if count == 0 or columns + count * 5 > stop:
        raise FormatError("a run of entries with an impossible count")
    if previous is not None and (first != previous.first + previous.count or term <= previous.term):
        raise FormatError("entries that are not consecutive")
    return Run(term, first, count, columns, stop)


def decode_entries(body: Body) -> list[Entry]:
    """Return all entries of a body. Raises `FormatError` if their lengths do not add up."""
    entries: list[Entry] = []
    data = body.data
    for run in body.runs:
        kinds = data[run.start : run.start + run.count]
        position = run.start + run.count * 5
        lengths = struct.unpack_from(f"<{run.count}I", data, run.start + run.count)
        if position + sum(lengths) != run.stop:
            raise FormatError("entries whose lengths do not add up")
        for index, (kind, length) in enumerate(zip(kinds, lengths, strict=True), run.first):
            entries.append(Entry(run.term, index, kind, data[position : position + length]))
            position += length
    return entries
