"""The topics of the page for users, and the figures that they take from the sections.

The texts describe only the conditions. Each comparison is computed, so a new run cannot make the
page wrong.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from tools.bench.actors.calls import LOADS
from tools.bench.everyday import PUT, RANGE, STATUS, UNWATCHED, UPLOAD
from tools.bench.large_results import CASES
from tools.bench.replication import ETCD_CPP, ETCD_PYTHON, IDLE_CPU, IDLE_MEMORY, IDLE_TRAFFIC


class Row(NamedTuple):
    """The median of one figure of one case. A `rate` should be high, and all others low."""

    label: str
    section: str
    case: str
    figure: str = "rate"


class Topic(NamedTuple):
    """A table. `others` has the further columns; each shows the best of its systems.

    With `rivals`, liferaft is compared only with that many of the first columns. A section with
    several runs gets a ratio and its range for each of them; other sections get one comparison.
    """

    title: str
    text: str
    rows: tuple[Row, ...]
    others: Mapping[str, tuple[str, ...]] = {}
    rivals: int | None = None

    @property
    def compared(self) -> list[str]:
        """The columns with which the table compares liferaft."""
        return list(self.others)[: self.rivals]


TOPICS: Final = (
    Topic(
        "The first example",
        """
        The first table shows the calls per second of a small `def` method, as in the README. One
        process runs `liferaft serve`, and another calls the method and waits for each result.
        Most programs do other work between their calls, so in some rows the client sleeps before
        each call. The time of these pauses does not count for the rate. Each thread has its own
        connection, except for liferaft's threads in the rows with a shared stub. RPyC always makes
        blocking calls of a `def` method, also in the rows about asyncio and `async def`.

        The column "managers" is `multiprocessing.managers` from the standard library. It uses
        pickle, which checks nothing and trusts its peer. FastAPI runs on uvicorn, and its client is
        httpx. Both are measured only with one thread and without TLS.

        The measurement was run three times, each time with new servers. A speed ratio above 1 means
        that liferaft is faster. The parentheses give the lowest and the highest ratio of the runs.
        The ratios are taken within each round, so they can differ from those of the first table.
        """,
        tuple(
            Row(label, "first-call", case)
            for label, case in (
                ("One thread", "1 thread"),
                ("One thread with pauses of 30 ms", "1 thread with pauses of 30 ms"),
                ("Two threads", "2 threads"),
                ("Two threads that share a stub", "2 threads that share a stub"),
                ("8 threads", "8 threads"),
                ("8 threads that share a stub", "8 threads that share a stub"),
                ("Four clients with pauses of 30 ms", "4 clients with pauses of 30 ms"),
                ("One task of asyncio", "1 task of asyncio"),
                ("An `async def` method", "An async def method"),
                ("Replies of 50 kB", "Replies of 50 kB"),
                ("An undeclared exception", "An undeclared exception"),
                ("One thread, TLS", "1 thread, TLS"),
                ("One thread with pauses of 30 ms, TLS", "1 thread with pauses of 30 ms, TLS"),
                ("Two threads, TLS", "2 threads, TLS"),
                ("Two threads that share a stub, TLS", "2 threads that share a stub, TLS"),
                ("8 threads, TLS", "8 threads, TLS"),
                ("8 threads that share a stub, TLS", "8 threads that share a stub, TLS"),
            )
        ),
        {each: (each,) for each in ("RPyC", "Pyro5", "managers", "FastAPI")},
    ),
    Topic(
        "Large results",
        """
        The first table shows the **milliseconds per call** of a method that returns a long list or
        many bytes. The servers and clients are those of the first example, with one thread. A
        dataclass, a dict and a model have four fields each. An SQL row is a tuple of five values,
        including a `Decimal` and a `datetime`.

        Each client ends up with the same values that the method returned. Pyro5 and httpx need
        extra code to rebuild them, and its time counts. FastAPI gets an annotation in every row.

        **managers does less work.** It uses pickle, which checks no types and trusts its peer: a
        message can run any code in the process that receives it.

        The measurement was run three times. As above, a speed ratio above 1 means that liferaft is
        faster.
        """,
        tuple(Row(case, "large-results", case, "time") for case in CASES),
        {each: (each,) for each in ("managers", "Pyro5", "FastAPI")},
    ),
    Topic(
        "Many calls in flight",
        """
        A client need not wait for one result before it begins the next call. The table shows the
        calls per second of a client that keeps 64 calls *in flight*, that is, sent but not yet
        answered. Each call sends and returns 200 bytes of structured data. liferaft's client uses
        asyncio. gRPC has two Python APIs, and the table shows the faster one.
        """,
        (Row("200 bytes, 64 in flight", "rpc", "200 B, 64 in flight"),),
        {"gRPC": ("grpcio", "grpc.aio"), "RPyC": ("RPyC",)},
    ),
    Topic(
        "Writes and reads",
        """
        Three nodes store values of 256 bytes. liferaft and etcd, a key-value store written in Go,
        answer a write only when it is on the disk of at least two nodes. A read always sees all
        writes that were answered before it began.

        **etcd does more work.** liferaft's store is in memory, with a log on disk, while etcd also
        keeps a database file. This holds for all comparisons with etcd on this page.

        liferaft's clients are async Python code on uvloop. etcd is measured with two clients:

        - The **Python client** uses `grpc.aio` on asyncio's own event loop. It shows the speed
          that a Python program gets.
        - The **C++ client** is the load generator h2load, which leaves nearly all of the CPU time
          to etcd. It repeats one request for one key, while the Python clients use 10,000 keys.
          It has no figures with TLS, because it cannot show the certificate that the nodes require.

        PySyncObj gets no ratio, because it does less work: it does not wait for the disk, and its
        writes come from inside the leader's process.

        A call is *in flight* until it is answered, and its *latency* is the time that this takes.
        99% of the calls are at least as fast as the *99th percentile*. Each client has one call in
        flight, unless the row gives another number.

        The whole measurement was run three times, each time with new clusters, and a figure is the
        median of these runs. **A speed ratio above 1 means that liferaft is faster**, also in the
        rows about latency. The parentheses give the lowest and the highest ratio of the three runs.
        If this range includes 1, neither system is clearly faster.
        """,
        tuple(
            Row(label + tls, "key-value", case + tls, figure)
            for tls in ("", ", TLS")
            for label, case, figure in (
                ("Writes per second, one client", "Writes, 1 in flight", "rate"),
                ("Median latency of these writes in ms", "Writes, 1 in flight", "p50"),
                ("Writes per second, 64 clients", "Writes, 64 connections", "rate"),
                ("99th percentile of their latency in ms", "Writes, 64 connections", "p99"),
                ("Writes per second, one client, 256 in flight", "Writes, 256 in flight", "rate"),
                ("Reads per second, one client, 64 in flight", "Reads, 64 in flight", "rate"),
            )
        ),
        {ETCD_PYTHON: (ETCD_PYTHON,), ETCD_CPP: (ETCD_CPP,), "PySyncObj": ("PySyncObj",)},
        rivals=2,
    ),
    Topic(
        "Ranges, uploads, watchers and commands",
        """
        The table shows the **milliseconds per operation** for a blocking client and values of 100
        bytes. The keys are read with `Store.items`, and from etcd with a Python client. The upload
        passes an iterator to a remote method. The commands are `liferaft status` and
        `etcdctl endpoint status`. The put is compared with a put in the same cluster of liferaft
        while it has no watchers.
        """,
        tuple(Row(case, "everyday", case, "time") for case in (RANGE, UPLOAD, STATUS, PUT)),
        {each: (each,) for each in ("etcd", "gRPC", UNWATCHED)},
    ),
    Topic(
        "Failover",
        """
        When the leader fails, no write succeeds until the other nodes have elected a new leader.
        The table shows how long that takes with the default timeouts of each system. A killed
        process can be noticed at once, because its address refuses connections. A frozen process
        is silent, like a machine that has lost power, so the other nodes must wait for a timeout.
        liferaft's client must also find the new leader, while etcd's client writes to a follower.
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
        """
        Nodes exchange messages even when no client calls them. Here, three nodes have served their
        first client. They run with default settings, without TLS, and without worker processes for
        actors.
        """,
        tuple(Row(case, "idle", case, "cost") for case in (IDLE_CPU, IDLE_MEMORY, IDLE_TRAFFIC)),
        {"etcd": ("etcd",)},
    ),
    Topic(
        "Actors",
        """
        An *actor* is an object with a key. The nodes store its state, and a *worker* process runs
        its methods. The table shows the calls per second that add to a counter, with three nodes
        and one Python worker. All clients are in one Python process. They call Restate with a
        minimal HTTP client, and PostgreSQL with psycopg.

        Restate is designed for machines with more cores. PostgreSQL gets no ratio, because it does
        less work: it keeps only one copy of the data, and runs one SQL statement, not a method.

        **The rows with separate clients are the fair comparison.** The last row favours liferaft,
        because its single client sends many calls together. The other systems use a separate
        connection for each call in flight.
        """,
        tuple(Row(case, "actors", case) for case in LOADS),
        {"Restate": ("Restate",), "PostgreSQL": ("PostgreSQL",)},
        rivals=1,
    ),
)
