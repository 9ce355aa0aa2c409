"""The objects of a server, and how a client's name or interface selects one of them."""

from collections.abc import Callable, Collection
from typing import Final

from msgspec.structs import replace

from liferaft.errors import ConfigurationError, InterfaceMismatch, NoSuchObject
from liferaft.rpc.context.reads import READ_MODE_MARK
from liferaft.rpc.protocol.dispatch import EVERYTHING, Dispatcher, Roles, is_allowed
from liferaft.rpc.runtime.object_dispatcher import ObjectDispatcher
from liferaft.rpc.schema.description import Description
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.schema.redaction import describe_for
from liferaft.rpc.transport.address import Address
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import encode

ORPHANS_MAX: Final = 10_000
"""The number of sessions from earlier removals that a server keeps when it removes an object."""
RESERVE_ROLES: Final[Roles] = frozenset({"peer", "admin"})
"""A connection to a reserved object counts as an ordinary client unless it has one of these."""


class ObjectTable:
    """The dispatchers of one server, by the names of their objects.

    Invariant: a session of a removed object never reaches a later object of that name.

    `address` returns the server's address for error messages. The owner adds the interface of each
    object that it removes to `removed_interfaces`, and keeps them across restarts; see `find`.
    """

    def __init__(
        self, address: Callable[[], Address], removed_interfaces: Collection[Interface]
    ) -> None:
        self.dispatchers: Final[dict[str, Dispatcher]] = {}
        self.public_names: Final[set[str]] = set()
        """The objects that a client may call although its credentials are refused."""
        self.orphans: Final[dict[bytes, str]] = {}
        """The sessions of removed objects, each with the name of its object."""
        self._reserved_names: set[str] = set()
        self._address = address
        self._removed_interfaces = removed_interfaces

    @property
    def names(self) -> list[str]:
        """The object names that the directory lists: all but internal objects and read modes."""
        return [
            each
            for each in self.dispatchers
            if not each.startswith("_") and READ_MODE_MARK not in each
        ]

    def add(self, name: str, dispatcher: Dispatcher, *, is_reserved: bool = False) -> None:
        """Add an object under `name`.

        Names that begin with "_" or contain "@" are not listed. Connections to an `is_reserved`
        object with one of `RESERVE_ROLES` do not count as clients, and are accepted even if there
        are too many clients. Their frames are processed first.
        """
        if not name:
            raise ConfigurationError("a served object needs a name")
        if name in self.dispatchers:
            raise ConfigurationError(f"an object named {name!r} is already served here")
        self.dispatchers[name] = dispatcher
        if is_reserved:
            self._reserved_names.add(name)

    def remove(self, name: str) -> None:
        """Remove an object, and add its sessions to `orphans`."""
        dispatcher = self.dispatchers.pop(name)
        assert isinstance(dispatcher, ObjectDispatcher)
        # Forget the oldest sessions. If such a client returns, it finds its session expired.
        for session in list(self.orphans)[:-ORPHANS_MAX]:
            del self.orphans[session]
        # These sessions must not reach a later object of this name. It would not know which of
        # their calls were executed.
        self.orphans.update(dict.fromkeys(dispatcher.session_ids, name))

    def refuse_orphan(self, session: bytes) -> None:
        """Raise `NoSuchObject` if the object of this session was removed."""
        if name := self.orphans.get(session):
            address = self._address()
            raise NoSuchObject(f"{name!r} was removed from {address}: connect when it is back")

    def is_reserved_for(self, name: str, roles: Roles) -> bool:
        """Return whether a client with these roles uses the reserve to reach the object `name`."""
        return name in self._reserved_names and is_allowed(RESERVE_ROLES, roles)

    def find(self, name: str, bind: wire.Bind | None = None) -> tuple[str, Dispatcher]:
        """Return the full name and the dispatcher of an object; raises `NoSuchObject`.

        An empty name selects an object if `_candidates` finds exactly one. A name that is only a
        suffix, such as "@stale", does the same and adds that read mode.
        """
        candidates = [] if name.partition(READ_MODE_MARK)[0] else self._candidates(bind)
        if len(candidates) == 1:
            name = candidates[0] + name
        if name in self.dispatchers:
            return name, self.dispatchers[name]
        address = self._address()
        known = ", ".join(self.names) or "no object"
        if name.partition(READ_MODE_MARK)[0]:
            raise NoSuchObject(f"there is no object {name!r} at {address}; it has {known}")
        if bind is not None and bind.interface and not candidates:
            wanted = bind.interface[: wire.NAME_CHARACTERS_MAX]
            raise NoSuchObject(
                f"there is no object {wanted!r} at {address}; it has {known}. Start the server"
                " or cluster with that class, or choose an object with name=. Actors are called"
                " through liferaft.Actors"
            )
        example = next(iter(candidates or self.names), "...")
        raise NoSuchObject(f"{address} has {known}: choose one by name, as in name={example!r}")

    def _candidates(self, bind: wire.Bind | None) -> list[str]:
        """Return the objects that a client may mean if it names none.

        That is the object that is named like the client's interface, or else the server's only
        object, or else each object that has the methods of that interface.
        """
        names = self.names
        if bind is None:
            return names
        named = [each for each in names if each == bind.interface]
        # If a removed object had the client's methods, a new session may mean that one. It must not
        # silently get another object, so only the name counts.
        removed = [] if bind.is_resumed else list(self._removed_interfaces)
        if named or any(_has_methods_of(bind, each) for each in removed):
            return named
        if len(names) == 1:
            return names
        return [each for each in names if _has_methods_of(bind, self.dispatchers[each].interface)]


def _has_methods_of(bind: wire.Bind, interface: Interface) -> bool:
    """Return whether a client whose class has another name may mean this object."""
    asked = bind.signatures
    # Most clusters have the recipes, whose methods have common names. Without this rule, the `add`
    # of a class that the cluster does not host would change a `Counter`.
    is_built_in = interface.cls.__module__.startswith("liferaft.")
    if is_built_in and asked and asked.items().isdisjoint(interface.signatures.items()):
        return False
    return asked.keys() <= interface.signatures.keys()


def visible_description(name: str, dispatcher: Dispatcher, roles: Roles) -> Description:
    """Return an object's description without the defaults that this client may not read."""
    return describe_for(name, dispatcher.interface, None if roles is EVERYTHING else roles)


def table_methods_for(frame: wire.Bind, dispatcher: Dispatcher) -> set[str]:
    """Return the methods for which a client asks for tables, and need not convert the result."""
    same = frame.signatures.items() & dispatcher.interface.signatures.items()
    return {name for name, _ in same}.intersection(frame.table_methods)


def description_for(frame: wire.Bind, dispatcher: Dispatcher, roles: Roles) -> bytes:
    """Return the object's description if the client has other signatures, otherwise `b""`.

    Raises `InterfaceMismatch` if the client has none of the object's methods, or if it has found
    another class in a registry.
    """
    interface = dispatcher.interface
    asked = frame.signatures
    if asked.items() <= interface.signatures.items():
        return b""
    if asked.keys().isdisjoint(interface.signatures):
        theirs = ", ".join(asked)[: wire.NAME_CHARACTERS_MAX]
        raise InterfaceMismatch(
            f"{interface.name} has no method {theirs}: it has {', '.join(interface.methods)}. Check"
            " the address and the name of the object"
        )
    # Unrelated classes often share a method such as `health`, and the client can try other servers.
    is_chosen = frame.object or frame.interface == interface.name
    if frame.registered_as and not (is_chosen or _has_methods_of(frame, dispatcher.interface)):
        raise InterfaceMismatch(
            f"this server has a {interface.name}, which lacks methods of the client's class: it has"
            f" {', '.join(interface.methods)}. If that is another version of the class, pass the"
            " object's name as name="
        )
    described = visible_description("", dispatcher, roles)
    # A method that the client may not call gets the client's own signature. The client then sends
    # the call and gets `PermissionDenied`, instead of failing to convert it to the hidden types.
    methods = [
        each
        if is_allowed(interface.methods[each.name].roles, roles)
        else replace(each, signature=asked.get(each.name, each.signature))
        for each in described.methods
    ]
    return encode(replace(described, methods=methods))
