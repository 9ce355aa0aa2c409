"""The topics of the page of benchmarks: their texts, and the figures that their tables show.

The texts describe only the conditions. Each comparison is computed, so a new run cannot make the
page wrong.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from tools.bench.actors.calls import LOADS
from tools.bench.everyday import PUT, RANGE, STATUS, UNWATCHED, UPLOAD
from tools.bench.jobs import CONCURRENCIES, RQ_CLASSES
from tools.bench.large_results import CASES
from tools.bench.replication import ETCD_CPP, ETCD_PYTHON, IDLE_CPU, IDLE_MEMORY, IDLE_TRAFFIC


class Row(NamedTuple):
    """The median of one figure of one case."""

    label: str
    case: str
    figure: str = "rate"


class Topic(NamedTuple):
    """A text with a table, which has a column for liferaft and for each of the `others`.

    Each entry of `rivals` adds a column that compares liferaft with the best of these systems.
    """

    title: str
    text: str
    unit: str
    rows: tuple[Row, ...]
    others: tuple[str, ...] = ()
    rivals: Mapping[str, tuple[str, ...]] = {}


TOPICS: Final = {
    "first-call": Topic(
        "The first example",
        """
        One process runs `liferaft serve`, and another calls a small `def` method and waits for each
        result. Most programs do other work between their calls, so in some rows the client sleeps
        before each call. These pauses do not count for the rate. Each thread has its own
        connection, except for liferaft's threads that share a stub. RPyC makes blocking calls in
        every row. With TLS, both ends show a certificate.

        The column "managers" is `multiprocessing.managers`, which does less work: it uses
        pickle, which checks no types and lets the peer run any code. FastAPI runs on uvicorn with
        uvloop and httptools, and its client is httpx.

        The measurement runs three times with new servers, and begins after a warm-up, so short
        bursts of calls from several threads can be slower. The comparison is made within each
        round, so it can differ from the ratio of the figures.
        """,
        "Calls per second",
        (
            Row("One thread", "1 thread"),
            Row("One thread, TLS", "1 thread, TLS"),
            Row("With pauses of 30 ms", "1 thread with pauses of 30 ms"),
            Row("With pauses of 30 ms, TLS", "1 thread with pauses of 30 ms, TLS"),
            Row("Two threads", "2 threads"),
            Row("Eight threads", "8 threads"),
            Row("Eight threads that share a stub", "8 threads that share a stub"),
            Row("One asyncio task", "1 task of asyncio"),
            Row("An undeclared exception", "An undeclared exception"),
        ),
        ("RPyC", "Pyro5", "managers", "FastAPI"),
        {"RPyC": ("RPyC",)},
    ),
    "large-results": Topic(
        "Large results",
        """
        With the same servers, one thread calls a method that returns a long list or many bytes. A
        dataclass, a dict and a model have four fields each. An SQL row is a tuple of five values,
        including a `Decimal` and a `datetime`.

        Each client must end up with the values that the method returned. Pyro5 and httpx need extra
        code to rebuild them, and its time counts. FastAPI gets an annotation in every row. This
        measurement also runs three times.
        """,
        "Milliseconds per call",
        tuple(Row(case, case, "time") for case in CASES),
        ("managers", "Pyro5", "FastAPI"),
        {"the best": ("managers", "Pyro5", "FastAPI")},
    ),
    "rpc": Topic(
        "Many calls in flight",
        """
        A client keeps 64 calls in flight on one connection, and each call sends and returns
        structured data of the given size. liferaft's client uses asyncio. grpcio and grpc.aio are
        gRPC's two Python APIs, and here they encode their messages with msgspec, as liferaft does.
        """,
        "Calls per second",
        (Row("200 bytes", "200 B, 64 in flight"), Row("64 KiB", "64 KiB, 64 in flight")),
        ("grpcio", "grpc.aio", "RPyC"),
        {"the best": ("grpcio", "grpc.aio", "RPyC")},
    ),
    "key-value": Topic(
        "Writes and reads",
        """
        Three nodes store values of 256 bytes under 10,000 keys. liferaft's `KeyValue` and etcd
        answer a write only when it is on the disk of at least two nodes, and a read sees all writes
        that were answered before it began. A node executes all writes on one core. If that is too
        slow for you, use
        [several clusters](../guides/replicated/throughput-and-scaling-out.md#several-clusters).

        etcd does more work. liferaft's store is in memory, with a log on disk, while etcd also
        keeps a database file. This holds for all comparisons with etcd on this page. PySyncObj
        does less work. It does not wait for the disk, and its writes come from inside the
        leader's process. Here, it sends a single write at once, and concurrent writes every 2 ms.

        liferaft's clients are async Python code on uvloop. etcd is measured with two clients:

        - The Python client uses `grpc.aio` on asyncio's own event loop. It shows the speed that
          a Python program gets.
        - The C++ client is the load generator h2load, which leaves nearly all of the CPU time
          to etcd. It repeats one request for one key. It has no figures with TLS, because it cannot
          show the certificate that the nodes require.

        Each client has one call in flight, unless the row gives another number. The measurement
        runs three times with new clusters.
        """,
        "",
        (
            Row("Writes per second, one client", "Writes, 1 in flight"),
            Row("Their median latency, ms", "Writes, 1 in flight", "p50"),
            Row("Writes per second, 64 clients", "Writes, 64 connections"),
            Row("99th percentile of their latency, ms", "Writes, 64 connections", "p99"),
            Row("Writes per second, one client, 256 in flight", "Writes, 256 in flight"),
            Row("Reads per second, one client, 64 in flight", "Reads, 64 in flight"),
            Row("Writes per second, one client, TLS", "Writes, 1 in flight, TLS"),
            Row("Writes per second, 64 clients, TLS", "Writes, 64 connections, TLS"),
        ),
        (ETCD_PYTHON, ETCD_CPP, "PySyncObj"),
        {"etcd with Python": (ETCD_PYTHON,), "etcd with C++": (ETCD_CPP,)},
    ),
    "everyday": Topic(
        "Ranges, uploads, watchers and commands",
        """
        A blocking Python client reads keys with `Store.items` or with etcd's Range request, and
        uploads items by passing an iterator to a remote method. Each value has 100 bytes. The
        commands are `liferaft status` and `etcdctl endpoint status --cluster`. The put is compared
        with a put in the same liferaft cluster while it has no watchers.
        """,
        "Milliseconds",
        tuple(Row(case, case, "time") for case in (RANGE, UPLOAD, STATUS, PUT)),
        ("etcd", "gRPC", UNWATCHED),
        {"the other": ("etcd", "gRPC", UNWATCHED)},
    ),
    "etcd-api": Topic(
        "The etcd API",
        """
        h2load sends the same requests to etcd and to liferaft's
        [add-on for etcd's API](../../addons/etcd/README.md), which runs next to the leader. Txn
        compares the revision of a key and then puts it, as Kubernetes does.
        """,
        "Calls per second",
        tuple(
            Row(f"{method}, {count} in flight", f"{method}, {count} in flight")
            for method in ("Put", "Txn", "Range")
            for count in (1, 64)
        ),
        ("etcd",),
        {"etcd": ("etcd",)},
    ),
    "failover": Topic(
        "Failover",
        """
        When the leader fails, no write succeeds until the other nodes have elected a new leader. A
        killed process can be noticed at once, because its address refuses connections. A frozen
        process is silent, like a machine that has lost power, so the other nodes must wait for a
        timeout. A client tries a write every 20 ms. liferaft's client must also find the new
        leader, while the other clients write to a surviving node.
        """,
        "Milliseconds without writes",
        (
            Row("The leader is killed", "kill -9", "gap"),
            Row("The leader is frozen", "SIGSTOP", "gap"),
        ),
        ("etcd", "PySyncObj"),
        {"etcd": ("etcd",)},
    ),
    "upgrade": Topic(
        "The pause of an upgrade",
        """
        Three nodes are [restarted one after the other](../guides/operations/rolling-upgrades.md)
        with an edited class, while a client writes every 20 ms. Writes pause while one node writes
        a snapshot and the other two load it. Each record is a dataclass with three fields, and the
        migration changes one of them. Each row is measured once.
        """,
        "Seconds without writes",
        tuple(
            Row(case, case, "pause")
            for case in (
                "10,000 records",
                "100,000 records",
                "100,000 records, with a migration",
                "1,000,000 records",
                "1,000,000 records, with a migration",
            )
        ),
    ),
    "idle": Topic(
        "An idle cluster",
        """
        Nodes exchange messages even when no client calls them. Three nodes are measured for one
        minute after their first write. liferaft's nodes host all recipes, and have no workers.
        """,
        "",
        tuple(Row(case, case, "cost") for case in (IDLE_CPU, IDLE_MEMORY, IDLE_TRAFFIC)),
        ("etcd",),
        {"etcd": ("etcd",)},
    ),
    "jobs": Topic(
        "Jobs",
        """
        One worker drains a full [queue](../guides/recipes/job-queues.md) of jobs that do nothing.
        liferaft has three nodes, and runs eight jobs on eight threads, for which RQ needs eight
        worker processes. RQ's default worker forks for each job. Its `SimpleWorker` does not, so it
        is the fair comparison. RQ keeps no results here, and logs only warnings.

        Redis does less work. It syncs each write to the disk here, but keeps only one copy.
        """,
        "Jobs per second",
        tuple(Row(case, case) for case in CONCURRENCIES),
        tuple(RQ_CLASSES),
        {"the best": tuple(RQ_CLASSES)},
    ),
    "actors": Topic(
        "Actors",
        """
        Each call adds to a counter in an [actor](../guides/actors/actors.md), with three nodes and
        one Python worker. All clients are in one Python process. They call Restate with a minimal
        HTTP client and an idempotency key, and PostgreSQL with psycopg.

        Restate is designed for machines with more cores, so it is tuned here to use one partition
        and to keep no journal of finished calls. PostgreSQL does less work. It keeps only one
        copy of the data, and runs one SQL statement instead of a method.

        The rows with separate clients are the fair comparison. The last row favours liferaft,
        because its single client sends many calls together. The other systems use a separate
        connection for each call in flight.
        """,
        "Calls per second",
        tuple(Row(case, case) for case in LOADS),
        ("Restate", "PostgreSQL"),
        {"Restate": ("Restate",), "PostgreSQL": ("PostgreSQL",)},
    ),
    "actor-size": Topic(
        "A million actors",
        """
        One node holds a million actors, each with a key of 16 bytes and a state of 100 bytes. This
        is measured once.
        """,
        "",
        tuple(
            Row(label, "1,000,000 actors", figure)
            for label, figure in (
                ("Memory per actor, bytes", "memory"),
                ("Quota per actor, bytes", "quota"),
                ("Writing a snapshot, seconds", "snapshot"),
                ("Restarting after a kill, seconds", "restart"),
            )
        ),
    ),
}
"""The topics, by the name of the section that measures their figures."""
