"""Deliberate faults that the test must find. Each removes a guard against a fault that we had."""

from typing import NamedTuple

from tests.mutation.mutant import Edit, Mutant


class Planted(NamedTuple):
    """With `edit`, the batch of this name reports `finding` in these `versions` of Python 3."""

    edit: Edit
    batch: str
    finding: str
    versions: range = range(11, 100)

    @property
    def mutant(self) -> Mutant:
        return Mutant(self.finding, self.edit)


def _trusting(*slots: str, condition: str = "True") -> Edit:
    """Return an edit with which a peer can give these slots each value that meets a condition."""
    return Edit(
        "_may_hold", "rule(value)", f"rule(value) or slot.__name__ in {slots} and {condition}"
    )


_TRUSTING_NAMES = _trusting("name", condition="type(value) is str and value.isprintable()")

PLANTED = {
    "position": Planted(
        _trusting("start", "end", condition="type(value) is int and abs(value) < 2**63"),
        "exception UnicodeDecodeError",
        "SIGSEGV",
        range(11, 12),  # Later versions check it, depending on their patch release.
    ),
    "text": Planted(_trusting("object"), "exception UnicodeDecodeError", "SIGSEGV", range(11, 12)),
    "copy": Planted(
        Edit("exceptions:_recreate_as", "has_fitting_args(error)", "True"),
        "exception UnicodeDecodeError",
        "'copy'",
        range(11, 12),
    ),
    "column": Planted(
        _trusting("end_offset"), "exception SyntaxError", "MemoryError", range(11, 12)
    ),
    "message": Planted(_trusting("msg"), "exception SyntaxError", "control character"),
    "import": Planted(_trusting("name_from"), "exception ImportError", "`import`", range(12, 100)),
    "attribute": Planted(_TRUSTING_NAMES, "exception NameError", "read of `self", range(12, 100)),
    "file": Planted(_trusting("_metadata"), "exception SyntaxError", "`open`", range(14, 100)),
    "module": Planted(_TRUSTING_NAMES, "exception ModuleNotFoundError", "causes", range(15, 100)),
    "title": Planted(
        Edit("_create_validation_error", "type(title) is not str", "False"),
        "exception others",
        "PanicException",
    ),
    "template": Planted(
        Edit("_create_validation_error", "line.get('ctx') or {}", "{}"),
        "exception others",
        "characters of output",
    ),
    "base": Planted(
        Edit("_remote_subclass", "ImportError | NameError | AttributeError", "()"),
        "exception NameError",
        "read of `self",
        range(12, 100),
    ),
    "fold": Planted(
        Edit("_pack_time", "text += _FOLD", "pass"),
        "MessagePack datetime",
        "comes back as",
    ),
    "key": Planted(
        Edit("TimeKeyConverter.pack", "str(packed.data, 'utf-8')", "value.isoformat()"),
        "MessagePack datetime",
        "as a key",
    ),
    "extension": Planted(
        Edit(
            "AnyConverter.unpack",
            "cls = type(value)",
            "cls = type(value)\nif cls is Ext and value.code > 3: return value",
        ),
        "MessagePack list",
        "'result'",
    ),
    "table": Planted(
        Edit("_are_valid", "len(key.encode()) <= _KEY_LENGTH_MAX", "True"),
        "MessagePack table",
        "characters of output",
    ),
    "array": Planted(
        Edit("read_array", "_check_elements(array)", "pass"), "MessagePack ndarray", "'print'"
    ),
    "flag": Planted(
        Edit("_Walk._visit", "issubclass(cls, enum.Flag)", "False"), "MessagePack Mask", "snapshot"
    ),
}
