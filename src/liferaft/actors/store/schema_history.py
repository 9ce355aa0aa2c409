"""`SchemaHistory`: the code that the workers of a class have registered, and the check of new code.

The store does not decode states, so it cannot tell what its actors really store. It assumes that
they may store each name and each type of each worker that it has accepted.
"""

import json
from typing import Final, TypeAlias

from msgspec import Struct, msgpack

from liferaft.actors.mail import VALUE_BYTES_MAX, StepTypes, StoredType, WorkerClass
from liferaft.actors.store.stored_types import TypeComparison
from liferaft.errors import ConfigurationError
from liferaft.replicated.state.encoding import CUSTOM_STATE
from liferaft.serialization.messagepack import encode
from liferaft.serialization.stored.forms import Form

ATTRIBUTES_MAX: Final = 1000
"""The store remembers this many stored names for each class, and as many fingerprints and functions
of migrations."""

TYPES_MAX: Final = 4
"""The store remembers this many types for each stored name."""

TYPES_BYTES_MAX: Final = VALUE_BYTES_MAX
"""The size of all remembered types of one class. A type that does not fit is not compared."""

_GUIDE: Final = "docs/guides/actors/workers-and-class-changes.md"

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

    def note(self, new: WorkerClass) -> None:
        """Remember the code of an accepted worker."""
        self.names = _with_newest(self.names, tuple(new.stored_names.values()))
        if new.code.fingerprint not in self.fingerprints and new.code.version >= self.version:
            self._note_types(new)
            self.functions = _with_newest(self.functions, tuple(_functions_of(new)))
            self.version = new.code.version
        self.fingerprints = _with_newest(self.fingerprints, (new.code.fingerprint,))

    def _note_types(self, new: WorkerClass) -> None:
        types = self._decoded_types()
        for _, step in self._new_steps(new):
            _migrate(types, step)
        comparison = TypeComparison()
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

    def _new_steps(self, new: WorkerClass) -> list[tuple[int, StepTypes]]:
        return [(each, new.steps[each]) for each in sorted(new.steps) if each > self.version]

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
        known = set(self.functions)
        for function, version in _functions_of(new).items():
            if version <= self.version and function not in known:
                return (
                    f"they may have version {version} already, and would skip its new function"
                    f" `liferaft_migrations{function}`. Move that function to the new version"
                    f" {self.version + 1}"
                )
        return self._problem_of_types(new)

    def _problem_of_types(self, new: WorkerClass) -> str | None:
        """Follow the stored types through the new migrations to the attributes of the class."""
        comparison = TypeComparison()
        types = self._decoded_types()
        converted = set[str]()

        def mismatch(name: str, reader: str, wanted: StoredType) -> tuple[StoredType, str] | None:
            for each in types.get(name, ()):
                if obstacle := comparison.obstacle(name, each, wanted):
                    writer = "a migration stores" if name in converted else "they may store"
                    return each, (
                        f"{writer} `{name}` as `{each.annotation}`, which {reader} cannot read as"
                        f" `{wanted.annotation}` ({obstacle})"
                    )
            return None

        for version, step in self._new_steps(new):
            for name, wanted in step.reads:
                is_mixed = len(types.get(name, ())) > 1
                if is_mixed and not wanted.graph.get(0):
                    continue  # No other annotation than `Any` may fit all stored values.
                if found := mismatch(name, f"the migration to version {version}", wanted):
                    needed = "Any" if is_mixed else found[0].annotation
                    return f"{found[1]}. Annotate that parameter with `{needed}` ({_GUIDE})"
            _migrate(types, step)
            converted.update(step.writes)
        for name, wanted in new.types.items():
            if found := mismatch(name, "the class", wanted):
                if name in converted:
                    return f"{found[1]}. Let the function return the type of the attribute"
                version = max(self.version + 1, new.code.version)
                return f"{found[1]}. {_advice_to_convert(name, found[0], wanted, version)}"
        return None


def _migrate(types: _Types, step: StepTypes) -> None:
    """Change `types` as the migration changes a state."""
    types.update({name: (result,) for name, result in step.writes.items()})
    types.update(dict.fromkeys(step.deletes, ()))


def _functions_of(new: WorkerClass) -> dict[str, int]:
    """Return the newest functions of migrations, such as `[2]["price"]`, with their versions."""
    found = [
        (f"[{version}][{_literal(name)}]", version)
        for version in sorted(new.steps)
        for name in new.steps[version].writes
    ]
    return dict(found[-ATTRIBUTES_MAX:])


def _advice_to_convert(name: str, stored: StoredType, wanted: StoredType, version: int) -> str:
    parameter = "snapshot" if name == CUSTOM_STATE else name
    function = f"convert_{parameter}"
    return (
        f"Restore the old type. Or write `def {function}({parameter}: {stored.annotation}) ->"
        f" {wanted.annotation}`, set `liferaft_version = {version}`, and add"
        f" `{version}: {{{_literal(name)}: {function}}}` to `liferaft_migrations`. For a changed"
        f" record or enum, that parameter needs a copy of the old class ({_GUIDE})"
    )


def _with_newest(old: tuple[str, ...], new: tuple[str, ...]) -> tuple[str, ...]:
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
        " from __init__. If the type or the unit changes too, also write a migration in the same"
        f" release ({_GUIDE})"
    )


def _literal(value: object) -> str:
    return json.dumps(value, ensure_ascii=False)
