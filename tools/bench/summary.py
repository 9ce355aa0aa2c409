"""The topics of the page for users, and the figures that they take from the sections.

The texts describe only the conditions. Each comparison is computed, so a new run cannot make the
page wrong.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from tools.bench.actors.calls import LOADS
from tools.bench.actors.large_state import BACKUP, FIGURE, FOLLOWER, MEMORY, RESTART, SIZE, SNAPSHOT
from tools.bench.long_run import WHOLE_RUN
from tools.bench.replication import IDLE_CPU, IDLE_MEMORY, IDLE_TRAFFIC
from tools.bench.samples import COUNT
from tools.bench.stability import CONDITIONS, WRITES_PER_SECOND


class Row(NamedTuple):
    """The median of one figure of one case. A `rate` should be high, and all others low."""

    label: str
    section: str
    case: str
    figure: str = "rate"


class Topic(NamedTuple):
    """A table. `others` has the further columns; each shows the best of its systems.

    With `rivals`, liferaft is compared only with that many of the first columns.
    """

    title: str
    text: str
    rows: tuple[Row, ...]
    others: Mapping[str, tuple[str, ...]] = {}
    rivals: int | None = None

    @property
    def compared(self) -> list[str]:
        """The columns with whose best figure a last column compares liferaft."""
        return list(self.others)[: self.rivals]


TOPICS: Final = (
    Topic(
        "What a Python program gets",
        """
        Three nodes store values of 256 bytes, and sync each write on a majority before they answer.
        **Both systems have a Python client**: liferaft its async stubs on uvloop, and etcd
        `grpc.aio` on asyncio's own loop. A call is *in flight* until it is answered. TLS is the
        set-up of `liferaft init`, and mutual TLS for etcd. All figures are calls per second.
        """,
        tuple(
            Row(label + tls, "python-clients", case + tls)
            for tls in ("", ", TLS")
            for label, case in {
                "Writes of one client, one at a time": "Writes, 1 in flight",
                "Writes of 64 clients": "Writes, 64 connections",
                "Linearizable reads, 64 in flight": "Reads, 64 in flight",
            }.items()
        ),
        {"etcd": ("etcd",)},
    ),
    Topic(
        "Against etcd with a native client",
        """
        The same setup, but **etcd's client is h2load, a C++ program**. It repeats one prepared
        gRPC request for one key, and leaves etcd nearly all of the CPU time. liferaft keeps its
        Python stubs and 10,000 keys. PySyncObj is there for orientation: it does not sync, has no
        linearizable reads, and its load runs inside its leader.
        """,
        (
            Row("Writes per second, one client", "writes", "1 in flight"),
            Row("Median latency of these writes, ms", "writes", "1 in flight", "p50"),
            Row("Writes per second, 64 clients", "connections", "64 connections"),
            Row("99th percentile of their latency, ms", "connections", "64 connections", "p99"),
            Row("Writes per second, one client with 256 in flight", "writes", "256 in flight"),
            Row("Linearizable reads per second, 64 in flight", "reads", "64 in flight"),
        ),
        {"etcd": ("etcd",), "PySyncObj": ("PySyncObj",)},
        rivals=1,
    ),
    Topic(
        "Failover",
        """
        The time without writes, with the default timeouts of each system. The address of a killed
        process refuses connections. A frozen process is silent, like a machine that has lost power.
        liferaft's client must find the new leader, while etcd's client writes to a follower.
        """,
        (
            Row("The leader is killed, ms", "failover", "kill -9", "gap"),
            Row("The leader is frozen, ms", "failover", "SIGSTOP", "gap"),
        ),
        {"etcd": ("etcd",), "PySyncObj": ("PySyncObj",)},
        rivals=1,
    ),
    Topic(
        "An idle cluster",
        "Three new nodes with default settings get no calls, and have neither TLS nor workers.",
        tuple(Row(case, "idle", case, "cost") for case in (IDLE_CPU, IDLE_MEMORY, IDLE_TRAFFIC)),
        {"etcd": ("etcd",)},
    ),
    Topic(
        "Pauses and network delay",
        f"""
        A client begins {WRITES_PER_SECOND} writes per second, for about 8 s under each condition.
        Both systems have their default settings. No node fails, so the best result is 0.
        """,
        tuple(
            Row(f"{case}: {counted}", "stability", f"{case}: {counted}", COUNT)
            for case in CONDITIONS
            for counted in ("elections", "failed writes")
        ),
        {"etcd": ("etcd",)},
        rivals=0,
    ),
    Topic(
        "Ten minutes of writes",
        """
        64 clients write at half of their highest rate, while the nodes take snapshots. They do not
        wait for replies, so a stall of the machine delays all writes that begin during it.
        """,
        (
            Row("Writes per second", "long-run", WHOLE_RUN),
            Row("99.9th percentile of the latency, ms", "long-run", WHOLE_RUN, "p999"),
            Row("Longest wait, ms", "long-run", WHOLE_RUN, "longest"),
            Row("Highest memory of the three nodes, MiB", "long-run", WHOLE_RUN, "memory"),
        ),
    ),
    Topic(
        "The first example",
        """
        Calls per second of a small `def` method, as in the README: `liferaft serve` in one process,
        and a blocking stub in another. Most programs pause between their calls. That row counts
        only the time of the calls.
        """,
        (
            Row("One thread", "first-call", "1 thread"),
            Row("One thread with pauses of 30 ms", "first-call", "1 thread with pauses of 30 ms"),
            Row("8 threads", "first-call", "8 threads"),
            Row("One thread, TLS", "first-call", "1 thread, TLS"),
        ),
        {"RPyC": ("RPyC",), "Pyro5": ("Pyro5",)},
    ),
    Topic(
        "Remote calls",
        """
        Calls per second from one Python process to another, which send and return data of the given
        size. liferaft uses asyncio, and gRPC shows the faster of its blocking and its async API.
        """,
        (
            Row("200 bytes, one at a time", "rpc", "200 B, 1 in flight"),
            Row("200 bytes, 64 in flight", "rpc", "200 B, 64 in flight"),
            Row("64 KiB, one at a time", "rpc", "64 KiB, 1 in flight"),
        ),
        {"gRPC": ("grpcio", "grpc.aio"), "Pyro5": ("Pyro5",), "RPyC": ("RPyC",)},
    ),
    Topic(
        "Actors",
        """
        Calls per second that add to a counter, with three nodes and one Python worker. All clients
        are in one Python process: liferaft's stubs, a minimal HTTP client for Restate, and psycopg.
        Restate is built for more cores. PostgreSQL is there for orientation: it has no replica, and
        runs one SQL statement instead of a method.

        **The rows with separate clients compare like with like.** The last row favours liferaft,
        whose one client sends its calls in batches. The others have a connection for each call.
        """,
        tuple(Row(case, "actors", case) for case in LOADS),
        {"Restate": ("Restate",), "PostgreSQL": ("PostgreSQL",)},
        rivals=1,
    ),
    Topic(
        "Queries of actors",
        "Queries per second that read a counter, with the same setup and the same loads.",
        tuple(Row(case, "actor-queries", case) for case in LOADS),
    ),
    Topic(
        "Large actors",
        """
        Three nodes with default settings hold actors of 10 to 50 KB that compress to a half. Their
        states are on disk, and their keys in memory.
        """,
        tuple(
            Row(case, "large-state", case, FIGURE)
            for case in (SIZE, MEMORY, SNAPSHOT, RESTART, FOLLOWER, BACKUP)
        ),
    ),
    Topic(
        "Locks",
        """
        16 clients compete for one lock on three nodes, and each releases it at once. The clients
        are in one Python process; etcd's use `grpc.aio`, and ZooKeeper's kazoo.
        """,
        (
            Row("Handovers per second", "locks", "16 clients"),
            Row("99th percentile of the wait, ms", "locks", "16 clients", "p99"),
        ),
        {"etcd": ("etcd",), "ZooKeeper": ("ZooKeeper",)},
    ),
    Topic(
        "Size of the key-value store",
        "Each node holds the whole state in memory. Here a key has 16 bytes, and its value 256.",
        (
            Row("Memory of a node with 100,000 keys, MiB", "store-size", "100,000 keys", "memory"),
            Row("Memory with 1,000,000 keys, MiB", "store-size", "1,000,000 keys", "memory"),
            Row("Snapshot of 1,000,000 keys, s", "store-size", "1,000,000 keys", "snapshot"),
            Row("Restart with 1,000,000 keys, s", "store-size", "1,000,000 keys", "restart"),
        ),
    ),
    Topic(
        "The etcd API",
        """
        The same client, h2load, calls etcd and liferaft's
        [etcd API](../guides/recipes/etcd-api.md), which is limited by HTTP/2 in Python. The first
        table shows the same store with liferaft's clients.
        """,
        (
            Row("Put per second, one at a time", "etcd-api", "Put, 1 in flight"),
            Row("Put per second, 64 in flight", "etcd-api", "Put, 64 in flight"),
            Row("Txn per second, 64 in flight", "etcd-api", "Txn, 64 in flight"),
            Row("Range per second, one at a time", "etcd-api", "Range, 1 in flight"),
            Row("Range per second, 64 in flight", "etcd-api", "Range, 64 in flight"),
        ),
        {"etcd": ("etcd",)},
    ),
)
