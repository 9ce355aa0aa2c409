"""`liferaft quota`: show and change the limits on the memory of the recipes."""

import re
from contextlib import ExitStack, suppress
from typing import Any, Final

from liferaft.api import close
from liferaft.catalog import RECIPES
from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import Json, report, table
from liferaft.errors import InvalidArgument, NoSuchObject
from liferaft.recipes.quota import Quota

_UNITS: Final[dict[str, int]] = {"": 1, "b": 1} | {
    letter + ending: base**power
    for power, letter in enumerate("kmg", start=1)
    for ending, base in (("b", 1000), ("ib", 1024))
}


def quota(
    recipe: str = "",
    size: str = "",
    /,
    *,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
) -> int:
    """Show how much of their memory quotas the recipes use, or change a quota for all nodes.

    Parameters
    ----------
    recipe
        Coordination, KeyValue, JobQueue, Counter or ActorStore. By default all are shown.
    size
        The new quota, such as 500MB or 1GiB. Each node needs several times as much memory.
        A change needs the role admin.
    """
    classes = {name: each for name, each in RECIPES.items() if hasattr(each, "set_quota")}
    if recipe and recipe not in classes:
        raise InvalidArgument(f"{recipe!r} has no quota: name one of {', '.join(classes)}")
    limit_bytes = _parse_size(size) if size else None
    found: dict[str, Quota] = {}
    for name in [recipe] if recipe else classes:
        with ExitStack() as stack:
            if not recipe:
                stack.enter_context(suppress(NoSuchObject))  # A cluster may host only some recipes.
            stub: Any = connection.client().connect(classes[name])
            stack.callback(close, stub)
            if limit_bytes is not None:
                stub.set_quota(limit_bytes)
            found[name] = stub.quota()
    rows = [(name, _text(each.used_bytes), _text(each.limit_bytes)) for name, each in found.items()]
    text = table([("RECIPE", "USED", "QUOTA"), *rows])
    report(json, found, text if rows else "the cluster hosts no recipe with a quota")
    return ExitStatus.OK


def _parse_size(text: str) -> int:
    found = re.fullmatch(r"(\d{1,15}(?:\.\d+)?) ?([a-z]*)", text.lower())
    if found is None or found[2] not in _UNITS:
        raise InvalidArgument(
            f"{text!r} is not a size. Nothing was changed: write a number of bytes, or a number"
            " with kB, MB, GB, KiB, MiB or GiB"
        )
    return round(float(found[1]) * _UNITS[found[2]])


def _text(size_bytes: int) -> str:
    return f"{size_bytes / 2**20:,.1f} MiB" if size_bytes >= 2**17 else f"{size_bytes:,} bytes"
