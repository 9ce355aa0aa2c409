"""The checksum of all files in a data directory."""

import google_crc32c


def checksum(data: bytes, *, seed: int = 0) -> int:
    """Return the CRC32C of `data`, continued from the checksum `seed`."""
    crc: int = google_crc32c.extend(seed, data)
    return crc
