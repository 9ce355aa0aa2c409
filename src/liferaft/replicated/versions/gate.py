"""Decides whether the classes of this node may execute an entry.

`VersionGate` compares the classes of this node with the active code (`cluster.upgrades`), and
tells the machine whether it may execute an entry. A class that declares `liferaft_behaves_like` may
execute the entries of that version. Until the version rises, its new commands are refused and its
new attributes stay out of snapshots, so nodes with the old class keep the same state. A node that
only has further objects executes the entries too, although its code is not active.

Invariant: the arguments in an entry are valid for the active class, and have all its parameters. A
leader converts them to that form (`for_log`), and a node with a newer class converts them to its
own (`for_own_class`). So all nodes read an entry in the same way, for every version of a client.
"""

import inspect
import zlib
from collections.abc import Callable, Iterator, Mapping
from typing import Final, Protocol

import msgspec
from msgspec.structs import replace

from liferaft.cluster.engine.pending import Proposal
from liferaft.cluster.upgrades.active_code import (
    ActiveCode,
    ClassCode,
    ClassId,
    ClassIds,
    CodeReport,
    can_execute,
    check_not_lower,
    ids_of,
)
from liferaft.errors import (
    InterfaceError,
    InterfaceMismatch,
    InvalidArgument,
    InvariantViolated,
    NoSuchObject,
)
from liferaft.replicated.state.digest import encoded_pieces
from liferaft.replicated.state.encoding import ObjectState
from liferaft.replicated.state.old_layout import OldLayout, record_fields
from liferaft.replicated.versions.declared import (
    VERSION_ATTRIBUTE,
    declared_version,
    hosted_objects,
)
from liferaft.replicated.versions.determinism import environment_of
from liferaft.replicated.versions.fingerprint import class_fingerprint
from liferaft.rpc.context.reads import READ_MODE_MARK
from liferaft.rpc.schema.compatibility import Adapter, adapters_for, encoded_description
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.schema.members import UPGRADE_METHOD
from liferaft.rpc.wire.codec import is_by_name
from liferaft.rpc.wire.frames import Call
from liferaft.rpc.wire.generics import signature_of

_BEHAVES_LIKE_ATTRIBUTE: Final = "liferaft_behaves_like"


class HostedObject(Protocol):
    """The parts of a `machine.ReplicatedObject` that this module uses."""

    version: int

    @property
    def instance(self) -> object:
        """The user's object."""

    @property
    def state(self) -> ObjectState:
        """The codec that encodes and restores the object's state."""

    @property
    def interface(self) -> Interface:
        """The methods that clients may call."""

    @property
    def queries(self) -> frozenset[str]:
        """The names of the methods that only read."""

    def check_arguments(self, call: Call) -> None:
        """Raise `InvalidArgument` if the arguments do not fit the method."""


def _id_of(instance: object) -> ClassId:
    """Return the identity of an object's class; raises `InterfaceError`."""
    own, behaves_like = declared_version(instance), getattr(instance, _BEHAVES_LIKE_ATTRIBUTE, 0)
    if type(behaves_like) is not int or not 0 <= behaves_like < own:
        raise InterfaceError(
            f"{type(instance).__qualname__}.{_BEHAVES_LIKE_ATTRIBUTE} is {behaves_like!r}: name a"
            f" version below its {VERSION_ATTRIBUTE}, which is {own}, or remove the attribute"
        )
    return ClassId(own, class_fingerprint(type(instance)), behaves_like)


def _check_upgrade_method(instance: object) -> None:
    method = getattr(instance, UPGRADE_METHOD, None)
    if method is None:
        return
    advice = (
        f"{type(instance).__qualname__}.{UPGRADE_METHOD} must be a plain method: write"
        f" `def {UPGRADE_METHOD}(self, version: int) -> None`"
    )
    try:
        signature_of(method).bind(2)
    except TypeError as error:
        raise InterfaceError(advice) from error
    if inspect.iscoroutinefunction(method) or inspect.isgeneratorfunction(method):
        raise InterfaceError(advice)


def _code_of(name: str, hosted: HostedObject) -> ClassCode:
    """Describe the class of an object that is in its initial state."""
    cls = type(hosted.instance)
    _check_upgrade_method(hosted.instance)
    attributes = dict.fromkeys(sorted(hosted.state.shapes), 0)
    for part, piece in encoded_pieces(name, hosted.instance, {}):
        attribute = part.removeprefix(f"{name}.").removesuffix("#")
        attributes[attribute] = zlib.crc32(piece, attributes[attribute])
    return ClassCode(
        id=_id_of(hosted.instance),
        path=f"{cls.__module__}:{cls.__qualname__}",
        commands={
            method: zlib.crc32(signature.text.encode())
            for method, signature in hosted.interface.methods.items()
            if method not in hosted.queries
        },
        attributes=attributes,
        records=record_fields(hosted.state.hints.values()),
        description=encoded_description(hosted.interface),
    )


def _class_differences(own: ClassIds, active: ClassIds) -> Iterator[str]:
    """Describe each object whose class on this node is not the active one."""
    for name in sorted(own.keys() | active.keys()):
        if name not in own:
            yield f"this node lacks {name}"
        elif name not in active:
            yield f"only this node has {name}"
        elif own[name].version != active[name].version:
            yield f"it needs {name} version {active[name].version}, not {own[name].version}"
        elif own[name] != active[name]:
            yield f"{name} was edited"


def change_in(frame: bytes | memoryview, active: ActiveCode) -> ActiveCode | None:
    """Return the active code after an entry with this frame, None if the entry has no effect.

    An entry has no effect if its leader wrote it without knowing the previous change. So an entry
    that raises the version cannot override an earlier entry from `liferaft upgrade --hold`.
    """
    try:
        change = msgspec.msgpack.decode(frame, type=ActiveCode)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise InvariantViolated(f"an entry contains no valid change of code: {error}") from error
    return change if change.revision == active.revision + 1 else None


class VersionGate:
    """The classes of one machine, and the active code in its state.

    `environment` replaces the result of `environment_of`; the simulator passes it. For
    `former_names`, see `NodeConfig`. Raises `InterfaceError` for an invalid `liferaft_version`,
    `liferaft_behaves_like` or `liferaft_upgrade`.
    """

    active: ActiveCode

    report: CodeReport
    """The description of this node's code that is sent to the other members."""

    propose: Callable[[ActiveCode, Proposal], None]
    """Appends a change of the active code to the log. The node's `Proposer` sets it."""

    cluster: Callable[[], str] = staticmethod(str)
    """Returns the identity of the node's cluster. The node's `UpgradeCoordinator` sets it."""

    differs: bool
    """Whether any class of this node differs from the cluster's active class, or its environment is
    not listed. Otherwise entries are applied without a compatibility check."""

    is_inactive: bool
    """Whether this node's code has a `difference` from the cluster's active code. The node then
    answers no queries, and its objects are not compared with those of other nodes."""

    def __init__(
        self,
        objects: Mapping[str, HostedObject],
        environment: dict[str, str] | None = None,
        former_names: Mapping[str, str] | None = None,
    ) -> None:
        self.former_names: Final = former_names or {}
        self._objects = objects
        self.own: Mapping[str, ClassCode] = {
            name: _code_of(name, objects[name]) for name in sorted(objects)
        }
        if environment is None:
            environment = environment_of([type(objects[name].instance) for name in self.own])
        # Sort it, or its checksum would depend on the order in which the objects were named.
        self.environment = dict(sorted(environment.items()))
        # The objects that no active code has named yet, and that are therefore unchanged.
        self._unused = set(objects)
        self.latest = CodeReport()
        """The report with the most recent active code, from this node or another member."""
        self.on_change: Callable[[], None] = lambda: None
        for hosted in objects.values():
            hosted_objects[id(hosted)] = hosted
            hosted_objects[id(hosted.instance)] = hosted
        self.activate(ActiveCode())

    def activate(self, active: ActiveCode) -> None:
        """Set the active code, from an entry or a snapshot."""
        self.active = active
        self._unused -= self._renamed(active).keys()
        self.report = CodeReport(
            own=ids_of(self.own),
            environment=zlib.crc32(msgspec.msgpack.encode(self.environment)),
            revision=active.revision,
            active=ids_of(active.classes),
            replaced={name: e.replaced for name, e in active.classes.items() if e.replaced},
        )
        is_listed = self.report.environment in active.environments
        self.differs = active.revision > 0 and not (
            is_listed and self.report.own == self.report.active
        )
        self.note_report(self.report)
        for name, hosted in self._objects.items():
            own = self.own[name]
            old = self._renamed(active).get(name, own)
            hosted.version = old.id.version
            hosted.state.old_layout = OldLayout(old, own) if own.id.imitates(old.id) else None
        self.on_change()

    def _renamed(self, active: ActiveCode) -> dict[str, ClassCode]:
        """Return the active classes under the names that their objects have on this node."""
        return {self.former_names.get(name, name): each for name, each in active.classes.items()}

    def note_report(self, report: CodeReport) -> None:
        """Record a member's report."""
        if report.revision > self.latest.revision:
            self.latest = report
        self.is_inactive = self.differs and bool(self.difference(self.active))
        self._can_execute = not (self.is_inactive and self._difference_in_use(self.active))

    def check_not_lower(self, active: ActiveCode) -> None:
        """Raise `ConfigurationError` if a class of this node is older than that in `active`."""
        check_not_lower(self.report.own, ids_of(self._renamed(active)))

    # Entries that change the active code.

    def first_code(self) -> bytes:
        """Return the payload for a log entry that opens a session.

        If the cluster has no active code yet, the payload describes this node's code. Otherwise the
        payload is empty.

        Every command needs a session, so the log names the code before the first command.
        """
        if self.active.revision:
            return b""
        return msgspec.msgpack.encode(replace(self.own_code(), revision=1))

    def own_code(self) -> ActiveCode:
        """Return the code with which this node would begin a cluster."""
        listed = (self.report.environment,)
        return ActiveCode(0, dict(self.own), listed, self.environment, cluster=self.cluster())

    def rises_in(self, change: ActiveCode) -> dict[str, range]:
        """Return the new versions of each hosted object whose version `change` raises."""
        old = ids_of(self._renamed(self.active))
        return {
            name: range(old[name].version + 1, new.version + 1)
            for name, new in ids_of(change.classes).items()
            if name in old and new.version > old[name].version
        }

    # Which entries this node may execute.

    def difference(self, active: ActiveCode) -> str:
        """Return how `active` differs from this node's code, or "" if it may lead with it."""
        return self._difference(self.report.own, active)

    def _difference_in_use(self, active: ActiveCode) -> str:
        """Return the `difference` without the objects that this node adds to those in `active`.

        No entry calls such an object, and objects share no state. So a release with a further
        recipe can continue from the log of a cluster whose nodes have all crashed.
        """
        added = self._unused - active.classes.keys()
        own = {name: each for name, each in self.report.own.items() if name not in added}
        return self._difference(own, active)

    def _difference(self, own: ClassIds, active: ActiveCode) -> str:
        if not self._behaves_like(own, active):
            changed = "; ".join(_class_differences(own, ids_of(active.classes)))
            return f"other code of the hosted classes than this node has ({changed})"
        if self.report.environment not in active.environments:
            names = sorted(dict(self.environment.items() ^ active.environment.items()))
            return f"another environment than this node has (it differs in {', '.join(names)})"
        return ""

    def _behaves_like(self, own: ClassIds, active: ActiveCode) -> bool:
        """Return whether the classes `own` behave like the classes in `active`."""
        classes, latest = ids_of(active.classes), self.latest
        if not can_execute(own, classes):
            return False
        if latest.revision <= active.revision:
            return True
        # A class with a higher version is compatible only with the class that it directly replaces.
        # The log may still have entries for earlier classes. For example, version 2 cannot execute
        # entries from before an edit of version 1. And an edited version 2 may have lost its
        # branches for version 1.
        return all(
            each in (own[name], latest.active.get(name))
            or (latest.active.get(name), latest.replaced.get(name)) == (own[name], each.fingerprint)
            for name, each in classes.items()
        )

    def obstacle(self, active: ActiveCode, name: str, method: str, *, is_initial: bool) -> str:
        """Return why this node must not call a method for the code `active`, or "" if it may."""
        if active is self.active and not self.differs:
            return ""
        hosted = self._objects.get(name)
        if hosted is None or not (
            method == UPGRADE_METHOD
            or method in hosted.interface.methods
            or hasattr(hosted.instance, method)
        ):
            return "which this node does not have: it needs the class that the other nodes run"
        is_known_to_fit = active is self.active and self._can_execute
        if not is_known_to_fit and (difference := self._difference_in_use(active)):
            return f"and was written for {difference}"
        if is_initial and not all(
            each.id == self.own[key].id
            or each.attributes.items() <= self.own[key].attributes.items()
            for key, each in active.classes.items()
        ):
            return "and was written for a class whose __init__ sets other values"
        return ""

    def for_own_class(self, call: Call, *, is_initial: bool) -> tuple[Call, str]:
        """Return a command of the log for this node's class, and an `obstacle` to executing it."""
        name, method = call.object, call.method
        found = self.obstacle(self.active, name, method, is_initial=is_initial)
        if name in self.former_names:
            return replace(call, object=self.former_names[name]), found
        if not self._is_changed(name, method):
            return call, found
        if method not in self.active.classes[name].commands.keys() & self.own[name].commands:
            return (
                call,
                found or "which is a command in only one of the active class and this node's class",
            )
        try:
            if (adapter := self.adapter(name, method, is_outward=False)) is not None:
                call = replace(call, arguments=adapter.convert_arguments(call.arguments))
            self._objects[name].check_arguments(call)
        except InvalidArgument:
            return (
                call,
                found or "with arguments that do not fit the signature in this node's class",
            )
        return call, found

    def for_log(self, call: Call) -> Call:
        """Return a client's command in the form for the log; `call` itself if it has that form.

        Raises `InvalidArgument`, or `NoSuchObject` for a command that the active class lacks.
        """
        name, method = call.object.partition(READ_MODE_MARK)[0], call.method
        if is_by_name(call.arguments):
            codec = self._objects[name].interface.methods[method].arguments
            call = replace(call, arguments=codec.in_order(call.arguments))
        if not self._is_changed(name, method):
            return call
        own, active = self.own[name].id.version, self.active.classes[name]
        adapter, reason = self.adapter(name, method, is_outward=True), ""
        # The version may rise before this entry is applied, so the new class must be able to read
        # the converted arguments, too.
        if method in active.commands and adapter is not None and adapter.are_arguments_by_name:
            try:
                return replace(call, arguments=adapter.convert_arguments(call.arguments))
            except InvalidArgument as error:
                reason = f"\n{error}"
        raise (InterfaceMismatch if method in active.commands else NoSuchObject)(
            f"{name}.{method} is new or has a new signature in version {own}, and the cluster still"
            f" runs version {active.id.version}. Nothing was executed. Call it when the new class"
            f" is active; `liferaft upgrade` shows the progress{reason}"
        )

    def _is_changed(self, name: str, method: str) -> bool:
        """Return whether a command differs between the active class and this node's class."""
        own, active = self.own.get(name), self.active.classes.get(name)
        if own is None or active is None or own.id == active.id:
            return False
        return own.commands.get(method) != active.commands.get(method)

    def adapter(self, name: str, method: str, *, is_outward: bool) -> Adapter | None:
        """Return the adapter to the active class or from it; None if that has no description."""
        interface = self._objects[name].interface
        adapters = adapters_for(interface, self.active.classes[name].description)
        return (adapters.calls if is_outward else adapters.callbacks).get(
            interface.methods[method].key
        )
