"""All that the corpus knows about liferaft: how each stored or logged form is written and read.

Change this module if you rename something, and nothing else in this folder. The names of
`serialization` are found in whichever of its modules has them, so moving a module needs no change,
and the recorder can still use this module with the code of a release.
"""

import importlib
import pkgutil
from contextlib import contextmanager, suppress
from functools import cache, cached_property
from types import SimpleNamespace

import msgspec

from liferaft import serialization
from liferaft.errors import InterfaceError, LiferaftError
from liferaft.replicated.hosted_object import _argument_check
from liferaft.replicated.log_time import LogTime
from liferaft.replicated.object_api import CommandContext, running_in
from liferaft.replicated.timers import Timers
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.schema.outlines import annotation_text
from liferaft.rpc.wire.codec import encode

names = {}
for found in pkgutil.walk_packages(serialization.__path__, "liferaft.serialization."):
    names |= vars(importlib.import_module(found.name))
package = SimpleNamespace(**names)

REFUSALS = (LiferaftError, package.UnsupportedType, *package.ENCODING_ERRORS)

# These prefixes stand before a single value: in the arguments, in a map by name, and in a state.
_ARRAY = b"\x91"
_BY_NAME = b"\x81\xa5value"
_PAIR = b"\x92"


class _Rules(int):
    """A feature level that notes each level with which it is compared."""

    def __init__(self, _level):
        self.asked = []

    def __ge__(self, needed):
        self.asked.append(needed)
        return int(self) >= needed


_COMMAND = CommandContext(LogTime(), Timers({}))


@contextmanager
def rules_of(level):
    """Run code as a command at this level. Yield a list of the levels for which the code asks."""
    _COMMAND.rules = _Rules(level)
    with running_in(_COMMAND), package.reading_stored_calls():
        yield _COMMAND.rules.asked


def sharing_records():
    """Return a block in which each record is compiled only once, as for the state of a class."""
    return package.sharing_records()


class Uses:
    """The uses of one annotation. The interface also names the `known` classes, for `Any`."""

    def __init__(self, hint, known=()):
        class Desk:
            def echo(self, value):
                return value

            def know(self, value): ...

        Desk.echo.__annotations__ = {"value": hint, "return": hint}
        Desk.know.__annotations__ = {"value": tuple[known], "return": None}
        if not known:
            del Desk.know
        self._hint = package.hints_of(Desk.echo)["value"]  # Each annotation is read like this.
        self._desk = Desk()
        self._timers = Timers({"desk": self._desk})
        self._state = cache(lambda rules: package.StateCodec(self._hint, rules))
        # A node compiles the public methods when it starts, so the rules of no level apply.
        with suppress(InterfaceError), package.sharing_records(self._interface.shared):
            self._timers._signatures["desk", "echo"] = self._stored

    def facts(self):
        """Return a function for each description of the type that is stored or compared."""
        actor = lambda: self._state(package.ACTOR)  # noqa: E731
        arguments = lambda: self._stored.arguments.converters  # noqa: E731
        return {
            "signature": lambda: self._method.text,
            "shape": lambda: annotation_text("state", self._hint, has_defaults=False),
            "graph": lambda: package.graph_of(actor().converter),
            "mail graph": lambda: package.graph_of(arguments()["value"]),
            "stored name": lambda: package.annotation_of(actor().converter),
            "form": lambda: [each.name for each in package.forms_of(arguments()).values()],
            "limits": lambda: _with_limits(package.limit_graph(actor().converter)),
            "defaults": lambda: actor().defaults_by_path,
            "default digests": lambda: sorted(each.hex() for each in actor().default_digests),
            # The fingerprint of a replicated class depends on these two.
            "classes": lambda: _own_names(package.classes_in([self._method.result.converter])),
            "unsendable": lambda: sorted(
                package.unsendable_fields([self._method.result.converter])
            ),
        }

    def forms(self):
        """Return the functions that write and read a value, for each form in which it is kept."""
        return {
            "call": (self._write_result, self._read_argument),
            "timer": (self._write_timer, self._read_timer),
            "mail": (self._write_mail, self._read_mail),
            "state": self._state_functions(package.REPLICATED),
            "actor": self._state_functions(package.ACTOR),
            "job": (lambda value: self._json.encode(value), self._read_job),  # noqa: PLW0108 - lazy
        }

    @cached_property
    def _interface(self):
        try:
            return Interface.of(type(self._desk))
        except (InterfaceError, package.UnsupportedType):
            # No node starts with this class, so the text is not part of any replay.
            raise InterfaceError("the class is refused") from None

    @cached_property
    def _method(self):
        return self._interface.methods["echo"]

    @cached_property
    def _stored(self):
        return self._method.stored()

    @cached_property
    def _check(self):
        return _argument_check(type(self._desk), self._method)

    @cached_property
    def _json(self):
        unknown = package.UnknownFields.REFUSE
        return package.JsonCodec(self._hint, mode=package.Mode.STORED_JSON, unknown=unknown)

    def _write_result(self, value):
        codec = self._method.result
        try:
            return encode(value if type(value) in codec.passthrough_types else codec.pack(value))
        except package.ENCODING_ERRORS as error:
            raise codec.error(error) from error

    def _read_argument(self, data, _writer):
        return self._method.arguments.decode(_ARRAY + data, self._check)[0]

    def _write_timer(self, value):
        return self._timers._call_of(self._desk.echo, (value,))[2].removeprefix(_BY_NAME)

    def _read_timer(self, data, _writer):
        return self._timers.bind(("desk", "echo", _BY_NAME + data))()

    def _write_mail(self, value):
        return bytes(self._stored.arguments.encode((value,))).removeprefix(_ARRAY)

    def _read_mail(self, data, _writer):
        codec = self._stored.arguments
        return codec.decode(codec.in_order(_BY_NAME + data))[0]

    def _read_job(self, data, _writer):
        return self._json.decode(data)

    def _state_functions(self, rules):
        def write(value):
            codec = self._state(rules)
            data = codec.encode(value, "value", package.EncodingCheck())
            assert not codec.is_direct or data == codec.encode_directly(value, "value")
            # Most values have no ints to restore. Without the empty map, they look as in a call.
            body, ints = msgspec.msgpack.decode(data, type=tuple[msgspec.Raw, dict])
            assert data == _PAIR + bytes(body) + encode(ints)
            return (bytes(body), ints) if ints else bytes(body)

        def read(data, writer):
            body, ints = data if type(data) is tuple else (data, {})
            notes = ()
            if writer is not None:
                earlier = package.StateCodec(writer, rules)
                notes = earlier.default_digests, earlier.defaults_by_path
            return self._state(rules).decode(_PAIR + body + encode(ints), *notes)

        return write, read


def compared_bytes(value):
    """Return the bytes by which replicas compare a model, or a value with a codec."""
    return package.encode_instance(value)


def narrowed_limit(old, new):
    """Return the limit with which the store of actors refuses a new type, or None."""
    graphs = (
        package.limit_graph(package.StateCodec(e, package.ACTOR).converter) for e in (old, new)
    )
    return package.narrowed_limit(*graphs)


def _with_limits(graph):
    return graph if any(each.limits for each in graph) else []


def _own_names(found):
    return sorted(each.__name__ for each in found if each.__module__ == "classes")
