"""`SchemaHistory`: the code that the workers of a class have registered, and the check of new code.

The store does not decode states, so it cannot tell what its actors really store. It assumes that
they may store each name and each type of each worker that it has accepted. The exception is code
whose workers have all gone before any actor was written; see `ClassStats.forget_worker`.
"""

import json
from typing import Final, TypeAlias

from msgspec import Struct, msgpack

from liferaft.actors.mail import StepTypes, StoredType, WorkerClass
from liferaft.actors.store.stored_types import TypeComparison
from liferaft.errors import ConfigurationError
from liferaft.replicated.state.encoding import CUSTOM_STATE
from liferaft.serialization.messagepack import encode
from liferaft.serialization.stored.forms import Form
from liferaft.serialization.stored.type_graph import HISTORY, has_record_or_enum

ATTRIBUTES_MAX: Final = 1000
"""The store remembers this many stored names for each class, and as many fingerprints and functions
of migrations."""

TYPES_MAX: Final = 4
"""The store remembers this many types for each stored name."""

TYPES_BYTES_MAX: Final = 256 * 1024
"""The size of all remembered types of one class. A type that does not fit is not compared."""

_GUIDE: Final = "docs/guides/actors/changing-an-actor-class.md"
_OLD_CLASS: Final = (
    "If a record or an enum has changed, the migrations need a copy of its old class. See"
    f" Migrations in {_GUIDE}"
)

_Types: TypeAlias = dict[str, tuple[StoredType, ...]]
"""The types that each stored name may have, newest first."""

_decode_types: Final = msgpack.Decoder(tuple[StoredType, ...]).decode


class SchemaHistory(Struct, gc=False):
    """The stored names and the fingerprints of a class, oldest first, and its highest version.

    `types` has the `_Types` of that version, encoded so that they cost little in each snapshot.
    `functions` names the functions of all migrations up to that version; see `_functions_of`.
    """

    names: tuple[str, ...] = ()
    fingerprints: tuple[str, ...] = ()
    version: int = 1
    types: dict[str, bytes] = {}
    functions: tuple[str, ...] = ()

    def note(self, new: WorkerClass, comparison: TypeComparison) -> None:
        """Remember the code of an accepted worker."""
        self.names = with_newest(self.names, tuple(new.stored_names.values()))
        if new.code.fingerprint not in self.fingerprints and new.code.version >= self.version:
            self._note_types(new, comparison)
            self.functions = with_newest(self.functions, tuple(_functions_of(new)))
            self.version = new.code.version
        self.fingerprints = with_newest(self.fingerprints, (new.code.fingerprint,))

    def _note_types(self, new: WorkerClass, comparison: TypeComparison) -> None:
        types = self._decoded_types()
        for _, step in steps_after(self.version, new):
            _migrate(types, step)
        for name, newest in new.types.items():
            # The newest type stands for each one that it can read. But nothing has checked yet that
            # a first annotation fits the values that were stored without it.
            others = (
                each
                for each in types.get(name, ())
                if (each.form is Form.ANY and each != newest)
                or comparison.obstacle(name, each, newest)
            )
            types[name] = (newest, *others)[:TYPES_MAX]
        self.types = {}
        free_bytes = TYPES_BYTES_MAX
        for name in filter(types.__contains__, reversed(self.names)):
            if len(encoded := encode(types[name])) <= free_bytes:
                self.types[name] = encoded
                free_bytes -= len(encoded)

    def _decoded_types(self) -> _Types:
        return {name: _decode_types(encoded) for name, encoded in self.types.items()}

    def check(self, class_name: str, new: WorkerClass, comparison: TypeComparison) -> None:
        """Raise `ConfigurationError` if new code would lose or misread the values of actors."""
        if new.code.fingerprint in self.fingerprints:
            return  # This is a rollback, or an old worker that registers again.
        if problem := self._problem_of(new, comparison):
            raise ConfigurationError(
                f"{class_name} has actors, and this worker was not started, because {problem}. In"
                " development, `liferaft up --reset` deletes all data"
            )

    def check_beside_workers(
        self, class_name: str, new: WorkerClass, comparison: TypeComparison
    ) -> None:
        """Check a class without actors, whose other workers could create one at any moment."""
        is_new = new.code.fingerprint not in self.fingerprints and new.code.version >= self.version
        if is_new and (problem := self._problem_of_types(new, comparison)):
            raise ConfigurationError(
                f"{class_name} has a worker with other types, so this one was not started. It has"
                " no actors yet: stop that worker first, or wait a moment if it was killed."
                f" With actors, this code would be refused, because {problem}"
            )

    def _problem_of(self, new: WorkerClass, comparison: TypeComparison) -> str | None:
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
        functions = _functions_of(new)
        if deleted := [each for each in self.functions if each not in functions]:
            return (
                f"an idle one may still need `liferaft_migrations{deleted[0]}`. Restore it. If that"
                " function was a mistake, keep its key, and let it return that value unchanged"
            )
        known = set(self.functions)
        for function, version in list(functions.items())[-ATTRIBUTES_MAX:]:
            if version <= self.version and function not in known:
                return (
                    f"they may have version {version} already, and would skip its new function"
                    f" `liferaft_migrations{function}`. Move that function to the new version"
                    f" {self.version + 1}. It then also gets the values that were stored meanwhile,"
                    " which may need no conversion"
                )
        return self._problem_of_types(new, comparison)

    def _problem_of_types(self, new: WorkerClass, comparison: TypeComparison) -> str | None:
        of_newest = problem_after(self.version, self._decoded_types(), new, comparison)
        # An idle actor also passes the older migrations, whose results may name a changed class.
        return of_newest or problem_after(0, {}, new, comparison)


def problem_after(
    version: int, types: _Types, new: WorkerClass, comparison: TypeComparison
) -> str | None:
    """Follow the `types` of a version through the later migrations to the class's attributes."""
    writers: dict[str, str] = {}

    def mismatch(name: str, reader: str, wanted: StoredType) -> str | None:
        for each in types.get(name, ()):
            if obstacle := comparison.obstacle(name, each, wanted):
                return (
                    f"{writers.get(name, 'they may store')} `{name}` as `{each.annotation}`, which"
                    f" {reader} cannot read as `{wanted.annotation}` ({obstacle})"
                )
        return None

    for number, step in steps_after(version, new):
        migration = f"the migration to version {number}"
        for name, wanted in step.reads:
            # Only `Any` may fit a value with several types. For version 0, these are not known.
            is_mixed = len(types.get(name, ())) > 1
            if (is_mixed or version == 0) and not wanted.graph.get(0):
                continue
            if found := mismatch(name, migration, wanted):
                return f"{found}. Annotate that parameter with the stored type. {_OLD_CLASS}"
        _migrate(types, step)
        writers.update(dict.fromkeys(step.writes, f"{migration} stores"))
    for name, wanted in new.types.items():
        if found := mismatch(name, "the class", wanted):
            if name in writers:
                return f"{found}. Give the function's result and the attribute the same type"
            advice = advice_to_convert(name, types[name], wanted, new.code.version + 1)
            return f"{found}. Restore the old type. {advice}"
    return None


def steps_after(version: int, new: WorkerClass) -> list[tuple[int, StepTypes]]:
    """Return the migrations that a state of `version` still needs, with their versions."""
    return [(each, new.steps[each]) for each in sorted(new.steps) if each > version]


def _migrate(types: _Types, step: StepTypes) -> None:
    """Change `types` as the migration changes a state."""
    types.update({name: (result,) for name, result in step.writes.items()})
    types.update(dict.fromkeys(step.deletes, ()))


def _functions_of(new: WorkerClass) -> dict[str, int]:
    """Return the functions of the migrations, such as `[2]["price"]`, with their versions."""
    return {
        f"[{version}][{_literal(name)}]": version
        for version in sorted(new.steps)
        for name in new.steps[version].writes
    }


def advice_to_convert(
    name: str, stored: tuple[StoredType, ...], wanted: StoredType, version: int
) -> str:
    """Return the lines of a migration to `version`, as the second of two ways forward."""
    parameter = "snapshot" if name == CUSTOM_STATE else name
    # With the same name, the function would silently replace that of an earlier version.
    function = f"{parameter}_to_v{version}"
    newest = stored[0]
    old = newest.annotation
    note = f"See Migrations in {_GUIDE}"
    # Without an annotation, only the initial value is known to have the stored type, and a later
    # annotation may be wrong. But `Any` cannot read the pages of a history, and would get a string
    # for a `Decimal` that was stored with its annotation.
    forms = {each.form for each in stored}
    is_plain = forms <= {Form.ANY, None} and HISTORY not in newest.graph.get(0, {})
    if Form.ANY in forms and is_plain:
        old = "Any"
        note = f"The function gets the value as `state(key)` shows it. {note}"
    elif has_record_or_enum(newest.graph):
        # In the new code, the names in the old annotation stand for the changed classes.
        old = "OLD"
        note = f"Replace OLD by the type that `{newest.annotation}` was before. {_OLD_CLASS}"
    return (
        f"Or write `def {function}({parameter}: {old}) ->"
        f" {wanted.annotation}`, set `liferaft_version = {version}`, and add"
        f" `{version}: {{{_literal(name)}: {function}}}` to `liferaft_migrations`. {note}"
    )


def with_newest(old: tuple[str, ...], new: tuple[str, ...]) -> tuple[str, ...]:
    """Move or add the `new` names to the end, and drop the oldest beyond `ATTRIBUTES_MAX`."""
    renewed = set(new)
    return (*(each for each in old if each not in renewed), *new)[-ATTRIBUTES_MAX:]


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
        f" from __init__. For another type or unit, see {_GUIDE}"
    )


def _literal(value: object) -> str:
    return json.dumps(value, ensure_ascii=False)
