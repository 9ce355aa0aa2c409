"""Sections are read as they were written, and damage of any kind is found."""

from collections.abc import Iterable

import pytest

from liferaft.errors import DamagedSnapshot
from liferaft.replicated.snapshot import SectionKind, read_sections, write_sections
from liferaft.storage.checksum import checksum

SECTIONS = [
    (SectionKind.MACHINE, b"machine"),
    (SectionKind.SESSIONS, b""),
    (SectionKind.OBJECT, b"x" * 300),
    (SectionKind.PIECE, b"piece"),
]
WHOLE = b"".join(write_sections(SECTIONS))


def read(chunks: Iterable[bytes]) -> list[tuple[SectionKind, bytes]]:
    return list(read_sections(chunks))


def cut(data: bytes, size: int) -> list[bytes]:
    return [data[start : start + size] for start in range(0, len(data), size)]


@pytest.mark.parametrize("size", [1, 2, 7, 64, len(WHOLE)])
def test_chunks_may_end_anywhere(size: int) -> None:
    assert SECTIONS == read(cut(WHOLE, size))


def test_empty_chunks_are_ignored() -> None:
    assert SECTIONS == read([b"", WHOLE[:50], b"", b"", WHOLE[50:], b""])


def test_a_large_body_is_not_copied_for_its_frame() -> None:
    body = bytes(1000)

    assert any(chunk is body for chunk in write_sections([(SectionKind.PIECE, body)]))


def test_the_format_is_pinned() -> None:
    """Version 1: later versions must be able to read it."""
    pinned = (
        "4c494645534e415001000000bda12e6f04050000000000000064a5fc"
        "89f39a9ee77069656365000000000000000000f39a9ee7d8816cc5"
    )

    assert pinned == b"".join(write_sections([(SectionKind.PIECE, b"piece")])).hex()


@pytest.mark.parametrize("bit", range(8))
def test_every_flipped_bit_is_detected(bit: int) -> None:
    for position in range(len(WHOLE)):
        damaged = bytearray(WHOLE)
        damaged[position] ^= 1 << bit

        with pytest.raises(DamagedSnapshot):
            read([bytes(damaged)])


def test_every_truncation_is_detected() -> None:
    for stop in range(len(WHOLE)):
        with pytest.raises(DamagedSnapshot, match=f"ends at byte {stop}, in the middle"):
            read([WHOLE[:stop]])


def test_trailing_bytes_are_refused() -> None:
    with pytest.raises(DamagedSnapshot, match="unexpected bytes after the snapshot"):
        read([WHOLE, b"\0"])


def sections_of(snapshot: list[tuple[SectionKind, bytes]]) -> list[bytes]:
    """Return the head and each section, `END` included, as bytes."""
    head, *rest = write_sections(snapshot)
    return [head, *(b"".join(rest[start : start + 2]) for start in range(0, len(rest), 2))]


@pytest.mark.parametrize(
    "order", [(0, 2, 3, 4, 5), (0, 1, 3, 4, 5), (0, 1, 2, 2, 3, 4, 5), (0, 1, 3, 2, 4, 5), (0, 5)]
)
def test_reordered_or_missing_sections_are_detected(order: tuple[int, ...]) -> None:
    """Each remaining section is intact. Even a missing empty section is detected."""
    sections = sections_of(SECTIONS)

    with pytest.raises(DamagedSnapshot, match="damage in a section's header"):
        read([sections[place] for place in order])


def test_a_newer_format_is_not_reported_as_damage() -> None:
    head = b"LIFESNAP\x02\0\0\0"

    with pytest.raises(DamagedSnapshot, match="format version 2, and this program knows 1"):
        read([head + checksum(head).to_bytes(4, "little")])


OTHER_HEAD = b"LIFERAFT\x01\0\0\0"
NEWER_BY_DAMAGE = WHOLE[:8] + b"\x03" + WHOLE[9:]


@pytest.mark.parametrize(
    "data",
    [
        b"PK\x03\x04" * 10,
        OTHER_HEAD + checksum(OTHER_HEAD).to_bytes(4, "little") + WHOLE[16:],
        NEWER_BY_DAMAGE,
    ],
    ids=["other", "log", "damaged"],
)
def test_other_bytes_are_refused(data: bytes) -> None:
    with pytest.raises(DamagedSnapshot, match="do not begin like a snapshot"):
        read([data])


def test_an_unknown_kind_is_refused() -> None:
    written = b"".join(write_sections([(99, b"")]))  # type: ignore[list-item] # on purpose

    with pytest.raises(DamagedSnapshot, match="unknown kind 99"):
        read([written])


def test_an_end_with_a_body_is_refused() -> None:
    written = list(write_sections([(SectionKind.PIECE, b"piece")]))
    seed = checksum(written[0][:12])
    packed = b"\0" + written[1][1:13]
    header = packed + checksum(packed, seed=seed).to_bytes(4, "little")

    with pytest.raises(DamagedSnapshot, match="unexpected bytes"):
        read([written[0], header, b"piece"])
