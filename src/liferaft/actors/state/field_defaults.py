"""`FieldDefaults`: refuses a class that has changed the default of an added field.

A record that was stored before a field was added gets that field's default at each load, so another
default would silently change it. A field that all releases have had is in each stored record, and
its default may change.

To tell the two apart, the workers of a class keep *notes* in the store, which never decodes them.
For each record, the notes have the default of each field, and whether a stored record may lack it.
They have the encoded default itself, so that an error can show it, and so that a default which is
a record can gain fields. An actor from before the first notes may lack any field.

A record is identified by its stored name, the version of the last migration that has converted
that value, and its path (`original_defaults`). So a migration begins new notes for its result,
while the old notes apply to its parameters.
"""

from contextlib import suppress
from typing import Any, Final, NamedTuple

from msgspec import msgpack

from liferaft.actors.mail import WorkerClass
from liferaft.actors.state.migrations import Migrations
from liferaft.actors.store.known_classes import NO_NOTES
from liferaft.actors.store.schema_history import advice_to_convert
from liferaft.errors import ConfigurationError
from liferaft.serialization.context import sharing_records
from liferaft.serialization.messagepack import encode, make_decoder
from liferaft.serialization.stored.original_defaults import StoredField, fields_by_record


class _Note(NamedTuple):
    """The note on one field. `default` is empty if the field has no constant default."""

    default: bytes
    may_be_missing: bool


class _Use(NamedTuple):
    """A stored type in an attribute, or in the `migration` to a version.

    `since` is the version that has last converted the value.
    """

    stored_name: str
    since: int
    records: dict[str, dict[str, StoredField]]
    migration: int | None = None


_decode_notes: Final = msgpack.Decoder(dict[str, dict[str, _Note]]).decode


class FieldDefaults:
    """The defaults in the class `name`. `hints` has the types of its attributes by stored name."""

    @sharing_records()
    def __init__(
        self, name: str, code: WorkerClass, hints: dict[str, Any], migrations: Migrations
    ) -> None:
        self._name = name
        self._code = code
        self._uses: list[_Use] = []
        for version, target, parameters, result in migrations.signatures():
            reads = [
                _Use(each, self._since(each, version - 1), fields_by_record(hint), version)
                for each, hint in parameters.items()
            ]
            self._uses += [*reads, _Use(target, version, fields_by_record(result), version)]
        for each, hint in hints.items():
            self._uses.append(
                _Use(each, self._since(each, code.code.version), fields_by_record(hint))
            )

    def updated(self, encoded: bytes) -> bytes:
        """Add this class to the notes; raises `ConfigurationError` if they forbid its defaults."""
        notes = _decode_notes(encoded) if encoded else {}
        has_older_actors = encoded == NO_NOTES
        notes[""] = {}  # The notes of a class without records must differ from `NO_NOTES`.
        for use in self._uses:
            for path, fields in use.records.items():
                place = f"{use.stored_name} {use.since} {path}"
                # A migration runs again for each idle actor, and may leave a field to its default.
                is_unknown = has_older_actors or use.migration == use.since
                old = notes.get(place, {} if is_unknown else None)
                notes[place] = self._notes_on(use, fields, old)
        return encode(notes)

    def _since(self, stored_name: str, version: int) -> int:
        steps = self._code.steps
        return max((n for n in steps if n <= version and stored_name in steps[n].writes), default=1)

    def _notes_on(
        self, use: _Use, fields: dict[str, StoredField], old: dict[str, _Note] | None
    ) -> dict[str, _Note]:
        # After a rollback, this class stores records without the fields of a later release.
        notes = {key: _Note(each.default, may_be_missing=True) for key, each in (old or {}).items()}
        for key, field in fields.items():
            note = _Note(b"", old is not None) if key not in notes or old is None else old[key]
            if not (note.may_be_missing and note.default):
                note = note._replace(default=field.default)
            elif not _keeps(field, note.default):
                raise self._refusal(use, field, note.default)
            notes[key] = note
        return notes

    def _refusal(self, use: _Use, field: StoredField, default: bytes) -> ConfigurationError:
        name = use.stored_name
        if use.migration is None:
            own = self._code.types[name]
            advice = advice_to_convert(name, (own,), own, self._code.code.version + 1)
        else:
            advice = (
                f"Or let the migration to version {use.migration} use a copy of the class with that"
                " default. If it returns the copy, convert that in a further version"
            )
        return ConfigurationError(
            f"this worker was not started, because the default of {field.record.name}.{field.name}"
            f" has changed. Actors of {self._name} may store `{name}` without that field, and would"
            f" get the new value. Restore the default {make_decoder(Any).decode(default)!r:.80},"
            f" and pass the new value where you create a record. {advice}"
        )


def _keeps(field: StoredField, default: bytes) -> bool:
    with suppress(Exception):  # The constructor of a user's class may raise anything.
        return field.default == default or field.has_default(default)
    return False
