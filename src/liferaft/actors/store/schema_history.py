"""`SchemaHistory`: the code that the workers of a class have registered, and the check of new code.

The store does not decode states, so it cannot tell which names its actors really store. It assumes
that they may store each name of each worker that it has accepted.
"""

import json
from typing import Final

from msgspec import Struct

from liferaft.actors.mail import WorkerClass
from liferaft.errors import ConfigurationError
from liferaft.replicated.state.encoding import CUSTOM_STATE

ATTRIBUTES_MAX: Final = 1000
"""The store remembers this many stored names, and as many fingerprints, for each class."""


class SchemaHistory(Struct, gc=False):
    """The stored names and the fingerprints of a class, oldest first, and its highest version."""

    names: tuple[str, ...] = ()
    fingerprints: tuple[str, ...] = ()
    version: int = 1

    def note(self, new: WorkerClass) -> None:
        """Remember the code of an accepted worker."""
        self.names = _with_newest(self.names, tuple(new.stored_names.values()))
        self.fingerprints = _with_newest(self.fingerprints, (new.code.fingerprint,))
        self.version = max(self.version, new.code.version)

    def check(self, class_name: str, new: WorkerClass) -> None:
        """Raise `ConfigurationError` if new code would lose or misread the values of actors."""
        if new.code.fingerprint in self.fingerprints:
            return  # This is a rollback, or an old worker that registers again.
        if problem := self._problem_of(new):
            raise ConfigurationError(
                f"{class_name} has actors, and this worker was not started, because {problem}. In"
                " development, `liferaft up --reset` deletes all data"
            )

    def _problem_of(self, new: WorkerClass) -> str | None:
        if new.code.version < self.version:
            return (
                f"its code is new and has version {new.code.version}, but the class has had version"
                f" {self.version}. Write `liferaft_version = {self.version}`, and restore the"
                " migrations. If one of them raises an exception, correct it. To undo one that has"
                " run, add a further one that converts the values back"
            )
        has_hooks = CUSTOM_STATE in new.stored_names
        # Both forms are known if the class changed before it had actors. Either may then continue.
        had_hooks = CUSTOM_STATE in self.names and (has_hooks or len(self.names) == 1)
        if has_hooks != had_hooks:
            return (
                "liferaft_snapshot and liferaft_restore were added to the class or removed from it,"
                " which makes those actors unreadable. Undo that change"
            )
        declared = {*new.stored_names.values(), *new.removed_names}
        if missing := [each for each in self.names if each not in declared]:
            added = [name for name, stored in new.stored_names.items() if stored not in self.names]
            return _advice_for(missing, added, new)
        return None


def _with_newest(old: tuple[str, ...], new: tuple[str, ...]) -> tuple[str, ...]:
    return (*(each for each in old if each not in new), *new)[-ATTRIBUTES_MAX:]


def _advice_for(missing: list[str], added: list[str], new: WorkerClass) -> str:
    """Return the lines that a class needs. They include its present entries, and replace those."""
    problem = f"they may store `{', '.join(missing)}`, which the class lacks"
    removal = f"`liferaft_removed = {_literal([*new.removed_names, *missing])}`"
    if not added:
        return f"{problem}. If you no longer need these values, write {removal} in the class"
    # With several names, only the user knows which of them belong together.
    pair = {added[0]: missing[0]} if len(added) == len(missing) == 1 else {"NEW": "OLD"}
    renamed = {name: stored for name, stored in (new.stored_names | pair).items() if name != stored}
    # The renaming comes first, because listing a renamed attribute as removed gives no error.
    return (
        f"{problem}. If you have renamed an attribute, write"
        f" `liferaft_stored_as = {_literal(renamed)}` in the class. If you have removed one, write"
        f" {removal}: with that line, the new `{', '.join(added)}` starts empty, with its value"
        " from __init__. If the type or the unit changes too, also write a migration in the same"
        " release (docs/guides/actors/workers-and-class-changes.md)"
    )


def _literal(value: object) -> str:
    return json.dumps(value, ensure_ascii=False)
