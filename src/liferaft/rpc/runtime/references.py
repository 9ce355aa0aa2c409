"""Objects passed by reference: each end of a session can hold references to the peer's objects.

`ReferenceTable` numbers and counts the references. The table's owner does the rest: it reports
released references to the peer (`on_release`), and calls `clear` when the peer is gone.
"""

import contextvars
import threading
import types
import weakref
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Protocol

from typing_extensions import is_protocol

from liferaft.errors import InvalidArgument, NoSuchObject, Overloaded
from liferaft.rpc.context.call_chain import Chain
from liferaft.rpc.runtime.object_lock import is_concurrent_method
from liferaft.rpc.runtime.workers import runs_on_loop
from liferaft.rpc.schema.interface import Interface, MethodSignature
from liferaft.rpc.schema.reference_types import ReferenceTarget
from liferaft.rpc.wire.codec import mark_as_call_error

REFERENCES_MAX: Final = 131_072
"""Maximum number of objects to which the other end may hold references."""

RELEASE_OBJECT: Final = "#0"
"""Name suffix of the built-in object that releases references. Real references start at "#1"."""


class Releases(Protocol):
    """The interface with which one end tells its peer which references it no longer uses."""

    async def release(self, dropped: list[tuple[int, int]]) -> None:
        """Release references: pairs of a reference number and how many times it was received."""


RELEASES: Final = Interface.of(Releases)
RELEASE: Final = RELEASES.methods["release"]

CLIENT_LEASE: Final = 30.0
"""Seconds of silence after which a disconnected client drops the references of its server."""


class Target:
    """An object that can be called, and the signatures of the methods that the peer may use.

    `interfaces` has the interface of each method. Internal methods have no entry in `interfaces`,
    so interceptors do not see them. `contexts` holds the `contextvars` context of each running call
    that passed this object as an argument, keyed by the call's chain id. The key "" holds a
    fallback: the context of the latest call that passed the object. There is no fallback if that
    call started while another such call was running.
    """

    def __init__(self, value: Any, interface: Interface | None = None) -> None:
        self.value = value
        self.count = 0
        """How many times a reference to the object was sent and not released."""
        self.methods: dict[str, MethodSignature] = {}
        self.interfaces: dict[str, str] = {}
        self.sent_as: Final[set[type]] = set()
        """The interface classes as which the object was sent."""
        self.contexts: Final[dict[str, contextvars.Context]] = {}
        self._functions: dict[str, tuple[Callable[..., Any], bool]] = {}
        self._is_concurrent: dict[str, bool] = {}
        self._is_function = False
        if interface is not None:
            self.offer(interface, interface.methods_on(value))

    def offer(self, interface: Interface, methods: dict[str, MethodSignature]) -> None:
        """Let the peer also call `methods`, which are `interface.methods_on` this object."""
        self.methods = self.methods | methods
        self._is_function |= interface.is_function
        if interface is not RELEASES:
            self.interfaces = self.interfaces | dict.fromkeys(interface.methods, interface.name)

    def may_return_as(self, target: ReferenceTarget) -> bool:
        """Return whether the peer may send the reference back where `target` is declared.

        The receiver gets the object itself, so its calls pass no check of roles or arguments. The
        peer must therefore have been offered each method of that type.
        """
        cls = target.interface_class
        own_class = self.value.__class__
        if cls is own_class and cls in self.sent_as:
            return True
        is_structural = target.is_function or is_protocol(cls)
        if not (is_structural or cls in self.sent_as or cls in own_class.__mro__):
            return False
        # The receiver sees only the declared type, so the object may have no role that it hides.
        offered = _roles_by_method(self.methods, is_function=self._is_function)
        methods = Interface.of_target(target).methods
        declared = _roles_by_method(methods, is_function=target.is_function)
        return all(offered.get(name) in (frozenset(), roles) for name, roles in declared.items())

    def function(self, method: MethodSignature) -> tuple[Callable[..., Any], bool]:
        """Return the implementation of a method, and whether it runs on the event loop.

        The method is looked up for each call, so that a test can patch it.
        """
        is_function = self._is_function and method.name == "call"
        function = self.value if is_function else method.implementation_in(self.value)
        known = self._functions.get(method.name)
        if known is None or known[0] != function:
            # Trust the declaration of an async callback. Users often pass a lambda that returns a
            # coroutine, and inspection cannot recognize such a lambda as async.
            is_async = (is_function and method.is_async) or runs_on_loop(
                function, is_declared_async=method.is_async
            )
            known = self._functions[method.name] = function, is_async
        return known

    def is_concurrent(self, name: str) -> bool:
        """Return whether the object's method has `@liferaft.concurrent` itself."""
        if name not in self._is_concurrent:
            self._is_concurrent[name] = is_concurrent_method(self.value, name)
        return self._is_concurrent[name]

    def context_for(self, chain: Chain) -> contextvars.Context | None:
        """Return the context for a call with this chain; None if it is unknown."""
        keys = (*reversed(chain), "")
        return next((self.contexts[key] for key in keys if key in self.contexts), None)


def _roles_by_method(
    methods: Mapping[str, MethodSignature], *, is_function: bool
) -> dict[str, frozenset[str]]:
    return {
        "__call__" if is_function and name == "call" else name: method.roles
        for name, method in methods.items()
    }


_ImportKey = tuple[int, ReferenceTarget, bool | None]
"""The number of a reference, its declared type, and the form of its stub."""


class ReferenceTable:
    """The references between the two ends of one session, as one end sees them.

    Each end assigns a number to every object that it passes by reference. It keeps the object alive
    until the peer has released the reference as many times as it was sent. A reference that is sent
    back to its owner resolves to the original object. A reference that is received a second time
    resolves to the existing stub. Thread-safe, because threads convert their own arguments and
    results.

    `make_stub` creates a stub from the reference number of one of the peer's objects, in a form
    (see `stub.new_stub`). `on_release` is called, from any thread, when
    `take_released` has something to send.
    """

    def __init__(
        self,
        *,
        make_stub: Callable[[int, Interface, bool | None], Any],
        on_release: Callable[[], None],
        first_number: int = 1,
        is_server: bool = False,
    ) -> None:
        self._is_server = is_server
        self._make_stub = make_stub
        self._on_release = on_release
        self._lock = threading.RLock()
        self._next = first_number
        self._exports: dict[int, Target] = {}
        self._numbers: dict[object, int] = {}
        self._imports: weakref.WeakValueDictionary[_ImportKey, Any] = weakref.WeakValueDictionary()
        self._stub_numbers: weakref.WeakKeyDictionary[Any, int] = weakref.WeakKeyDictionary()
        self._counts: dict[int, _Count] = {}
        self._released: list[_Count] = []

    @property
    def next_number(self) -> int:
        """The reference number for the next object that this end passes by reference."""
        return self._next

    @property
    def export_count(self) -> int:
        """The number of objects to which the other end holds references."""
        return len(self._exports)

    @property
    def is_empty(self) -> bool:
        """Whether neither end holds a reference to an object of its peer."""
        return not self._exports and not self._imports

    # Sending references.

    def arguments_out(
        self, method: MethodSignature, values: tuple[Any, ...]
    ) -> tuple[tuple[Any, ...], list[int]]:
        """Replace each reference by its number; return the new arguments and the numbers used.

        The numbers of objects that belong to the other end are negative. Raises `InvalidArgument`
        for an object that does not match its annotation.
        """
        out: list[int] = []
        try:
            return method.walk_arguments(values, lambda t, v: self._export(t, v, out)), out
        except BaseException:
            self.take_back(out)
            raise

    def result_out(self, method: MethodSignature, value: Any) -> tuple[Any, list[Any]]:
        """Replace each reference by its number; return the new result and the replaced stubs.

        The stubs must be kept alive until the result has arrived. Otherwise the other end would
        release the referenced objects, and could not resolve the numbers in the result.
        """
        out: list[int] = []
        home: list[Any] = []

        def take(target: ReferenceTarget, reference: Any) -> int:
            number = self._export(target, reference, out)
            if number < 0:
                home.append(reference)
            return number

        try:
            return method.walk_result(value, take), home
        except BaseException:
            self.take_back(out)
            raise

    def add_context(self, numbers: list[int], call_id: str) -> None:
        """Make callbacks to these objects run in copies of the current context; see `Target`."""
        context = contextvars.copy_context()
        for exported in filter(None, map(self._exports.get, numbers)):
            contexts = exported.contexts
            contexts.pop("", None)
            contexts[call_id] = context
            # Set the fallback context only if no other running call has passed this object.
            # Otherwise a callback without a call chain could run in the context of the wrong user.
            if len(contexts) == 1:
                contexts[""] = context

    def remove_context(self, numbers: list[int], call_id: str) -> None:
        """Undo `add_context` for a call that has ended, but keep the fallback context (key "")."""
        for exported in filter(None, map(self._exports.get, numbers)):
            exported.contexts.pop(call_id, None)

    def take_back(self, numbers: list[int]) -> None:
        """Decrement the counts of references that never reached the peer."""
        self.release([(number, 1) for number in numbers if number > 0])

    def release(self, dropped: list[tuple[int, int]]) -> None:
        """Release objects that the other end no longer uses."""
        with self._lock:
            for number, count in dropped:
                exported = self._exports.get(number)
                if exported is None:
                    continue
                exported.count -= count
                if exported.count <= 0:
                    del self._exports[number]
                    del self._numbers[_identity(exported.value)]

    def find(self, number: int) -> Target:
        """Return the object with this number; raises `NoSuchObject`."""
        exported = self._exports.get(number)
        if exported is None:
            raise NoSuchObject("the referenced object is gone: its lease or its process has ended")
        return exported

    def _export(self, target: ReferenceTarget, value: Any, out: list[int]) -> int:
        interface = Interface.of_target(target)
        with self._lock:
            home = self._stub_numbers.get(value) if is_stub(value) else None
            if home is not None:
                out.append(-home)
                return -home
            identity = _identity(value)
            number = self._numbers.get(identity)
            if number is None:
                methods = self._checked_methods(value, target, interface)
                if len(self._exports) >= REFERENCES_MAX:
                    text = f"the peer holds {REFERENCES_MAX} references already"
                    raise mark_as_call_error(Overloaded(text))
                number, self._next = self._next, self._next + 1
                self._exports[number] = Target(value)
                self._exports[number].offer(interface, methods)
                self._numbers[identity] = number
            exported = self._exports[number]
            if not interface.methods.keys() <= exported.methods.keys():
                exported.offer(interface, self._checked_methods(value, target, interface))
            exported.sent_as.add(target.interface_class)
            exported.count += 1
            out.append(number)
            return number

    def _checked_methods(
        self, value: object, target: ReferenceTarget, interface: Interface
    ) -> dict[str, MethodSignature]:
        """Return an object's methods; raises `InvalidArgument` if its type or its roles fail."""
        if interface.is_function and not callable(value):
            raise InvalidArgument(f"{value!r} is not callable; expected {_shown(interface)}")
        try:
            if not interface.is_function:
                interface.check_implementation(value)
            methods = interface.methods_on(value)
        except TypeError as error:
            raise InvalidArgument(f"expected a {target.name}: {error}") from error
        if not self._is_server and any(each.roles for each in methods.values()):
            raise InvalidArgument(
                f"{value!r:.80} needs a role, but a client does not check the roles of its server:"
                " pass a callback without @liferaft.role"
            )
        return methods

    # Receiving references.

    def arguments_in(self, method: MethodSignature, values: tuple[Any, ...]) -> tuple[Any, ...]:
        """Replace each reference number in the arguments by a stub or by the local object.

        Raises `InvalidArgument` for the number of an object that was released or has another type.
        In that case none of the references in the arguments is recorded as received.
        """
        came: list[tuple[int, Any]] = []

        def take(target: ReferenceTarget, number: Any) -> Any:
            reference = self._import(target, number, None)
            came.append((number, reference))
            return reference

        try:
            return method.walk_arguments(values, take)
        except InvalidArgument:
            self._undo_received([number for number, _ in came])
            raise

    def not_taken(self, method: MethodSignature, values: tuple[Any, ...]) -> None:
        """Stop counting the references in the arguments of a refused call.

        The other end either undoes its own count for these references or sends them again, so this
        end must not report them as released. Call this method before the stubs of these references
        are garbage-collected.
        """
        numbers: list[int] = []
        method.walk_arguments(values, lambda _, number: numbers.append(number))
        self._undo_received(numbers)

    def _undo_received(self, numbers: list[int]) -> None:
        with self._lock:
            for number in numbers:
                count = self._counts.get(number)
                if count is not None:
                    count.times -= 1

    def result_in(self, method: MethodSignature, value: Any, *, is_async: bool | None) -> Any:
        """Replace each reference number in the result by a stub or by the local object."""
        return method.walk_result(
            value, lambda target, number: self._import(target, number, is_async)
        )

    def take_released(self) -> list[tuple[int, int]]:
        """Return the references released since the last call, and how often each was received."""
        with self._lock:
            released, self._released = self._released, []
            return [(count.number, count.times) for count in released if count.times]

    def release_number(self, number: int) -> None:
        """Release a reference now, even if stubs of it are still in use."""
        with self._lock:
            count = self._counts.get(number)
            if count is None:
                return
            for key in [key for key in self._imports if key[0] == number]:
                stub = self._imports.pop(key, None)
                if stub is not None:
                    self._stub_numbers.pop(stub, None)
            self._dropped(count)

    def clear(self, kept: Sequence[int] = ()) -> None:
        """Forget everything, because the other end is gone or has forgotten its references.

        Objects whose numbers are in `kept` stay, because unsent calls refer to them. The reference
        count of each kept object is reset to how often its number occurs in `kept`.
        """
        with self._lock:
            exports, self._exports = self._exports, {}
            self._numbers.clear()
            for number in kept:
                exported = exports.get(number)
                if exported is None:
                    continue  # the other end has released more references than it received
                if number not in self._exports:
                    self._exports[number] = exported
                    exported.count = 0
                    self._numbers[_identity(exported.value)] = number
                exported.count += 1
            self._imports.clear()
            self._stub_numbers.clear()
            self._counts.clear()
            self._released.clear()

    def _import(self, target: ReferenceTarget, number: Any, is_async: bool | None) -> Any:
        if number < 0:
            try:
                own = self.find(-number)
            except NoSuchObject as error:
                raise mark_as_call_error(InvalidArgument(str(error))) from error
            if not own.may_return_as(target):
                text = (
                    f"a reference cannot go back to its owner as this {target.name}: it has another"
                    " type, was handed out as a narrower type, or has a role that this type does"
                    " not declare. Pass a reference of that type, or change the annotation"
                )
                raise mark_as_call_error(InvalidArgument(text))
            return own.value
        key = number, target, is_async
        with self._lock:
            stub = self._imports.get(key)
            count = self._counts.get(number)
            if count is None:
                count = self._counts[number] = _Count(number)
            count.times += 1
            if stub is not None:
                return stub
            # Count first. The garbage collector may delete an older stub while this one is made.
            count.stubs += 1
            stub = self._make_stub(number, Interface.of_target(target), is_async)
            self._imports[key] = stub
            self._stub_numbers[stub] = number
            weakref.finalize(stub, self._collected, count).atexit = False
            return stub

    def _collected(self, count: "_Count") -> None:
        """Record that a stub was deleted; called by the garbage collector, in any thread."""
        with self._lock:
            count.stubs -= 1
            if not count.stubs:
                self._dropped(count)

    def _dropped(self, count: "_Count") -> None:
        if self._counts.get(count.number) is count:
            del self._counts[count.number]
            self._released.append(count)
            self._on_release()


class _Count:
    """How many times a reference was received, and how many stubs there are for it."""

    __slots__ = ("number", "stubs", "times")

    def __init__(self, number: int) -> None:
        self.number = number
        self.times = 0
        self.stubs = 0


def _identity(value: object) -> object:
    """Return a key that identifies an object.

    `id` is not enough for bound methods, because Python creates a new one at each attribute access.
    """
    if isinstance(value, types.MethodType):
        return (id(value.__self__), id(value.__func__))
    if isinstance(value, types.BuiltinMethodType | types.MethodWrapperType):
        return value  # A compiled method, such as `events.append`, compares its object by identity.
    return id(value)


def is_stub(value: object) -> bool:
    """Return whether a value stands for a remote object."""
    return hasattr(type(value), "_liferaft")


def _shown(interface: Interface) -> str:
    return interface.methods["call"].text
