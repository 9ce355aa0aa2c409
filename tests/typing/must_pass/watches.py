"""A watch has the result type of its query, for blocking and async stubs."""

from typing import Protocol, assert_type

import liferaft


class Store(Protocol):
    def get(self, key: bytes) -> int | None: ...


class AsyncStore(Protocol):
    async def get(self, key: bytes) -> int | None: ...


async def use(store: Store, async_store: AsyncStore) -> None:
    for value in liferaft.watch(store.get, b"a"):
        assert_type(value, int | None)
    async for awaited in liferaft.watch(async_store.get, key=b"a"):
        assert_type(awaited, int | None)
