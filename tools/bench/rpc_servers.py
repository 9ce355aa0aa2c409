"""The server processes of the RPC benchmarks: `python -m tools.bench.rpc_servers KIND TLS`.

The process listens on a free port of the loopback interface, prints the port, and exits when its
standard input is closed. So it also ends when the benchmark is killed. TLS is a directory with
certificates, or "". Only the server of RPyC uses it.

gRPC uses msgspec instead of protobuf, which needs no generated code and is faster. RPyC would pass
the dataclass by reference, so it returns a tuple that the client converts.
"""

import asyncio
import contextlib
import socket
import sys
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.managers import BaseManager
from typing import Any, Final

import msgspec
from uvloop import new_event_loop

from liferaft.rpc.transport.tls import Tls
from tools.bench.rpc_service import HOST, Counter, Order, OrderBook, Orders, Receipt, Sink
from tools.bench.shapes import Catalog, Product, ProductModel, SqlRow

GRPC_METHOD: Final = "/bench.Orders/Place"
GRPC_UPLOAD: Final = "/bench.Sink/Upload"
MANAGER_KEY: Final = b"benchmark"

encode = msgspec.msgpack.Encoder().encode
decode_order = msgspec.msgpack.Decoder(Order).decode
decode_receipt = msgspec.msgpack.Decoder(Receipt).decode


def tls_in(directory: str) -> Tls | None:
    """Return the files that both ends use for mutual TLS, or None if `directory` is empty."""
    names = ("both.crt", "both.key", "authority.crt")
    return Tls(*(f"{directory}/{name}" for name in names)) if directory else None


def serve_rpyc(print_port: Callable[[int], None]) -> None:
    """Serve orders with RPyC, which returns a tuple by value."""
    import rpyc  # type: ignore[import-untyped] # noqa: PLC0415 - installed for benchmarks only
    from rpyc.utils import authenticators  # type: ignore[import-untyped] # noqa: PLC0415
    from rpyc.utils.server import ThreadedServer  # type: ignore[import-untyped] # noqa: PLC0415

    class Service(rpyc.Service):  # type: ignore[misc] # rpyc has no types
        """The RPyC service."""

        exposed_add = staticmethod(Counter().add)
        exposed_report = staticmethod(Counter().report)
        exposed_fail = staticmethod(Counter().fail)

        def exposed_place(
            self, number: int, customer: str, note: str, amounts: tuple[int, ...]
        ) -> tuple[Any, ...]:
            """Place an order."""
            return (number, customer, note, amounts)

    tls = tls_in(sys.argv[2])
    secure = tls and authenticators.SSLAuthenticator(tls.key, tls.certificate, tls.authority)
    server = ThreadedServer(Service, hostname=HOST, port=0, authenticator=secure)
    # RPyC only listens after `start`, but the client connects as soon as it knows the port.
    server.listener.listen(server.backlog)
    print_port(server.port)
    threading.Thread(target=server.start, daemon=True).start()
    sys.stdin.read()


def serve_pyro(print_port: Callable[[int], None]) -> None:
    """Serve a counter and a catalog with Pyro5 and its default serializer (serpent)."""
    import Pyro5.api  # type: ignore[import-untyped] # noqa: PLC0415 - as above

    register_with_pyro()
    daemon = Pyro5.api.Daemon(host=HOST)
    for served in (Counter, Catalog):
        daemon.register(Pyro5.api.expose(served)(), served.__name__)
    print_port(daemon.sock.getsockname()[1])
    threading.Thread(target=daemon.requestLoop, daemon=True).start()
    sys.stdin.read()


def register_with_pyro() -> None:
    """Register the catalog's records with Pyro5; the server and the client both need this."""
    import Pyro5.api  # noqa: PLC0415 - as above

    def as_dictionary(record: object) -> dict[str, Any]:
        return {"__class__": type(record).__name__, **vars(record)}

    def as_record(name: str, fields: dict[str, Any]) -> object:
        del fields["__class__"]
        return classes[name](**fields)

    classes: dict[str, type] = {each.__name__: each for each in (Product, ProductModel)}
    for name, record_class in classes.items():
        Pyro5.api.register_class_to_dict(record_class, as_dictionary)
        Pyro5.api.register_dict_to_class(name, as_record)


def serve_managers(print_port: Callable[[int], None]) -> None:
    """Serve a counter and a catalog with `multiprocessing.managers`."""
    counter, catalog = Counter(), Catalog()
    BaseManager.register(Counter.__name__, lambda: counter)
    BaseManager.register(Catalog.__name__, lambda: catalog)
    server = BaseManager((HOST, 0), MANAGER_KEY).get_server()
    assert isinstance(server.address, tuple)
    print_port(server.address[1])
    threading.Thread(target=server.serve_forever, daemon=True).start()
    sys.stdin.read()


def serve_fastapi(print_port: Callable[[int], None]) -> None:
    """Serve a counter and a catalog with FastAPI, on uvicorn as its extra `standard` installs it.

    The endpoints are async, which saves a switch of threads. They declare their results, because
    FastAPI otherwise converts each value in Python code.
    """
    import uvicorn  # noqa: PLC0415 - as above
    from fastapi import FastAPI, Response  # noqa: PLC0415 - as above

    app, counter, catalog = FastAPI(), Counter(), Catalog()

    @app.post("/add")
    async def add(amount: int) -> int:
        return counter.add(amount)

    @app.get("/dataclasses")
    async def dataclasses() -> list[Product]:
        return catalog.dataclasses()

    @app.get("/dicts")
    async def dicts() -> list[dict[str, Any]]:
        result: list[dict[str, Any]] = catalog.dicts()
        return result

    @app.get("/models")
    async def models() -> list[ProductModel]:
        return catalog.models()

    @app.get("/rows")
    async def rows() -> list[SqlRow]:
        result: list[SqlRow] = catalog.rows()
        return result

    @app.get("/file")
    async def file() -> Response:
        return Response(catalog.file(), media_type="application/octet-stream")

    config = uvicorn.Config(
        app, loop="uvloop", http="httptools", access_log=False, log_level="warning"
    )
    # The client connects as soon as it knows the port, so the socket must already listen.
    listener = socket.create_server((HOST, 0))
    print_port(listener.getsockname()[1])
    threading.Thread(target=uvicorn.Server(config).run, args=([listener],), daemon=True).start()
    sys.stdin.read()


def serve_grpc(print_port: Callable[[int], None]) -> None:
    """Serve orders and uploads with grpcio in threads."""
    import grpc  # type: ignore[import-untyped] # noqa: PLC0415 - as above

    def place(order: Order, _context: object) -> Receipt:
        return Receipt(order.number, order.customer, order.note, order.amounts)

    upload = grpc.stream_unary_rpc_method_handler(lambda items, _: b"%d" % Sink().upload(items))
    uploads = grpc.method_handlers_generic_handler("bench.Sink", {"Upload": upload})
    server = grpc.server(ThreadPoolExecutor(8))
    server.add_generic_rpc_handlers((_handlers(grpc, place), uploads))
    port = server.add_insecure_port(f"{HOST}:0")
    server.start()
    print_port(port)
    sys.stdin.read()
    server.stop(None)


async def serve_grpc_aio(print_port: Callable[[int], None], until_ended: Any) -> None:
    """Serve orders with grpc.aio."""
    import grpc  # noqa: PLC0415 - as above

    async def place(order: Order, _context: object) -> Receipt:
        return Receipt(order.number, order.customer, order.note, order.amounts)

    server = grpc.aio.server()
    server.add_generic_rpc_handlers((_handlers(grpc, place),))
    port = server.add_insecure_port(f"{HOST}:0")
    await server.start()
    print_port(port)
    await until_ended()
    await server.stop(None)


def _handlers(grpc: Any, place: Any) -> Any:
    handler = grpc.unary_unary_rpc_method_handler(
        place, request_deserializer=decode_order, response_serializer=encode
    )
    return grpc.method_handlers_generic_handler("bench.Orders", {"Place": handler})


UntilEnded = Callable[[], Awaitable[None]]


async def _serve_liferaft(until_ended: UntilEnded) -> None:
    from liferaft.api import aserve  # noqa: PLC0415 - each server loads only what it measures

    async with await aserve(OrderBook(), Orders, f"{HOST}:0", name="Orders") as server:
        _print_port(int(str(server.address).rpartition(":")[2]))
        await until_ended()


async def _serve_grpc_aio(until_ended: UntilEnded) -> None:
    await serve_grpc_aio(_print_port, until_ended)


def _print_port(port: int) -> None:
    print(port, flush=True)


async def _until_stdin_ends(serve: Callable[[UntilEnded], Awaitable[None]]) -> None:
    loop, ended = asyncio.get_running_loop(), asyncio.Event()

    def watch() -> None:
        sys.stdin.read()
        with contextlib.suppress(RuntimeError):  # the loop may have ended first
            loop.call_soon_threadsafe(ended.set)

    async def until_ended() -> None:
        await ended.wait()

    threading.Thread(target=watch, daemon=True).start()
    await serve(until_ended)


_AWAITED: Final = {"ours": _serve_liferaft, "grpc_aio": _serve_grpc_aio}
_BLOCKING: Final = {
    "rpyc": serve_rpyc,
    "pyro5": serve_pyro,
    "managers": serve_managers,
    "fastapi": serve_fastapi,
    "grpc": serve_grpc,
}


def main() -> None:
    """Run one kind of server."""
    kind = sys.argv[1]
    if kind in _BLOCKING:
        _BLOCKING[kind](_print_port)
        return
    # grpc.aio does not support uvloop.
    factory = asyncio.new_event_loop if kind == "grpc_aio" else new_event_loop
    with asyncio.Runner(loop_factory=factory) as runner:
        runner.run(_until_stdin_ends(_AWAITED[kind]))


if __name__ == "__main__":
    main()
