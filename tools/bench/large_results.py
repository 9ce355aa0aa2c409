"""Measures calls that return a large result, with a blocking client and default settings.

Each client must end up with the values that the server's method returned. If a library delivers
something else, the conversion is part of the measured call.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager
from datetime import datetime
from decimal import Decimal
from typing import Any, Final

from pydantic import TypeAdapter

from tools.bench.blocking import available, calls_per_second, client, server
from tools.bench.rpc_servers import register_with_pyro
from tools.bench.samples import Options, Sample
from tools.bench.shapes import FILE_BYTES, VALUES, Catalog, Product, ProductModel, SqlRow

SYSTEMS: Final = ("liferaft", "managers", "Pyro5", "FastAPI")

CASES: Final = {
    f"{VALUES:,} dataclasses": "dataclasses",
    f"{VALUES:,} dicts without an annotation": "dicts",
    f"{VALUES:,} pydantic models": "models",
    f"{VALUES:,} SQL rows without an annotation": "rows",
    f"{FILE_BYTES // 10**6} MB of bytes": "file",
}
"""The method of `Catalog` for each row of the table."""


def _pyro_call(proxy: Any, method: str) -> Callable[[], object]:
    """Return a call that also restores the values that serpent sends as text."""
    import serpent  # type: ignore[import-untyped] # noqa: PLC0415 - for benchmarks only

    register_with_pyro()
    call: Callable[[], Any] = getattr(proxy, method)
    if method == "rows":
        return lambda: [
            (number, name, Decimal(price), datetime.fromisoformat(created), note)
            for number, name, price, created, note in call()
        ]
    if method == "file":
        return lambda: serpent.tobytes(call())
    return call


def _http_call(http: Any, method: str) -> Callable[[], object]:
    """Return a call that also converts the body of the response."""

    def get() -> Any:
        return http.get(f"/{method}").raise_for_status()

    if method == "file":
        return lambda: get().content
    if method == "dicts":
        return lambda: get().json()
    annotations = {"dataclasses": list[Product], "models": list[ProductModel], "rows": list[SqlRow]}
    adapter: TypeAdapter[object] = TypeAdapter(annotations[method])
    return lambda: adapter.validate_json(get().content)


@contextmanager
def _call_of(system: str, port: int, method: str) -> Iterator[Callable[[], object]]:
    with client(system, Catalog, port) as catalog:
        if system == "Pyro5":
            yield _pyro_call(catalog, method)
        elif system == "FastAPI":
            yield _http_call(catalog, method)
        else:
            yield getattr(catalog, method)


def _milliseconds(system: str, port: int, method: str, expected: object, seconds: float) -> float:
    """Return the mean time of a call. Raises `ValueError` if the client gets another result."""
    with _call_of(system, port, method) as call:
        # This call also warms up the connection.
        if call() != expected:
            raise ValueError(f"{system} changed the result of Catalog.{method}")
        return 1000 / calls_per_second(call, seconds)


async def large_results(options: Options) -> AsyncIterator[Sample]:
    """Measure the installed libraries in turns with each shape."""
    systems = available(SYSTEMS, options)
    seconds = options.seconds / 2
    async with AsyncExitStack() as stack:
        ports = {each: await stack.enter_async_context(server(each, Catalog)) for each in systems}
        for case, method in CASES.items():
            expected = getattr(Catalog(), method)()
            for system in options.interleaved(systems):
                milliseconds = await asyncio.to_thread(
                    _milliseconds, system, ports[system], method, expected, seconds
                )
                yield Sample(case, system, {"time": milliseconds})
