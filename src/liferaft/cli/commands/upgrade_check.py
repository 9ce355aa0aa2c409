"""Tries new classes on a copy of a node's data, before they are deployed.

The check compares the interfaces, loads the present state into the new classes, and runs their
migrations. It checks the stored records against their new limits. Then it finds out whether the
active classes could take over again.

Only the active classes can compute the present state from the newest snapshot and the log. An
active class usually has the same module name as the new class. Therefore the active classes run in
a second process, which executes this module. Both processes read a copy of the data directory, so
the node can keep running.
"""

import contextlib
import logging
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from liferaft.cluster.engine.executor import EntryUnfinished
from liferaft.cluster.upgrades.active_code import ActiveCode, ids_of, with_classes
from liferaft.errors import (
    CannotApply,
    ConfigurationError,
    InvariantViolated,
    LiferaftError,
    StorageError,
)
from liferaft.node.loader import load_objects
from liferaft.raft.types import COMMAND, Entry
from liferaft.replicated.command import CommandKind, pack, unpack
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.snapshot import check_sections, read_machine_head
from liferaft.replicated.state.digest import custom_state_of
from liferaft.replicated.state.encoding import CUSTOM_STATE
from liferaft.replicated.state.parts import state_attributes
from liferaft.replicated.versions.gate import change_in
from liferaft.rpc.schema.compatibility import adapters_for
from liferaft.rpc.schema.description import Description
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.stored.encoding_check import EncodingCheck
from liferaft.serialization.stored.limits import LimitNode, limit_graph, narrowed_limit
from liferaft.serialization.values import records_in
from liferaft.storage.blobs.store import BLOBS_DIRECTORY
from liferaft.storage.disk import SystemDisk
from liferaft.storage.inspection import inspect, inspect_running, read_entries
from liferaft.storage.snapshots.file import read_state
from liferaft.storage.snapshots.store import valid_snapshots
from liferaft.system.hash_seed import FIXED_SEED
from liferaft.system.user_modules import search_directory_for

COPY_ATTEMPTS: Final = 5
"""The maximum number of attempts to copy the data directory. A copy is inconsistent if the node
replaces a file during the attempt."""


class Report(msgspec.Struct, frozen=True):
    """The outcome of a check. `problem` describes the first problem, if there is one.

    `last_index` is the last entry that the checked state includes.

    `can_be_undone` is whether the active classes could be started again right after the upgrade,
    and `going_back` says why not, or for how long.

    `has_migration` is whether a migration runs. It may change the meaning of a value, which the
    comparison of the interfaces cannot see.
    """

    last_index: int
    problem: str = ""
    can_be_undone: bool = False
    going_back: str = ""
    has_migration: bool = False


class _OldState(msgspec.Struct, frozen=True):
    """The present state as the active classes store it, and its types.

    `shapes` has a hash of the type of each attribute, by object and attribute. `records` has the
    fields of each record in the state, by object and class name. `result_limits` has the limits in
    each result, by object and method, because a description lacks those of a model.
    """

    snapshot: list[bytes]
    shapes: dict[str, dict[str, str]]
    records: dict[str, dict[str, set[str]]]
    result_limits: dict[str, dict[str, list[LimitNode]]]


class _Recording:
    """The newest snapshot of a node, and the entries that follow it.

    The file `snapshot` holds the state at the entry `base`. Without a snapshot, `base` is 0.
    """

    def __init__(self, directory: Path) -> None:
        disk = self._disk = SystemDisk(is_read_only=True)
        log = self._log = inspect(disk, str(directory))
        if log.error is not None:
            raise log.error
        paths = {each.head.index: path for path, each in valid_snapshots(disk, str(directory))}
        self.base = max(paths, default=0)
        self.last = max(log.last, self.base)
        self.snapshot = paths.get(self.base)
        self.active = ActiveCode()
        if self.snapshot is not None:
            check_sections(read_state(disk, self.snapshot))
            self.active = read_machine_head(read_state(disk, self.snapshot)).code
        has_commands = self.snapshot is not None
        needs_replaced_code = False
        for entry in self._entries():
            envelope = unpack(entry.data)
            is_change = envelope.body and envelope.kind in (
                CommandKind.OPEN_SESSION,
                CommandKind.CODE,
            )
            if is_change and (change := change_in(envelope.body, self.active)):
                if has_commands and change.classes != self.active.classes:
                    needs_replaced_code = True
                self.active = change
            elif envelope.kind == CommandKind.CALL:
                has_commands = True
        if not self.active.revision or needs_replaced_code:
            raise ConfigurationError(
                "this data directory has no state of the active classes yet: repeat the check when"
                " clients have used the cluster and it has taken a snapshot"
            )

    @property
    def class_paths(self) -> list[str]:
        """The active classes, each as `module:Class`."""
        return [each.path for each in self.active.classes.values()]

    def _entries(self) -> Iterator[Entry]:
        """Yield the entries for the state machine."""
        entries = read_entries(self._disk, self._log, self.base + 1, self._log.last)
        return (entry for entry in entries if entry.kind == COMMAND)

    def load(self, given: Mapping[str, object]) -> ReplicatedMachine:
        """Return a machine that hosts the `given` objects.

        The cluster's remaining objects are created from their active classes.
        """
        specs = [f"{n}={each.path}" for n, each in self.active.classes.items() if n not in given]
        return ReplicatedMachine({**(load_objects(specs) if specs else {}), **given})

    def replay(self, machine: ReplicatedMachine) -> None:
        """Apply the recording; raises `ConfigurationError` if a class refuses the snapshot."""
        if self.snapshot is not None:
            machine.prepare(read_state(self._disk, self.snapshot)).install()
        machine.accept_changed_code(until=self.last + 1)
        for entry in self._entries():
            _apply(machine, entry)
            # No node writes the new values here, so they would collect in memory.
            machine.blobs.drop(list(machine.blobs.unwritten))


def check_upgrade(
    data: Path, objects: Mapping[str, object], old_code: Path, on_step: Callable[[str], None]
) -> Report:
    """Try `objects`, which have the new classes, on the state in `data`.

    The old classes are imported from the directory `old_code`. `on_step` is called with a text
    before each step. Raises `ConfigurationError` if the old classes are not there, and
    `StorageError` if `data` cannot be read.
    """
    with tempfile.TemporaryDirectory(prefix="liferaft-check-") as scratch, _without_logging():
        copy = Path(scratch, "data")
        on_step(f"copying {data}")
        recording = _copy(data, copy)
        search_directory_for(recording.class_paths)
        machine = recording.load(_named(objects, recording.active))
        if objects.keys() != recording.active.classes.keys():
            checked = ", ".join(_named(objects, recording.active))
            on_step(f"checking the new code for {checked}; names of objects are not checked")
        report = Report(recording.last)
        on_step("computing the present state with the old code")
        old_state = _compute_old_state(copy, old_code)
        try:
            on_step("loading the state with the new code")
            machine.prepare(old_state.snapshot).install()
            machine.accept_changed_code(until=recording.last + 1)
            on_step("migrating and storing the state")
            report = replace(report, has_migration=any(machine.migrations().values()))
            for mismatch in _try_upgrade(machine, recording.last + 1):
                on_step(f"warning: the new class does not repair the state: {mismatch}")
            problem = _limit_problems(machine)
        except (CannotApply, ConfigurationError, InvariantViolated) as error:
            problem = str(error)
        broken_calls = _interface_problems(machine, recording.active, old_state)
        if problem:
            return replace(report, problem=f"{broken_calls}\n{problem}".lstrip())
        if broken_calls:
            # The operator may know that no client makes these calls, and must still learn whether
            # the new class can start, and whether the change can be undone.
            text = f"{broken_calls}\nthe new class loads and migrates the state"
            report = replace(report, problem=text)
        on_step("trying to go back to the old code")
        if obstacle := _obstacle_to_going_back(machine, recording.active, copy, old_code):
            return replace(report, going_back=f"this change cannot be undone: {obstacle}")
        conditions = _conditions_for_going_back(machine, old_state)
        text = " as long as ".join(filter(None, ["you can go back to the old class", conditions]))
        return replace(report, can_be_undone=True, going_back=text)


def _obstacle_to_going_back(
    upgraded: ReplicatedMachine, old: ActiveCode, copy: Path, old_code: Path
) -> str:
    """Return why the old classes could not continue with the state of `upgraded`, or ""."""
    for name, each in old.classes.items():
        if (version := upgraded.versions.own[name].id.version) > each.id.version:
            return (
                f"once version {version} of {name} is active, version {each.id.version} does not"
                " start. See Going back in docs/guides/operations/rolling-upgrades.md"
            )
    file = copy.with_name("upgraded")
    with file.open("wb") as output:
        output.writelines(upgraded.snapshot())
    return _run_old_code("load", copy, old_code, file)


def _conditions_for_going_back(upgraded: ReplicatedMachine, old: _OldState) -> str:
    """Describe the values that the new classes could store later, and the old ones not load."""
    added: list[str] = []
    retyped: list[str] = []
    for name, old_shapes in old.shapes.items():
        state = upgraded.objects[name].state
        added += [f"{name}.{each}" for each in sorted(state.shapes.keys() - old_shapes.keys())]
        for attribute, hint in state.hints.items():
            shape = state.shapes[attribute]
            if fields := _new_fields(hint, old.records[name]):
                added += fields
            elif old_shapes.get(attribute, shape) != shape:
                retyped.append(f"{name}.{attribute}")
    conditions = [f"{each} keeps its default" for each in dict.fromkeys(added)]
    conditions += [f"{each} fits its old type" for each in retyped]
    return " and ".join(conditions)


def _new_fields(hint: object, old_records: Mapping[str, set[str]]) -> list[str]:
    """Return the fields that the records in a type have gained, as `Record.field`."""
    return sorted(
        f"{record}.{field}"
        for record, fields in _record_fields([hint]).items()
        if record in old_records
        for field in fields - old_records[record]
    )


def _record_fields(hints: Iterable[object]) -> dict[str, set[str]]:
    """Return the field names of all record classes in these types, by class name."""
    found: dict[str, set[str]] = {}
    for hint in hints:
        for record in records_in(hint):
            found.setdefault(record.name, set()).update(each.name for each in record.layout.fields)
    return found


def _limit_problems(machine: ReplicatedMachine) -> str:
    """Describe the first broken limit in each attribute of the migrated state."""
    problems: list[str] = []
    for name, each in machine.objects.items():
        checks = {a: check for a, c in each.state.codecs.items() if (check := c.check_limits)}
        if CUSTOM_STATE in checks:
            values = {CUSTOM_STATE: custom_state_of(each.instance)}
        else:
            values = state_attributes(each.instance) if checks else {}
        for attribute in filter(values.__contains__, checks):
            try:
                each.state.codecs[attribute].encode(
                    values[attribute], attribute, EncodingCheck(may_share=True)
                )
                checks[attribute](values[attribute])
            except ConfigurationError:
                continue  # The check has warned that this value does not even fit its type.
            except Mismatch as error:
                problems.append(f"{name}.{attribute}{error.path}: {error.reason}")
    heading = (
        "no method could return these stored values: correct them in a migration, or widen the"
        " limits:"
    )
    return "\n  ".join([heading, *problems]) if problems else ""


def _result_limits(machine: ReplicatedMachine, name: str) -> dict[str, list[LimitNode]]:
    methods = machine.objects[name].interface.methods
    return {method: limit_graph(each.result.converter) for method, each in methods.items()}


def _interface_problems(machine: ReplicatedMachine, active: ActiveCode, state: _OldState) -> str:
    """Describe the calls that clients with the active interfaces could no longer make."""
    problems: list[str] = []
    for name, old in active.classes.items():
        interface = machine.objects[name].interface
        served = adapters_for(interface, old.description).callbacks
        limits = _result_limits(machine, name)
        for method in msgspec.msgpack.decode(old.description, type=Description).methods:
            new = interface.methods.get(method.name)
            if new is None:
                problems.append(f"{name}.{method.name} was removed")
            elif (adapter := served.get(new.key)) and adapter.problem:
                problems.append(adapter.problem)
            elif adapter and adapter.may_refuse_result:
                problems.append(f"{name}.{method.name} would run, but they may reject its result")
            elif found := narrowed_limit(limits[new.name], state.result_limits[name][new.name]):
                path, limit = found
                problems.append(
                    f"{name}.{method.name} would run, but they may reject its result, because"
                    f" they require {limit} for result{path}"
                )
    heading = "clients with the old interface could not make these calls any more:"
    return "\n  ".join([heading, *problems]) if problems else ""


@contextlib.contextmanager
def _without_logging() -> Iterator[None]:
    """Hide the exceptions of recorded commands. The node has logged them already."""
    log = logging.getLogger("liferaft.replicated")
    was_disabled, log.disabled = log.disabled, True
    try:
        yield
    finally:
        log.disabled = was_disabled


def _copy(data: Path, copy: Path) -> _Recording:
    # Inspect the original first, so that errors name its path, and so that nothing is copied if
    # `data` is not a data directory.
    error = inspect_running(SystemDisk(is_read_only=True), str(data)).error
    if error is not None:
        raise error

    def ignored(directory: str, names: list[str]) -> list[str]:
        # Commands never read blobs, which can have gigabytes. `copytree` fails at a Unix socket.
        return [
            name
            for name in names
            if name.startswith(BLOBS_DIRECTORY) or Path(directory, name).is_socket()
        ]

    for _ in range(COPY_ATTEMPTS - 1):
        with contextlib.suppress(shutil.Error, StorageError):
            return _Recording(shutil.copytree(data, copy, ignore=ignored))
        shutil.rmtree(copy)
    return _Recording(shutil.copytree(data, copy, ignore=ignored))


def _named(objects: Mapping[str, object], active: ActiveCode) -> Mapping[str, object]:
    """Return the objects under the names that they have in the cluster."""
    if len(objects) == len(active.classes) == 1:
        return dict(zip(active.classes, objects.values(), strict=True))
    for name in objects:
        if name not in active.classes:
            raise ConfigurationError(
                f"the cluster hosts {', '.join(active.classes)}, and no object {name!r}: name the"
                " object as in --check NAME=module:Class"
            )
    return objects


def _compute_old_state(copy: Path, old_code: Path) -> _OldState:
    # The state is passed in a file, because the class may print to the standard output.
    file = copy.with_name("old-state")
    if reason := _run_old_code("replay", copy, old_code, file):
        raise ConfigurationError(
            f"the log could not be replayed with the old code in {old_code.absolute()}: {reason}."
            " The check needs the code that the cluster runs now: pass its directory with --old. If"
            " that code cannot store its state, follow docs/guides/operations/stuck-commands.md"
        )
    return msgspec.msgpack.decode(file.read_bytes(), type=_OldState)


def _run_old_code(task: Literal["replay", "load"], copy: Path, old_code: Path, file: Path) -> str:
    """Run `_with_old_code` in a second process; return why it failed, or ""."""
    ended = subprocess.run(  # noqa: S603 - this interpreter, without a shell
        [sys.executable, "-P", "-m", __name__, task, copy, old_code.absolute(), file],
        env=os.environ | FIXED_SEED,  # The replay must have the results that the nodes had.
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        check=False,
    )
    if not ended.returncode:
        return ""
    # The last line is the message, both of `sys.exit` and of a traceback.
    return ended.stderr.strip().rpartition("\n")[2] or f"exit status {ended.returncode}"


def _with_old_code(task: str, copy: Path, old_code: Path, file: Path) -> None:
    """Load the snapshot in `file` for the task "load". Otherwise write an `_OldState` to `file`."""
    recording = _Recording(copy)
    # The old directory is searched first. It need not have the modules that have not changed.
    search_directory_for(recording.class_paths)
    search_directory_for(recording.class_paths, old_code)
    machine = recording.load({})
    own = ids_of(machine.versions.own_for(recording.active))
    for name, active in recording.active.classes.items():
        if own[name] != active.id:
            raise ConfigurationError(f"{active.path} there is not the class that wrote the log")
    if task == "load":
        machine.prepare([file.read_bytes()]).install()
        return
    recording.replay(machine)
    states = {name: each.state for name, each in machine.objects.items()}
    old_state = _OldState(
        snapshot=list(machine.snapshot()),
        shapes={name: state.shapes for name, state in states.items()},
        records={name: _record_fields(state.hints.values()) for name, state in states.items()},
        result_limits={name: _result_limits(machine, name) for name in states},
    )
    file.write_bytes(msgspec.msgpack.encode(old_state))


def _apply(machine: ReplicatedMachine, entry: Entry) -> None:
    while machine.applied_index < entry.index:
        with contextlib.suppress(EntryUnfinished):
            machine.apply(entry)


def _try_upgrade(machine: ReplicatedMachine, index: int) -> list[str]:
    """Make the new classes active, and take a snapshot; return why objects stay invalid."""
    versions, log_time = machine.versions, machine.log_time
    change = with_classes(versions.active, versions.own)
    change = replace(change, environments=(versions.report.environment,))
    data = pack(
        CommandKind.CODE,
        wall_now=time.time(),
        reading=log_time.reading,
        seed=0,
        body=msgspec.msgpack.encode(replace(change, revision=change.revision + 1)),
    )
    migrated = machine.migrations()
    _apply(machine, Entry(log_time.term, index, COMMAND, data))
    try:
        machine.check_valid(migrated)
    except ConfigurationError as error:
        raise ConfigurationError(
            f"the new class needs a migration that leaves a valid state: {error}"
        ) from error
    return machine.prepare(machine.snapshot()).mismatches


if __name__ == "__main__":
    try:
        _with_old_code(sys.argv[1], *map(Path, sys.argv[2:]))
    except LiferaftError as failed:
        sys.exit(str(failed))
