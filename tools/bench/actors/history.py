"""The section that compares a message in a long `History` with one in a short history."""

from collections.abc import AsyncIterator
from typing import Final

from liferaft import acall
from liferaft.testing.processes import LocalCluster
from tools.bench.actors.large_state import FIGURE
from tools.bench.actors.room import Room
from tools.bench.samples import Options, Sample
from tools.documents.cluster import STORE, running_actors
from tools.processes import cpu_seconds

LENGTH: Final = 100_000
RATIO: Final = "CPU time of message {:,} of a history, to that of message 100"

_MESSAGES: Final = 200
"""The messages of one measurement. They fill several pages, and a new room has 100 on average."""


async def measure(options: Options) -> AsyncIterator[Sample]:
    """Post single messages to a new room and to a long one, in turns."""
    cluster = LocalCluster(objects=[STORE], has_faults=False)
    async with running_actors(cluster, Room) as (rooms, worker):
        pids = [worker.pid, *map(cluster.pid, cluster.nodes)]

        async def milliseconds(key: str) -> float:
            before = sum(map(cpu_seconds, pids))
            for _ in range(_MESSAGES):
                await acall(rooms[key].post, 1)
            return 1e3 * (sum(map(cpu_seconds, pids)) - before) / _MESSAGES

        length = 0
        while length < min(LENGTH, options.writes):
            length = await acall(rooms["long"].post, 1_000)
        for number in range(options.rounds):
            early = await milliseconds(f"new {number}")
            late = await milliseconds("long")
            yield Sample("Message 100, ms", "liferaft", {FIGURE: early})
            yield Sample(f"Message {length:,}, ms", "liferaft", {FIGURE: late})
            yield Sample(RATIO.format(length), "liferaft", {FIGURE: late / early})
