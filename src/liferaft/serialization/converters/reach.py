"""`Reach`: the facts about a converter together with its children, at any depth.

A codec needs these facts, and a walk for each codec would take as long as methods times records.
So they are computed once for each strongly connected component of the graph of converters: the
converters that contain each other have the same facts.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, NamedTuple, TypeAlias, get_origin

Converter: TypeAlias = Any
"""The class of `base`, which imports this module."""


class Reach(NamedTuple):
    """The facts about all converters that one converter leads to, including itself."""

    kinds: frozenset[type]
    """The classes of the converters."""
    classes: tuple[type, ...]
    """The annotations that are classes."""
    origins: tuple[type, ...]
    """These, and the classes of the annotations that have type arguments."""
    records: tuple[Any, ...]
    """Each `RecordConverter`."""
    is_native: bool
    needs_round_trip_check: bool
    needs_admission: bool
    has_model: bool
    has_checks: bool
    has_set: bool
    has_cycle: bool
    """Whether some converter contains itself."""
    has_tags_in_cycle: bool
    """Whether some union that may need tags contains itself."""
    is_in_cycle: bool
    """Whether this converter contains itself."""

    def has(self, *kinds: type) -> bool:
        """Return whether there is a converter of one of these classes."""
        return any(issubclass(each, kinds) for each in self.kinds)


def components(root: Converter) -> Iterator[list[Converter]]:
    """Yield the components that have no `Reach` yet, each after those that it leads to.

    The caller must set the `Reach` of each. This is Gabow's path-based algorithm. It does not
    recurse, because a path can lead through hundreds of records.
    """
    open_ones = [root]
    places = {root: 0}
    starts = [0]  # The places in `open_ones` at which a component may begin.
    path = [(root, iter(root.children))]
    while path:
        converter, children = path[-1]
        child = next((each for each in children if each.known_reach is None), None)
        if child is None:
            path.pop()
            if starts[-1] == places[converter]:
                yield open_ones[starts[-1] :]
                del open_ones[starts.pop() :]
        elif child in places:
            while starts[-1] > places[child]:
                starts.pop()
        else:
            places[child] = len(open_ones)
            starts.append(len(open_ones))
            open_ones.append(child)
            path.append((child, iter(child.children)))


def reach_of(component: Sequence[Converter]) -> Reach:
    """Return the facts about a component, from its own and from those of its children."""
    children = [child.known_reach for each in component for child in each.children]
    below = [each for each in children if each is not None]
    is_cycle = len(below) < len(children)
    parts = [*component, *below]
    origins = [get_origin(each.hint) or each.hint for each in component]
    return Reach(
        kinds=frozenset(map(type, component)).union(*(each.kinds for each in below)),
        classes=_merged(
            (each.hint for each in component if isinstance(each.hint, type)),
            *(each.classes for each in below),
        ),
        origins=_merged(
            (each for each in origins if isinstance(each, type)), *(each.origins for each in below)
        ),
        records=_merged(
            (each for each in component if each.is_record), *(each.records for each in below)
        ),
        is_native=all(each.is_native for each in parts),
        needs_round_trip_check=any(each.needs_round_trip_check for each in parts),
        needs_admission=any(each.needs_admission for each in parts),
        has_model=any(each.is_model for each in component) or any(e.has_model for e in below),
        has_checks=any(e.is_checked for e in component) or any(e.has_checks for e in below),
        has_set=any(each.is_set for each in component) or any(each.has_set for each in below),
        has_cycle=is_cycle or any(each.has_cycle for each in below),
        has_tags_in_cycle=(is_cycle and any(each.may_need_tags for each in component))
        or any(each.has_tags_in_cycle for each in below),
        is_in_cycle=is_cycle,
    )


def _merged(own: Iterable[Any], *below: tuple[Any, ...]) -> tuple[Any, ...]:
    added = tuple(dict.fromkeys(own))
    filled = [each for each in below if each]
    if len(filled) == 1 and not added:
        return filled[0]  # It may have hundreds of records, and most converters add none.
    return tuple(dict.fromkeys(chain(added, *filled)))
