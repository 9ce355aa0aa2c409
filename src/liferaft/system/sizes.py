"""Sizes of files and volumes, as messages show them."""


def size_text(size_bytes: int) -> str:
    """Return a size for messages: in MB, or in bytes below 0.1 MB."""
    return f"{size_bytes / 1e6:.1f} MB" if size_bytes >= 100_000 else f"{size_bytes} bytes"
