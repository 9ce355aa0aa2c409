"""Copying a snapshot and its blobs from a node."""

import asyncio
from random import Random
from unittest.mock import patch

import pytest

from liferaft.cluster.admin.interface import PackedValues
from liferaft.cluster.admin.service import AdminService
from liferaft.cluster.blobs import transfer
from liferaft.errors import DamagedSnapshot, Unreachable
from liferaft.storage.blobs.values import id_of
from tests.support.backups import VALUES, backup_of, start_with_values, values_in

pytestmark = pytest.mark.looptime(noop_cycles=0)


async def test_a_value_comes_from_another_member_and_is_lost_only_if_none_has_it() -> None:
    cluster = await start_with_values(3)
    cluster.nodes["n1"].store.blobs.delete([id_of(VALUES[0])])
    for node in cluster.nodes.values():
        node.store.blobs.delete([id_of(VALUES[1])])

    assert {VALUES[0], None, VALUES[2]} == values_in(await backup_of(cluster.nodes["n1"]))
    await cluster.stop()


@pytest.mark.slow
async def test_a_slow_backup_keeps_its_values_while_commands_replace_them() -> None:
    values = [b"blob:%d:" % key + Random(key).randbytes(100) for key in range(40)]
    cluster = await start_with_values(1, values)
    node = cluster.nodes["n1"]
    began = asyncio.get_running_loop().time()

    with patch.object(transfer, "READ_BYTES", 1):
        saving = asyncio.create_task(backup_of(node, bytes_per_second=40))
        for key in range(40):
            await asyncio.sleep(1)
            await cluster.write(1, data=b"blob:%d:new" % key)
            await node.driver.take_snapshot()
        assert set(values) == values_in(await saving)
    assert asyncio.get_running_loop().time() - began > 100
    await cluster.stop()


async def test_a_copy_that_is_damaged_or_cut_on_its_way_is_refused() -> None:
    cluster = await start_with_values(1)
    node = cluster.nodes["n1"]
    taken = await node.driver.take_snapshot()

    for method, answer, error in (
        ("read_blobs", PackedValues([b"wrong", None, None], 0), DamagedSnapshot),
        ("read_snapshot", bytes(taken.size_bytes), DamagedSnapshot),
        ("read_snapshot", None, Unreachable),
    ):
        with patch.object(AdminService, method, return_value=answer), pytest.raises(error):
            await backup_of(node)
    await cluster.stop()
