"""The four context variables of this package, each with the reason why it is not an argument.

import-linter keeps the other modules from adding one. They pass a fact as an argument, such as a
`Packing`, or keep it in a codec. Two more facts come from outside: the feature level of the running
command (`corrections`), and the classes that the program has registered or sealed.
"""

import enum
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, TypeVar

DataT = TypeVar("DataT")
ValueT = TypeVar("ValueT")


class Source(enum.Enum):
    """Where the data that is being decoded comes from.

    No replay has a new value, so code that runs only if `is_new` cannot change a replay.
    """

    NEW = enum.auto()
    """A call, a mail or a job that has not been checked yet. If its sender could not check it, the
    worker does, so a stricter rule can also refuse a mail or a job that is already waiting."""
    NEW_ON_NODE = enum.auto()
    """The same for a replicated object, whose leader decodes a command once before it logs it. Each
    `Decimal` is limited too, because a huge one could halt all nodes."""
    ACCEPTED = enum.auto()
    """A result, a state, or a mail or a job that its sender has checked."""
    LOG = enum.auto()
    """An entry of the log, a value that its command passes on, or a timer in a snapshot."""

    @property
    def is_new(self) -> bool:
        """Whether the limits on a new value apply."""
        return self in (Source.NEW, Source.NEW_ON_NODE)


current_source: Final = ContextVar("liferaft_source", default=Source.ACCEPTED)
"""It must pass through the code of others. A user's command stands between the node and the
decoding of its timers, and pydantic stands between a converter and `import_strings`."""

is_pydantic_decoding: Final = ContextVar("liferaft_is_pydantic_decoding", default=False)
"""Whether pydantic is validating a received value for this package, and not a value of the program.
It calls one global function for the `ImportString` of both, and passes it only the name."""

validated_models: Final = ContextVar[list[Any] | None]("liferaft_validated_models", default=None)
"""The models that pydantic has created from a value of the source `NEW_ON_NODE`. A user's hook or
codec may put a model where no search of the decoded value would find it."""

_shared: Final = ContextVar["Shared | None"]("liferaft_shared_records", default=None)
"""The `Shared` of the innermost `sharing_records` block. Only compiling reads it. As an argument,
it would have to pass through most functions that reflect on a class, in four other packages."""


def decode_from(source: Source, decode: Callable[[DataT], ValueT], data: DataT) -> ValueT:
    """Return `decode(data)`, during which the converters apply the rules of this source."""
    token = current_source.set(source)
    try:
        return decode(data)
    finally:
        current_source.reset(token)


@contextmanager
def reading_stored_calls() -> Iterator[None]:
    """Decode the timers in a snapshot by the rules that they have met in the log."""
    token = current_source.set(Source.LOG)
    try:
        yield
    finally:
        current_source.reset(token)


class Shared:
    """The compilers and caches that the methods of an interface or the attributes of a state share.

    The records of an application name each other, so almost every annotation leads to all of them.
    Compiling them for each annotation would take minutes for a hundred classes. Nothing is shared
    for longer, because a later interface must see new codecs and redefined classes.
    """

    def __init__(self) -> None:
        self._parts: Final[dict[Hashable, Any]] = {}
        self.has_constraints = False
        """Whether a compiler has met work for `admission.checks`. If not, that is skipped."""

    def get(self, key: Hashable, make: Callable[[], ValueT]) -> ValueT:
        """Return the part that has this key. The first call makes it."""
        part: ValueT = (
            self._parts[key] if key in self._parts else self._parts.setdefault(key, make())
        )
        return part


def shared() -> Shared:
    """Return the parts of the innermost `sharing_records` block, or new ones outside of a block."""
    return _shared.get() or Shared()


@contextmanager
def sharing_records(earlier: Shared | None = None) -> Iterator[None]:
    """Compile each record once for all codecs of this block, and of the `earlier` one."""
    token = _shared.set(earlier or Shared())
    try:
        yield
    finally:
        _shared.reset(token)
