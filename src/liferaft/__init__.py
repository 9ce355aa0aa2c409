"""Remote objects for Python, and Raft consensus that keeps them available.

This module exports all public names. Each name is imported on first use, so that `import liferaft`
is fast.

`serve` and `connect` (in `liferaft.api`) are the place to start. A replicated object is an ordinary
class whose nodes are started with `liferaft node` or `Node`; clients use the same `connect`.
For timers, waiting queries and versions, see the package `replicated`. `Node` is in `node`.

The packages, from the highest layer to the lowest:

    cli                        the command `liferaft`
    demo, playground           the demonstration; Raft in the browser
    testing                    clusters and a clock for your tests
    sim, etcd, dashboard       the cluster simulator; etcd's API; the operator's web page
    recipes                    locks, a key-value store, queues and schedules that are ready to use
    node, client               the process of a node; status and administration of a cluster
    http, interceptors         HTTP access; retries, tracing
    api, settings              serve and connect; the configuration file and the variables
    replicated                 runs a class as a replicated state machine
    cluster                    one node: connects raft, storage and rpc
    storage, rpc               write-ahead log and snapshots; remote objects
    raft, transport            the algorithm without I/O; connections that carry frames
    operating_system           the system calls that differ between Linux, macOS and Windows
    check, errors              the linearizability checker; all exceptions
"""

import importlib
import threading  # noqa: F401 - it must be loaded before the exit, to detect a `connect` in atexit
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from liferaft.api import (
        BackgroundLoop,
        aclose,
        aconnect,
        adescribe,
        aserve,
        close,
        connect,
        describe,
        serve,
    )
    from liferaft.client.admin import AsyncAdmin
    from liferaft.client.client import Client
    from liferaft.client.health import ClusterStatus
    from liferaft.client.monitor import AsyncMonitor, astatus, status
    from liferaft.cluster.status.report import NodeFigures
    from liferaft.errors import (
        AddressError,
        ChangeRefused,
        ClusterReplaced,
        ConfigurationError,
        ConnectionLost,
        DamagedLog,
        DamagedSnapshot,
        DataDirectoryError,
        DeadlineExceeded,
        DiskFailed,
        DiskFull,
        InterfaceError,
        InterfaceMismatch,
        InvalidArgument,
        InvariantViolated,
        LiferaftError,
        NodeExited,
        NoLeader,
        NoSuchObject,
        NotYet,
        OutcomeUnknown,
        OutdatedDirectory,
        Overloaded,
        PermissionDenied,
        ProtocolError,
        ReadOnly,
        Refused,
        RemoteError,
        Removed,
        SessionExpired,
        StorageError,
        StubClosed,
        Unauthenticated,
        Unreachable,
        UsageError,
    )
    from liferaft.node.embedded.handle import Node
    from liferaft.replicated.object_api import (
        after,
        cancel_timer,
        changed,
        depends_on,
        generation,
        monotonic,
        now,
        query,
        random,
        uuid4,
    )
    from liferaft.replicated.versions.declared import version
    from liferaft.rpc.client.retry_policy import RetryPolicy
    from liferaft.rpc.client.stub_creator import CallerStubCreator
    from liferaft.rpc.client.watch import Watch, watch
    from liferaft.rpc.context.cancellation import cancelled
    from liferaft.rpc.context.deadline import deadline, time_left
    from liferaft.rpc.context.reads import Within
    from liferaft.rpc.protocol.incoming import MemoryLimits
    from liferaft.rpc.runtime.typed_calls import acall
    from liferaft.rpc.schema.description import Description
    from liferaft.rpc.schema.generation import interface_class, python_source
    from liferaft.rpc.schema.interface import idempotent, oneway, raises, role
    from liferaft.rpc.server.access import Tokens, new_token
    from liferaft.rpc.server.callee_stub import CalleeStub
    from liferaft.rpc.server.server import Limits
    from liferaft.rpc.wire.custom import codec
    from liferaft.transport.leaky import Leak, LeakyNetwork, LeakySocket
    from liferaft.transport.system import SystemNetwork
    from liferaft.transport.tls import Tls

__all__ = [
    "AddressError",
    "AsyncAdmin",
    "AsyncMonitor",
    "BackgroundLoop",
    "CalleeStub",
    "CallerStubCreator",
    "ChangeRefused",
    "Client",
    "ClusterReplaced",
    "ClusterStatus",
    "ConfigurationError",
    "ConnectionLost",
    "DamagedLog",
    "DamagedSnapshot",
    "DataDirectoryError",
    "DeadlineExceeded",
    "Description",
    "DiskFailed",
    "DiskFull",
    "InterfaceError",
    "InterfaceMismatch",
    "InvalidArgument",
    "InvariantViolated",
    "Leak",
    "LeakyNetwork",
    "LeakySocket",
    "LiferaftError",
    "Limits",
    "MemoryLimits",
    "NoLeader",
    "NoSuchObject",
    "Node",
    "NodeExited",
    "NodeFigures",
    "NotYet",
    "OutcomeUnknown",
    "OutdatedDirectory",
    "Overloaded",
    "PermissionDenied",
    "ProtocolError",
    "ReadOnly",
    "Refused",
    "RemoteError",
    "Removed",
    "RetryPolicy",
    "SessionExpired",
    "StorageError",
    "StubClosed",
    "SystemNetwork",
    "Tls",
    "Tokens",
    "Unauthenticated",
    "Unreachable",
    "UsageError",
    "Watch",
    "Within",
    "acall",
    "aclose",
    "aconnect",
    "adescribe",
    "after",
    "aserve",
    "astatus",
    "cancel_timer",
    "cancelled",
    "changed",
    "close",
    "codec",
    "connect",
    "deadline",
    "depends_on",
    "describe",
    "generation",
    "idempotent",
    "interface_class",
    "monotonic",
    "new_token",
    "now",
    "oneway",
    "python_source",
    "query",
    "raises",
    "random",
    "role",
    "serve",
    "status",
    "time_left",
    "uuid4",
    "version",
    "watch",
]

_MODULES: Final = {
    **dict.fromkeys(
        ("aclose", "aconnect", "adescribe", "aserve", "close", "connect", "describe", "serve"),
        "liferaft.api",
    ),
    **dict.fromkeys(("idempotent", "oneway", "raises", "role"), "liferaft.rpc.schema.interface"),
    **dict.fromkeys(
        ("after", "cancel_timer", "generation", "monotonic", "now", "random", "uuid4"),
        "liferaft.replicated.object_api",
    ),
    **dict.fromkeys(("changed", "depends_on", "query"), "liferaft.replicated.object_api"),
    "acall": "liferaft.rpc.runtime.typed_calls",
    **dict.fromkeys(("Watch", "watch"), "liferaft.rpc.client.watch"),
    "version": "liferaft.replicated.versions.declared",
    "CalleeStub": "liferaft.rpc.server.callee_stub",
    "CallerStubCreator": "liferaft.rpc.client.stub_creator",
    "RetryPolicy": "liferaft.rpc.client.retry_policy",
    "codec": "liferaft.rpc.wire.custom",
    "Limits": "liferaft.rpc.server.server",
    "MemoryLimits": "liferaft.rpc.protocol.incoming",
    "Node": "liferaft.node.embedded.handle",
    **dict.fromkeys(("Leak", "LeakyNetwork", "LeakySocket"), "liferaft.transport.leaky"),
    "SystemNetwork": "liferaft.transport.system",
    "Tls": "liferaft.transport.tls",
    "Tokens": "liferaft.rpc.server.access",
    "new_token": "liferaft.rpc.server.access",
    "cancelled": "liferaft.rpc.context.cancellation",
    **dict.fromkeys(("deadline", "time_left"), "liferaft.rpc.context.deadline"),
    "BackgroundLoop": "liferaft.api",
    "Client": "liferaft.client.client",
    "AsyncAdmin": "liferaft.client.admin",
    "ClusterStatus": "liferaft.client.health",
    "NodeFigures": "liferaft.cluster.status.report",
    **dict.fromkeys(("AsyncMonitor", "astatus", "status"), "liferaft.client.monitor"),
    "Description": "liferaft.rpc.schema.description",
    "interface_class": "liferaft.rpc.schema.generation",
    "Within": "liferaft.rpc.context.reads",
    "python_source": "liferaft.rpc.schema.generation",
}


def __getattr__(name: str) -> Any:
    if name not in __all__:
        raise AttributeError(f"module 'liferaft' has no attribute {name!r}")
    value = getattr(importlib.import_module(_MODULES.get(name, "liferaft.errors")), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return list(__all__)
