"""`KnownClasses`: the modules, initial values, limits and defaults that each class has had.

`SchemaHistory` has the rest of a class's past. This part is separate because nodes of 0.1.0 lack
it: it stores nothing and refuses nothing until the cluster has strict rules.
"""

from collections.abc import Collection, Iterator
from typing import Final

from msgspec import Struct, msgpack

from liferaft.actors.mail import ClassTraits, InitialValue, StoredType, WorkerClass
from liferaft.actors.store.placement import Placement, StoredWorker
from liferaft.actors.store.schema_history import (
    TYPES_BYTES_MAX,
    problem_after,
    steps_after,
    with_newest,
)
from liferaft.actors.store.stored_types import TypeComparison
from liferaft.actors.store.usage import Usage
from liferaft.errors import ConfigurationError
from liferaft.recipes.errors import NAME_CHARACTERS_MAX
from liferaft.replicated.object_api import has_strict_rules
from liferaft.replicated.state.parts import StatePart
from liferaft.serialization.messagepack import encode
from liferaft.serialization.stored.limits import LimitNode, narrowed_limit

LIMITS_MAX: Final = 4
"""The store remembers the limits of this many releases of a class."""

_SHARED_MODULES: Final = ("__main__", "__mp_main__", "abc", "types")
"""These say nothing about a class. The last two are those of classes that a function generates."""


class _Limits(Struct, frozen=True):
    """The `ClassTraits.limits` of one release, encoded so that they cost little in a snapshot."""

    fingerprint: str
    version: int
    graphs: bytes


NO_NOTES: Final = b"\x80"
"""An empty map, which stands for the notes of a class that has actors from before its first."""


class _Record(Struct):
    """The past of one class. `modules` and `limits` have the newest last."""

    modules: tuple[str, ...]
    initial: dict[str, InitialValue]
    limits: tuple[_Limits, ...]


class _Method(Struct):
    name: str


class _Description(Struct):
    methods: list[_Method]


class KnownClasses(StatePart):
    """Refuses a class that would get the wrong actors, or could not return their values.

    Invariant: `_records` does not exist before the strict rules. So the digests are those of 0.1.0
    until then, and such a node can load the snapshots. Likewise, `_notes` does not exist before
    `DEFAULTS_LEVEL`. It has bytes that only workers decode; see `state.field_defaults`.
    """

    _records: dict[str, _Record]
    _notes: dict[str, bytes]

    def __init__(self, usage: Usage, placement: Placement) -> None:
        self._usage = usage
        self._placement = placement

    def check_names(self, classes: dict[str, WorkerClass]) -> None:
        """Raise `ConfigurationError` if a class may be a namesake, or may have been renamed."""
        if not has_strict_rules():
            return
        self._forget_unused()
        for name, new in classes.items():
            stats = self._usage.classes.get(name)
            if new.traits is None:
                continue  # A worker of 0.1.0 does not say whether its class states its name.
            if stats is None or stats.description is None:
                self._check_not_renamed(name, new, new.traits, classes)
            elif stats.is_used:
                self._check_module(name, new, new.traits)

    def check_limits(self, name: str, new: WorkerClass) -> None:
        """Raise `ConfigurationError` if actors may store values beyond the limits of a class."""
        stats = self._usage.classes.get(name)
        traits = new.traits
        if stats is None or traits is None or not has_strict_rules():
            return
        fingerprints = stats.known_code.fingerprints
        known = [each for each in self._record(name).limits if each.fingerprint in fingerprints]
        # A fingerprint does not cover each kind of limit.
        own = [each.graphs for each in known if each.fingerprint == new.code.fingerprint]
        if new.code.fingerprint in fingerprints and (not own or encode(traits.limits) in own):
            return  # This is a rollback, or an old worker that registers again.
        for limits in known:
            graphs = msgpack.decode(limits.graphs, type=dict[str, list[LimitNode]])
            for _, step in steps_after(limits.version, new):
                for stored_name in (*step.writes, *step.deletes):
                    graphs.pop(stored_name, None)
            for stored_name in sorted(graphs.keys() & traits.limits.keys()):
                if found := narrowed_limit(graphs[stored_name], traits.limits[stored_name]):
                    raise ConfigurationError(
                        f"actors of {name} may store `{stored_name}{found[0]}` beyond its new limit"
                        f" {found[1]}, and no method could return such a value. So this worker was"
                        " not started. Restore the old limit, or add a migration that corrects"
                        f" `{stored_name}`. See docs/guides/actors/changing-an-actor-class.md"
                    )

    def note_traits(self, name: str, new: WorkerClass) -> dict[str, InitialValue]:
        """Remember the traits of a running class, and return its first initial values."""
        if new.traits is None or not has_strict_rules():
            return {}
        record = self._record(name)
        limits = _Limits(new.code.fingerprint, new.code.version, encode(new.traits.limits))
        if len(limits.graphs) <= TYPES_BYTES_MAX:
            others = (each for each in record.limits if each != limits)
            record.limits = (*others, limits)[-LIMITS_MAX:]
        highest_version = self._usage.classes[name].known_code.version
        comparison = TypeComparison()
        for stored_name, value in list(record.initial.items()):
            own = msgpack.decode(value.type, type=StoredType)
            is_newer = value.version <= new.code.version
            # The store has accepted this class. So a value that does not fit it comes from a
            # mistake that no actor has stored; see `ClassStats.forget_worker`.
            if value.version > highest_version or (
                is_newer and problem_after(value.version, {stored_name: (own,)}, new, comparison)
            ):
                del record.initial[stored_name]
        free_bytes = TYPES_BYTES_MAX - len(encode(record.initial))
        for stored_name, state in new.traits.initial.items():
            if stored_name not in record.initial and stored_name in new.types:
                stored_type = encode(new.types[stored_name])
                value = InitialValue(state, stored_type, new.code.version, new.traits.reads_key)
                if (size_bytes := len(encode({stored_name: value}))) <= free_bytes:
                    record.initial[stored_name] = value
                    free_bytes -= size_bytes
        return dict(record.initial)

    def notes_of(self, name: str) -> bytes:
        """Return the notes on a class's defaults. They end with its last actor and worker."""
        stats = self._usage.classes.get(name)
        notes: dict[str, bytes] = vars(self).get("_notes", {})
        if stats and stats.actors:
            return notes.get(name, NO_NOTES)
        return notes.get(name, b"") if stats and stats.workers else b""

    def swap_notes(self, old: dict[str, bytes], new: dict[str, bytes]) -> bool:
        """Replace the notes of some classes, unless another worker has changed them meanwhile."""
        if any(self.notes_of(name) not in (old.get(name), new[name]) for name in new):
            return False
        for name, notes in new.items():
            if len(notes) <= TYPES_BYTES_MAX:
                vars(self).setdefault("_notes", {})[name] = notes
        return True

    def note_modules(self, worker: StoredWorker) -> None:
        """Remember the modules of a worker that leaves. Until now, its own record had them."""
        for name, outline in worker.outlines.items() if has_strict_rules() else ():
            record = self._record(name)
            record.modules = with_newest(record.modules, (outline.module[:NAME_CHARACTERS_MAX],))

    def _record(self, name: str) -> _Record:
        records: dict[str, _Record] = vars(self).setdefault("_records", {})
        return records.setdefault(name, _Record((), {}, ()))

    def _forget_unused(self) -> None:
        for name in list(vars(self).get("_notes", {})):
            if not self.notes_of(name):
                del self._notes[name]
        for name, record in list(vars(self).get("_records", {}).items()):
            stats = self._usage.classes.get(name)
            if stats is None or stats.description is None:
                del self._records[name]  # The class was deleted.
            elif not stats.actors and not stats.workers:
                # The modules stay, so that a rollback to one of them is possible.
                self._records[name] = _Record(record.modules, {}, ())

    def _modules_of(self, name: str) -> list[str]:
        workers = (each for each in self._placement.workers.values() if name in each.outlines)
        modules = [*self._record(name).modules, *(each.outlines[name].module for each in workers)]
        return [each for each in modules if each not in _SHARED_MODULES]

    def _check_module(self, name: str, new: WorkerClass, traits: ClassTraits) -> None:
        if traits.states_name:
            return
        module = new.outline.module
        modules = self._modules_of(name)
        if modules and module not in _SHARED_MODULES and not _is_among(module, modules):
            raise ConfigurationError(
                f"the name {name} belongs to a class in the module {modules[-1]}, so the one in"
                f" {module} was not started. If you have moved the class, write"
                f' `liferaft_name = "{name}"` in it. If it is another class, write'
                f' `liferaft_name = "{module}.{name}"`, or both would share their actors'
            )

    def _check_not_renamed(
        self, name: str, new: WorkerClass, traits: ClassTraits, classes: Collection[str]
    ) -> None:
        if traits.states_name or traits.neighbors is None:
            return
        if missing := list(self._predecessors(new, {*traits.neighbors, *classes})):
            lines = " or ".join(f'`liferaft_name = "{each}"`' for each in missing)
            raise ConfigurationError(
                f"{name} is new, and resembles {' and '.join(missing)}, whose actors or messages it"
                " would not get. So this worker was not started. If you have renamed the class,"
                f" write {lines} in {name}. If it is another class, write"
                f' `liferaft_name = "{name}"`'
            )

    def _predecessors(self, new: WorkerClass, present: Collection[str]) -> Iterator[str]:
        """Yield the classes with data that are not `present`, and may have become `new`."""
        declared = {*new.stored_names.values(), *new.removed_names}
        own_methods = set(new.outline.methods)
        for name, stats in self._usage.classes.items():
            has_data = stats.actors or stats.mails or stats.retrying or stats.dead_letters
            if name in present or not has_data or stats.description is None:
                continue
            attributes = set(stats.known_code.names)
            methods = _methods_in(stats.description)
            if _is_among(new.outline.module, self._modules_of(name)):
                if attributes & declared or methods & own_methods:
                    yield name
            # The class may still exist in its own module, so only a complete match counts.
            elif attributes and attributes <= declared and methods and methods <= own_methods:
                yield name


def _is_among(module: str, modules: Collection[str]) -> bool:
    """Compare modules. The script `app/shop.py` is `shop`, but its import may be `app.shop`."""
    own = _original(module)
    others = map(_original, modules)
    return any(f".{each}".endswith(f".{own}") or own.endswith(f".{each}") for each in others)


def _original(module: str) -> str:
    """Return `shop` for `old_shop`: a test of a change needs a second module for the old class."""
    name = module.rpartition(".")[2]
    return name.removeprefix("old_") if name.startswith("old_") else module


def _methods_in(description: bytes) -> set[str]:
    try:
        return {each.name for each in msgpack.decode(description, type=_Description).methods}
    except (ValueError, RecursionError):
        return set()  # A faulty worker of one class must not keep other classes from starting.
