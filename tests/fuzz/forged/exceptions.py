"""Forged exceptions. An accepted one can be printed, logged and sent on, without any side effect.

The names of the slots and their valid values come from the running Python, so a slot that a new
version adds is forged too.
"""

import builtins
import contextlib
import copy
import io
import itertools
import logging
import sys
import traceback
import types
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Any

import pydantic

from liferaft.errors import ProtocolError
from liferaft.rpc.wire.codec import decode_failure, decode_frame, encode, encode_raised
from liferaft.rpc.wire.exceptions import ExceptionCodec
from liferaft.rpc.wire.frames import Failure
from liferaft.rpc.wire.undeclared import UndeclaredCodec
from tests.fuzz.forged import trees
from tests.fuzz.forged.batch import Step, check_size
from tests.fuzz.forged.trees import Map, Node, array, map_of, named
from tests.fuzz.target import Broken

RANDOM_INPUTS = 20
"""The number for a class without slots of its own. The others get ten times as many."""

ESCAPE = "\x1b[2J"
NAME = "canary"
"""No module, file or variable has this name."""

FORGED: tuple[Node, ...] = (
    *(None, True, *trees.NUMBERS, 1.5, b"", b"x", [], [1], Map(), Map([1, 2])),
    *("", "x" * 3000, "\n" * 300, "\t" * 300, ESCAPE, f"__eq__{ESCAPE}"),
    *(NAME, f"{NAME}.a.b", f"/{NAME}", named("PurePosixPath", ESCAPE)),
    *(named("Decimal", "sNaN"), named("Decimal", "1e99999999"), named("bytearray", b"x")),
    named("tuple", [1, 0, None]),
    named("numpy", array("<i8", (), (2**26).to_bytes(8, "little"))),
    array("<i8", (2,), b"\1"),
)
SPECIAL_NAMES = (
    *("args", "__notes__", "__cause__", "__context__", "__class__", "__suppress_context__"),
    *("remote_message", "remote_traceback", "remote_type", "is_call_error"),
)

BUILT_IN = [
    cls
    for name, cls in vars(builtins).items()
    if isinstance(cls, type) and issubclass(cls, BaseException) and name == cls.__name__
]
OWN = {
    cls: type(f"Own{cls.__name__}", (cls,), {"__module__": __name__})
    for cls in BUILT_IN
    if issubclass(cls, Exception)
}
"""An application's subclass of each built-in class. An undeclared one is found by its name."""
globals().update({cls.__name__: cls for cls in OWN.values()})

UNDECLARED = UndeclaredCodec(__name__)


class Declined(Exception): ...


class Named(Exception):
    """An application's class that computes an attribute with the name of a built-in slot."""

    @property
    def name(self) -> object:
        return self.args[-1]


def slots_of(cls: type) -> list[str]:
    kinds = types.MemberDescriptorType | types.GetSetDescriptorType
    return [
        name
        for owner in cls.__mro__
        for name, slot in vars(owner).items()
        if isinstance(slot, kinds) and not name.startswith("__") and name != "args"
    ]


def real_errors() -> Iterator[Exception]:
    """Yield errors for which Python fills the slots, and a traceback suggests a correction."""
    for source in (
        *("form x import y", "from os import pth", f"import {NAME}", "None.__eg__", "prnt"),
        *(f"open('/{NAME}')", "b'\\xff'.decode()", "'é'.encode('ascii')"),
    ):
        try:
            exec(compile(source, NAME, "exec"), {})  # noqa: S102 - the sources are above
        except Exception as error:  # noqa: BLE001 - each source raises another class
            yield error


def valid_slots() -> dict[type, dict[str, Node]]:
    found: dict[type, dict[str, Node]] = {}
    for error in real_errors():
        values = {name: getattr(error, name, None) for name in slots_of(type(error))}
        nodes = {name: trees.from_messagepack(encode(each)) for name, each in values.items()}
        for cls in filter(slots_of, type(error).__mro__):
            found.setdefault(cls, {name: each for name, each in nodes.items() if each is not None})
    return found | {UnicodeTranslateError: found[UnicodeEncodeError]}


VALID_SLOTS = valid_slots()
ALL_SLOTS = sorted({name for cls in BUILT_IN for name in slots_of(cls)})
POSING_AS_SYNTAX_ERROR = VALID_SLOTS[SyntaxError] | {"print_file_and_line": None}


class SideEffects:
    """Notices imports, files, and reads of attributes of the receiver's objects."""

    def __init__(self) -> None:
        self._seen: list[str] | None = None
        sys.addaudithook(self._note)

    def _note(self, event: str, arguments: tuple[Any, ...]) -> None:
        if self._seen is not None and event in ("import", "open", "os.listdir", "os.scandir"):
            self._seen.append(f"`{event}` of {arguments[0]!r}")

    def __getattr__(self, name: str) -> Any:
        if self._seen is not None:
            self._seen.append(f"a read of `self.{name}`")
        raise AttributeError(name)

    def forbid_in(self, function: Callable[[], Any]) -> Any:
        seen: list[str] = []
        self._seen = seen
        try:
            result = function()
        finally:
            self._seen = None
        if seen:
            raise Broken(f"it causes {seen[0]}")
        return result


SIDE_EFFECTS = SideEffects()
_FRAME = eval("lambda self: sys._getframe()")(SIDE_EFFECTS)  # noqa: S307 - it needs no source file
TRACEBACK = types.TracebackType(None, _FRAME, 0, 1)
"""The traceback of a method that has raised the received exception."""


def check_output(text: str, data: bytes) -> None:
    check_size(text, data)
    if "\x1b" in text:
        raise Broken("it writes a control character")


def logged(error: BaseException) -> str:
    details = type(error), error, error.__traceback__
    record = logging.LogRecord("app", logging.ERROR, "", 0, "%s", (error,), details)
    return logging.Formatter().format(record)


def uncaught(error: BaseException) -> str:
    """Return what Python prints if nothing catches an error. Before 3.13, that is code in C."""
    with contextlib.redirect_stderr(io.StringIO()) as output:
        sys.__excepthook__(type(error), error, error.__traceback__)
    return output.getvalue()


def copied(error: BaseException) -> str:
    """Return the log of a copy of a copy, as after the way to a process pool and back."""
    try:
        duplicate = copy.copy(copy.copy(error))
    except (TypeError, ValueError):
        return ""  # The constructors of many honest exceptions refuse their `args` too.
    return logged(duplicate)


def failure(
    name: str, details: dict[str, Node], args: Sequence[Node] = (), text: str = ""
) -> list[Node]:
    """Return the frame of a declared exception."""
    return [8, 1, "declared", name, text, "", [list(args)], map_of(details.items())]


def group_of(member: Node) -> Node:
    return failure("ExceptionGroup", {"groups": Map(["1", [member]])}, ["group", None])


def holding(key: str, inner: Node) -> Node:
    """Return an exception that has another one as its cause, as an argument or as an attribute."""
    details = {"exceptions": Map([key, inner]), "attributes": Map(["inner", None])}
    return failure("Declined", details, [None])


class _ExceptionBatch:
    """The checks for each exception that arrives from a method with these declared classes."""

    def __init__(self, name: str, declared: Sequence[ExceptionCodec]) -> None:
        self.name = f"exception {name}"
        self._declared = declared
        for codec in declared:
            codec.loaded = UNDECLARED.classes

    def decode(self, data: bytes) -> Sequence[BaseException]:
        try:
            frame = decode_frame(data)
        except ProtocolError:
            return ()
        if not isinstance(frame, Failure):
            return ()
        error = SIDE_EFFECTS.forbid_in(lambda: decode_failure(frame, self._declared, UNDECLARED))
        return (error.with_traceback(TRACEBACK),)

    def steps(self, value: BaseException, data: bytes) -> Iterator[Step]:
        def printing(show: Callable[[BaseException], str]) -> Callable[[], None]:
            return lambda: check_output(SIDE_EFFECTS.forbid_in(lambda: show(value)), data)

        yield "str", printing(str)
        yield "repr", lambda: check_size(repr(value), data)
        yield "log", printing(logged)
        yield "uncaught", printing(uncaught)
        yield "send on", printing(self._sent_on)
        yield "copy", lambda: check_size(SIDE_EFFECTS.forbid_in(lambda: copied(value)), data)

    def _sent_on(self, error: BaseException) -> str:
        (again,) = self.decode(encode_raised(1, error, self._declared, UNDECLARED))
        return "".join(traceback.format_exception(again))

    def limit_for(self, step: str, value: Any) -> None:
        """We accept no limit for exceptions."""


class BuiltInBatch(_ExceptionBatch):
    """The forged exceptions of one built-in class."""

    def __init__(self, cls: type[BaseException]) -> None:
        self._cls = cls
        declared = [Declined, ExceptionGroup, *([cls, OWN[cls]] if cls in OWN else [])]
        super().__init__(cls.__name__, [ExceptionCodec(each, {}) for each in declared])

    def inputs(self, chance: Random) -> Iterator[bytes]:
        """Yield each forged value in each slot, and then random combinations."""
        slots = slots_of(self._cls)
        valid = next((VALID_SLOTS[each] for each in self._cls.__mro__ if each in VALID_SLOTS), {})
        # A traceback treats a `ModuleNotFoundError` differently from its base.
        has_own = slots != slots_of(self._cls.__mro__[1]) or self._cls is ModuleNotFoundError
        if self._cls is ValueError:  # Python may also look for such names in any other class.
            valid = POSING_AS_SYNTAX_ERROR
            slots = list(valid)
            has_own = True
        if has_own:
            for change in _changes_of(slots, valid):
                ways = self._ways(valid | change, ["text"], "")
                yield trees.to_messagepack(ways[0])
                yield trees.to_messagepack(chance.choice(ways))
                if frame := self._only_with_args(valid | change):
                    yield trees.to_messagepack(frame)
        names = [*slots * 8, *ALL_SLOTS, *SPECIAL_NAMES]
        for _ in range(RANDOM_INPUTS * (10 if has_own else 1)):
            attributes = dict(valid)
            for name in chance.choices(names, k=chance.randint(1, 3)):
                attributes[name] = trees.mutated(attributes.get(name), chance, FORGED, FORGED)
            args = chance.choices(FORGED, k=chance.choice([0, 1, 1, 2, 5]))
            frame = chance.choice(self._ways(attributes, args, chance.choice(["", "text", ESCAPE])))
            if chance.random() < 0.2:
                frame = trees.mutated(frame, chance, FORGED, [frame])
            yield trees.to_messagepack(frame)

    def _only_with_args(self, slots: dict[str, Node]) -> Node:
        """Return a frame whose `args` would give a constructor these slots, or None."""
        name = self._cls.__name__
        if self._cls is SyntaxError:
            place = ("filename", "lineno", "offset", "text", "end_lineno", "end_offset")
            return failure(name, {}, [slots["msg"], [slots.get(each) for each in place]], "None")
        if self._cls in (UnicodeDecodeError, UnicodeEncodeError):
            args = [slots[each] for each in ("encoding", "object", "start", "end", "reason")]
            return failure(name, {}, args)
        return None

    def _ways(self, attributes: dict[str, Node], args: list[Node], text: str) -> list[Node]:
        """Return a frame for each way in which an exception with these attributes can arrive."""
        name = self._cls.__name__
        details: dict[str, Node] = {"attributes": map_of(attributes.items())}
        if issubclass(self._cls, BaseExceptionGroup):
            details["groups"] = Map(["1", [failure("ValueError", {})]])
            args = [*args[:1], None]
        alone = failure(name, details, args, text)
        originals = map_of((key, [0, value]) for key, value in attributes.items())

        def undeclared(*classes: str, left_out: Sequence[str] = ()) -> Node:
            sent = map_of({"args": named("tuple", args), **attributes}.items())
            fields = {"attributes": sent, "built_in": name, "errno": 2, "classes": list(classes)}
            fields["left_out"] = list(left_out)
            return [8, 1, "remote", name, text, text, None, map_of(fields.items())]

        return [
            holding("__cause__", alone),
            *(holding(key, alone) for key in ("__context__", "0", "inner")),
            alone,
            failure(f"Own{name}", details, args, text),
            failure(name, {**details, "subclasses": [f":Own{name}"]}, args, text),
            failure(name, {**details, "originals": originals}, args, text),
            group_of(alone),
            holding("__cause__", group_of(alone)),
            undeclared(),
            undeclared(f":Own{name}"),
            undeclared(f":Own{name}", left_out=ALL_SLOTS),
            undeclared(":Declined"),  # The peer chooses the built-in base of these two classes.
            undeclared(":Named"),
        ]


def _changes_of(slots: list[str], valid: dict[str, Node]) -> Iterator[dict[str, Node]]:
    yield from ({name: value} for name in slots for value in FORGED)
    # Python often uses a position only if the next one fits it.
    positions = [name for name, value in valid.items() if type(value) is int]
    for first, second in itertools.permutations(positions, 2):
        yield from ({first: start, second: start + 1} for start in (2**26, 2**46, -(2**46)))
    # It compares a position with the length of a text, but may take any object for that text.
    if "object" in slots:
        yield from ({"object": value, "start": 2**40, "end": 2**40 + 1} for value in FORGED)


class LibraryBatch(_ExceptionBatch):
    """Changes of valid frames: liferaft's own errors, annotated attributes, and pydantic's."""

    def __init__(self) -> None:
        # A server chooses the annotations of a class that the client makes from a description.
        described = ExceptionCodec(Declined, dict.fromkeys(POSING_AS_SYNTAX_ERROR, Any))
        super().__init__("others", [described, ExceptionCodec(pydantic.ValidationError, {})])

    def inputs(self, chance: Random) -> Iterator[bytes]:
        valid: list[Node] = [
            [8, 1, "declared", "Declined", "", "", [[], *POSING_AS_SYNTAX_ERROR.values()]],
            [8, 1, "liferaft", "Overloaded", "busy", "", [0.5]],
            [8, 1, "raised", "PermissionDenied", "no", "", None],
            [8, 1, "remote", "other.Error", "text", "traceback", None],
        ]
        valid.append(_validation_error(_LINES))
        for tree in valid:
            for (path, _), value in itertools.product(trees.places(tree), (ESCAPE, 2**26)):
                yield trees.to_messagepack(trees.replaced(tree, path, value))
            for _ in range(10 * RANDOM_INPUTS):
                yield trees.to_messagepack(trees.mutated(tree, chance, FORGED, valid))
        yield trees.to_messagepack(_validation_error([_GROWING_LINE]))
        for _ in range(20 * RANDOM_INPUTS):
            lines = trees.mutated(_LINES, chance, trees.JSON_EDGES, [ESCAPE, "value_error"])
            yield trees.to_messagepack(_validation_error(lines))


_LINES = trees.from_json(
    b'[{"type": "greater_than", "loc": ["age", 0], "msg": "", "ctx": {"gt": 0}, "url": ""},'
    b' {"type": "own", "loc": [], "msg": "not {value}", "input": 1, "ctx": {"value": 1}}]'
)
_GROWING_LINE = Map(
    [
        *("type", "own", "loc", [], "msg", "{0}"),
        *("ctx", map_of((str(key), f"{{{key + 1}}}" * 8) for key in range(7))),
    ]
)
"""pydantic would insert each value of this context eight times into the previous one."""


def _validation_error(lines: Node) -> Node:
    return failure("ValidationError", {}, ["Model", trees.to_json(lines).decode()])


def batches() -> list[BuiltInBatch | LibraryBatch]:
    # Python and liferaft import some modules when they first need them. No peer chooses those.
    for error in real_errors():
        logged(error)
        uncaught(error)
    return [*map(BuiltInBatch, BUILT_IN), LibraryBatch()]
