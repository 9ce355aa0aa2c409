"""The repair of a disk fault must not cause new damage."""

from random import Random
from unittest.mock import Mock

import pytest

from liferaft.storage.directory import segment_path
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from liferaft.testing.sim.faults.disk import _lost_name


@pytest.mark.parametrize(("has_started", "returns"), [(False, True), (True, False)])
def test_a_lost_segment_returns_only_if_the_node_has_not_started_without_it(
    *, has_started: bool, returns: bool
) -> None:
    disk = FaultyDisk(Random(1))
    disk.make_directory("/data")
    disk.restore({segment_path("/data", number): b"x" * 500 for number in (1, 2, 3)})
    lost = segment_path("/data", 2)
    undo = _lost_name(Mock(disks={"n1": disk}), "n1", Mock(choice=lambda _: lost))
    if has_started:
        disk.open(segment_path("/data", 4), create=True).close()
    undo()

    assert returns == disk.exists(lost)
