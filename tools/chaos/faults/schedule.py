"""The list of all faults, those that this machine supports, and their order in a round."""

import random as random_module
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from liferaft.errors import ConfigurationError
from tools.chaos.faults import disk, membership, network, process
from tools.chaos.faults.context import Fault
from tools.chaos.requirements import Requirement, missing_requirements

FAULTS: Final[Mapping[str, Fault]] = {
    fault.name: fault
    for fault in (
        *process.FAULTS,
        *membership.FAULTS,
        *network.FAULTS,
        *disk.FAULTS,
    )
}
_NEEDS: Final = {Requirement.LOOP: "root and loop devices", Requirement.STRACE: "strace"}


def described() -> str:
    """Return a Markdown list of all faults with their requirements, for `--help`."""
    lines = ["Faults:", ""]
    for fault in FAULTS.values():
        needs = ", and ".join(_NEEDS[each] for each in fault.needs)
        note = f" (needs {needs})" if needs else ""
        lines.append(f"- `{fault.name}`: {fault.about}{note}")
    return "\n".join(lines)


def chosen(names: Sequence[str]) -> tuple[Fault, ...]:
    """Return the named faults, or all if `names` is empty; raises `ConfigurationError`."""
    for name in names:
        if name not in FAULTS:
            raise ConfigurationError(f"there is no fault {name!r}: give any of {', '.join(FAULTS)}")
    return tuple(fault for name, fault in FAULTS.items() if not names or name in names)


def skipped(faults: Sequence[Fault]) -> dict[str, str]:
    """Return the names of the faults that this machine does not support, with the reasons."""
    reasons = {fault.name: missing_requirements(fault.needs) for fault in faults}
    return {name: reason for name, reason in reasons.items() if reason}


def shuffled_rounds(faults: Sequence[Fault], random: random_module.Random) -> Iterator[Fault]:
    """Yield faults endlessly, in rounds: each round has every fault once, in a random order."""
    deck = list(faults)
    while deck:
        random.shuffle(deck)
        yield from deck
