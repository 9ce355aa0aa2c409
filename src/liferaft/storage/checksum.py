"""The checksum of all files in a data directory."""

import zlib


def checksum(data: bytes, *, seed: int = 0) -> int:
    """Return the CRC-32 of `data`, continued from the checksum `seed` (RFC 1952, section 8)."""
    return zlib.crc32(data, seed)
