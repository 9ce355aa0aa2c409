"""A crashed process cannot write, although its tasks still run in the simulation."""

from random import Random

import pytest

from liferaft.testing.sim.environment.disk import Mount
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from liferaft.testing.sim.environment.loop import run_simulated


def test_a_crashed_node_cannot_change_its_disk() -> None:
    async def write_after_the_end() -> list[str]:
        disk = FaultyDisk(Random(1))
        disk.make_directory("/data")
        dead = Mount(disk)
        await dead.run(lambda: dead.open("/data/before", create=True).close())
        disk.kill()
        with pytest.raises(OSError, match="the machine has crashed"):
            await dead.run(lambda: dead.open("/data/zombie", create=True).close())
        alive = Mount(disk)
        await alive.run(lambda: alive.open("/data/after", create=True).close())
        return disk.paths()

    assert ["/data/after", "/data/before"] == run_simulated(write_after_the_end)
