"""`liferaft quota`: show and change the limits on the memory and the disk space of the recipes."""

import re
from contextlib import ExitStack, suppress
from typing import Annotated, Any, Final

from cyclopts import Parameter
from msgspec.structs import asdict

from liferaft.actors.store import ActorStore
from liferaft.api import close
from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import Json, report, table
from liferaft.errors import InvalidArgument, NoSuchObject
from liferaft.node.catalog import RECIPES
from liferaft.recipes.quota import Quota, QuotaKind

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
    is_disk: Annotated[bool, Parameter(name="--disk", negative="")] = False,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
) -> int:
    """Show how much of their quotas the recipes use, or change a quota for all nodes.

    Parameters
    ----------
    recipe
        Coordination, KeyValue, JobQueue, Counter or ActorStore. By default all are shown.
    size
        The new quota, such as 500MB or 1GiB. Each node needs several times its memory quotas.
        A change needs the role admin.
    is_disk
        Change the quota for the disk, and not that for the memory. Only ActorStore has one.
    """
    classes = {name: each for name, each in RECIPES.items() if hasattr(each, "set_quota")}
    if recipe and recipe not in classes:
        raise InvalidArgument(f"{recipe!r} has no quota: name one of {', '.join(classes)}")
    if is_disk and recipe and classes[recipe] is not ActorStore:
        raise InvalidArgument(f"{recipe} has no disk quota. Nothing was changed: omit --disk")
    limit_bytes = _parse_size(size) if size else None
    found: dict[str, dict[str, object]] = {}
    rows = []
    for name in [recipe] if recipe else classes:
        with ExitStack() as stack:
            if not recipe:
                stack.enter_context(suppress(NoSuchObject))  # A cluster may host only some recipes.
            stub: Any = connection.client().connect(classes[name])
            stack.callback(close, stub)
            if limit_bytes is not None:
                set_limit = stub.set_disk_quota if is_disk else stub.set_quota
                set_limit(limit_bytes)
            memory = stub.quota()
            found[name] = asdict(memory)
            rows.append(_row(name, "memory", memory))
            if classes[name] is ActorStore:
                disk = found[name]["disk"] = stub.disk_quota()
                rows.append(_row(name, "disk", disk))
    text = table([("RECIPE", "KIND", "USED", "QUOTA"), *rows])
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


def _row(recipe: str, kind: QuotaKind, found: Quota) -> tuple[str, ...]:
    return recipe, kind, _text(found.used_bytes), _text(found.limit_bytes)


def _text(size_bytes: int) -> str:
    return f"{size_bytes / 2**20:,.1f} MiB" if size_bytes >= 2**17 else f"{size_bytes:,} bytes"
