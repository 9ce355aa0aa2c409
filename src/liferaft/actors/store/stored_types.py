"""`TypeComparison`: finds out whether one type can read all values that another has stored.

A type is readable if the new type has each of its kinds and parts (`TypeGraph`), and requires no
further part. So a new field with a default, a new member of an enum, and `| None` need nothing.

`Any` matches every type, in both directions. The worker checks such values when it loads them.
"""

from typing import Final

from liferaft.actors.mail import StoredType
from liferaft.serialization.stored.forms import Form, forms_differ
from liferaft.serialization.stored.type_graph import NAMED, Kind

STEPS_MAX: Final = 200_000
"""The number of parts that one `TypeComparison` visits. It runs inside a command, so a worker must
not be able to make it slow. All further parts count as readable."""

_PLACE_CHARACTERS_MAX: Final = 200


class TypeComparison:
    """Compares the types of all classes of one worker with the stored ones."""

    def __init__(self) -> None:
        self._steps = 0

    def obstacle(self, name: str, stored: StoredType, new: StoredType) -> str | None:
        """Return why `new` cannot read the value `name` of the type `stored`, or None if it can."""
        waiting = [(0, 0, name)]
        seen = {(0, 0)}
        for old_node, new_node, place in waiting:
            new_kinds = new.graph.get(new_node, {})
            for kind_name, old in stored.graph.get(old_node, {}).items() if new_kinds else ():
                if self._steps > STEPS_MAX:
                    return None
                kind = new_kinds.get(kind_name, Kind())
                self._steps += 1 + len(old.parts or ()) + len(kind.required)
                # A value that was stored as `Any` is converted, so it needs no name in a union.
                is_converted = stored.form is Form.ANY and kind_name + NAMED in new_kinds
                if kind_name not in new_kinds and not is_converted:
                    return f"`{place}` may be {kind_name}"
                if old.parts is None or kind.parts is None:
                    continue
                for label, node in old.parts.items():
                    if label not in kind.parts:
                        return f"it lacks `{place}{label}`"
                    if (pair := (node, kind.parts[label])) not in seen:
                        seen.add(pair)
                        waiting.append((*pair, (place + label)[-_PLACE_CHARACTERS_MAX:]))
                if added := [label for label in kind.required if label not in old.parts]:
                    return f"`{place}{added[0]}` is new, and has no constant default"
        if stored.form is not Form.ANY and forms_differ(stored.form, new.form):
            return "only one of them is a complete annotation"
        return None
