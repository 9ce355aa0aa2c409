"""NumPy arrays as arguments, results and stream items."""

import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, Protocol

import numpy as np
import numpy.typing as npt
import pytest
from msgspec.msgpack import Ext

import liferaft
from liferaft.errors import InvalidArgument
from liferaft.http.gateway import Gateway
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.transport.leaky import Leak, LeakyNetwork
from liferaft.rpc.wire.codec import encode
from liferaft.serialization.types.arrays import ALIGNMENT
from tests.serialization.large_array import ARRAY_BYTES
from tools.memory_network import MemoryNetwork

GROWTH_MAX_BYTES = 48 * 1024 * 1024


class Maths(Protocol):
    async def double(self, values: np.ndarray) -> np.ndarray: ...
    async def total(self, values: npt.NDArray[np.float64]) -> float: ...
    async def all(self, values: dict[str, np.ndarray] | None = None) -> list[np.ndarray]: ...
    def rows(self, values: npt.NDArray[np.float64]) -> AsyncIterator[np.ndarray]: ...
    async def echo(self, values: np.ndarray) -> np.ndarray: ...


class MathsObject:
    async def double(self, values: np.ndarray) -> np.ndarray:
        return 2 * values

    async def total(self, values: npt.NDArray[np.float64]) -> float:
        return values.sum()  # type: ignore[no-any-return] # a scalar of numpy's

    async def all(self, values: dict[str, np.ndarray] | None = None) -> list[np.ndarray]:
        return list((values or {}).values())

    async def echo(self, values: np.ndarray) -> np.ndarray:
        return values


class Rows(MathsObject):
    async def rows(self, values: npt.NDArray[np.float64]) -> AsyncIterator[np.ndarray]:
        for row in values:
            yield row


ARRAYS: list[np.ndarray] = [
    np.arange(12, dtype=np.int32).reshape(3, 4),
    np.arange(12, dtype=np.float64).reshape(3, 4).T,
    np.arange(20)[::2],
    np.array(5.5),
    np.zeros((0, 3)),
    np.zeros((2, 3, 0)),
    np.zeros((100_000, 0)),
    np.array([True, False]),
    np.array([1 + 2j]),
    np.array(["2020-01-02"], dtype="M8[D]"),
    np.array(["ab", "c"]),
    np.array([b"ab", b"c"]),
    np.arange(4, dtype=">u2"),
]


@pytest.fixture
async def maths() -> AsyncIterator[Maths]:
    inner = MemoryNetwork()
    leak = Leak(loss=0.1, duplicate=0.1, delay_max=0.005)
    network = LeakyNetwork(inner, seed=3, outgoing=leak, incoming=leak)
    async with await liferaft.aserve(Rows(), Maths, "memory:maths", network=inner):
        stub = await liferaft.aconnect(Maths, "memory:maths", network=network, timeout=60)
        yield stub
        await liferaft.aclose(stub)


@pytest.mark.slow
async def test_arrays_survive_a_round_trip(maths: Maths) -> None:
    for array in ARRAYS:
        back = await maths.echo(array)
        assert (array.dtype, array.shape) == (back.dtype, back.shape)
        assert np.array_equal(array, back)


@pytest.mark.slow
async def test_arrays_work_as_arguments_results_fields_and_stream_items(maths: Maths) -> None:
    values = np.arange(6, dtype=np.float64).reshape(2, 3)

    assert np.array_equal(2 * values, await maths.double(values))
    assert 15.0 == await maths.total(values)
    assert [] == await maths.all()
    (one,) = await maths.all({"a": values})
    assert np.array_equal(values, one)
    rows = [row async for row in maths.rows(values)]
    assert np.array_equal(values, np.stack(rows))


async def test_an_array_of_objects_is_refused(maths: Maths) -> None:
    for array in (np.array([object()]), np.array([(1, 2)], dtype=[("a", "i4"), ("b", "i4")])):
        with pytest.raises(InvalidArgument, match=r"cannot be sent"):
            await maths.double(array)


def told(element: object, shape: object) -> bytes:
    meta = encode([element, shape])
    return len(meta).to_bytes(2, "big") + meta


@pytest.mark.parametrize(
    "sent",
    [
        Ext(1, told("<f8", [2]) + b"short"),
        Ext(1, told("<f8", [2]) + bytes(16 + ALIGNMENT)),
        Ext(1, told("<f8", [-1])),
        Ext(1, told("<f8", [-1, -1]) + bytes(8)),
        Ext(1, told("<f8", ["2"]) + bytes(16)),
        Ext(1, told("O", [1]) + bytes(8)),
        Ext(1, told("|V8", [1]) + bytes(8)),
        Ext(1, told("<U1", [1]) + (0x110000).to_bytes(4, "little")),
        Ext(1, told(">U1", []) + (0x110000).to_bytes(4, "big")),
        Ext(1, told("<M8", [1]) + bytes(8)),
        Ext(1, told(">M8", [1]) + bytes(7) + b"\x80"),
        Ext(1, told("__import__", [1]) + bytes(8)),
        Ext(1, told("<f8", [2**62, 4])),
        Ext(1, told(1, [2])),
        Ext(1, b"\xff\xff" + bytes(8)),
        Ext(1, b"\0"),
        Ext(1, b""),
        Ext(2, told("<f8", [1]) + bytes(8)),
        ["<f8", [1], bytes(8)],
        "text",
        None,
    ],
)
def test_an_invalid_array_is_refused(sent: Any) -> None:
    method = Interface.of(Maths).methods["double"]
    with pytest.raises(InvalidArgument, match=r"double\(values\)"):
        method.arguments.decode(encode([sent]))


@pytest.mark.parametrize(
    "array",
    [
        np.array(["a", "\U0010ffff"], "<U1"),
        np.array(["a", "\U0010ffff"], ">U1"),
        np.empty((2, 0), "U3"),
        np.full(2, -(2**63), "<i8").view("<M8"),
        np.full(2, -(2**63), ">i8").view(">M8"),
    ],
)
def test_the_last_character_of_unicode_and_a_missing_date_are_accepted(array: Any) -> None:
    arguments = Interface.of(Maths).methods["double"].arguments
    (received,) = arguments.decode(arguments.encode((array,)))

    assert (array.dtype, array.tobytes()) == (received.dtype, received.tobytes())


async def test_a_stub_made_from_a_description_supports_arrays() -> None:
    network = MemoryNetwork()
    async with await liferaft.aserve(Rows(), Maths, "memory:maths", network=network):
        described = await liferaft.adescribe("memory:maths", network=network)
        interface = liferaft.interface_class(described)
        stub: Any = await liferaft.aconnect(interface, "memory:maths", network=network)
        assert [2, 4] == list(await stub.double(np.array([1, 2])))
        await liferaft.aclose(stub)


def test_methods_with_arrays_have_no_route_over_http() -> None:
    gateway = Gateway()
    with pytest.raises(liferaft.InterfaceError, match="no method"):
        gateway.host(Rows(), Maths)
    gateway.close()


@pytest.mark.slow
@pytest.mark.processes
def test_the_receiver_copies_a_large_array_only_once() -> None:
    """Send and fetch 256 MB; both processes print how much their memory grew."""
    script = Path(__file__).parent / "large_array.py"
    done = subprocess.run(
        [sys.executable, str(script)], capture_output=True, text=True, check=True, timeout=250
    )
    sent, taken, given, fetched = map(int, done.stdout.split())

    assert sent < GROWTH_MAX_BYTES, "an argument is not copied"
    assert given < ARRAY_BYTES + GROWTH_MAX_BYTES, "a result is copied once"
    assert max(taken, fetched) < 2 * ARRAY_BYTES + GROWTH_MAX_BYTES
