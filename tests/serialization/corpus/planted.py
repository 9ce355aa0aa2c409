"""Small changes of converters that the corpus must find. As a program, it observes with one."""

import sys
from pathlib import Path
from typing import NamedTuple


class Change(NamedTuple):
    """An `Edit` of tests/mutation, and an input of the corpus whose result it changes."""

    function: str
    old: str
    new: str
    annotation: str
    value: str


CHANGES = {
    "other bytes": Change(
        "ItemsConverter.pack",
        "sorted(value, key=encode)",
        "sorted(value, key=repr)",
        "set[int]",
        "{300, -1, 2}",
    ),
    "another decoded value": Change(
        "unpack_time",
        "later if later.utcoffset() == sent.utcoffset() else local",
        "local",
        "dt.datetime",
        "Sent(Ext(3, b'2020-10-25T02:30:00+01:00[Europe/Berlin]'))",
    ),
    "a correction without its level": Change(
        "RivalsConverter._prefers_ints",
        "packing.applies(Correction.EXACT_MEMBER)",
        "True",
        "Measured | Whole",
        "{'amount': 1}",
    ),
}

if __name__ == "__main__":
    _, name = sys.argv
    sys.path.append(str(Path(__file__).parents[3]))

    import observe

    from tests.mutation.mutant import Edit, Mutant, applied

    function, old, new, *_ = CHANGES[name]
    with applied(Mutant(name, Edit(function, old, new))):
        observe.main()
