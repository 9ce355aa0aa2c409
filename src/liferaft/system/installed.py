"""Tells the modules of installed distributions from an application's own files."""

import functools
from pathlib import PurePath


@functools.cache
def distribution_of(file: str) -> str:
    """Return a name for the distribution that has installed a top-level module, or "" if none."""
    from importlib import metadata  # noqa: PLC0415 - few processes need this slow import

    path = PurePath(file)
    for each in metadata.distributions(path=[str(path.parent)]):
        if f"\n{path.name}," in f"\n{each.read_text('RECORD')}":
            return each.name
    # The packages of Debian and conda may have no record of their files.
    return file if path.parent.name in ("site-packages", "dist-packages") else ""
