from collections.abc import AsyncIterator

import pytest

from liferaft.testing.processes import LocalCluster
from tests.etcd.harness import Client, front_of


@pytest.fixture
async def node() -> AsyncIterator[LocalCluster]:
    async with LocalCluster(1, objects=["liferaft.recipes:KeyValue"]) as cluster:
        yield cluster


@pytest.fixture
async def client(node: LocalCluster) -> AsyncIterator[Client]:
    async with front_of(node) as found:
        yield found
