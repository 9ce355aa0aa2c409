"""Fuzz targets for a server's description of its interfaces, and for HTTP input."""

from collections.abc import Iterable
from typing import Any

import msgspec

from liferaft.errors import InvalidArgument, ProtocolError
from liferaft.http.route import Route
from liferaft.rpc.schema.generation import interface_class
from liferaft.rpc.schema.interface import Interface, describe
from liferaft.rpc.server.directory import read_description
from liferaft.rpc.wire.codec import encode
from tests.fuzz.target import Target, join, pieces
from tests.rpc.objects import Counter, CounterObject
from tests.rpc.schema.test_description import Everything

_ROUTE = Route(
    "counter",
    Interface.of(Counter).methods["find"],
    CounterObject(),
    threads=None,  # type: ignore[arg-type] # nothing is called here
)


def run_description(data: bytes) -> None:
    """The input comes from `ObjectDirectory.describe`."""
    try:
        plain = msgspec.msgpack.decode(data)
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError):
        return  # read_result rejects these
    try:
        generated = interface_class(read_description(plain))
    except ProtocolError:
        return
    Interface.of(generated)


def run_http_body(data: bytes) -> None:
    """The pieces are bodies of HTTP requests. The gateway can send on each call that it accepts."""
    for body in pieces(data):
        try:
            arguments = _ROUTE.decode(body)
        except InvalidArgument:
            continue
        _ROUTE.method.arguments.encode(arguments)


def description_examples() -> Iterable[bytes]:
    for interface in (Counter, Everything):
        described: Any = msgspec.to_builtins(
            describe("thing", Interface.of(interface)), builtin_types=(bytes,)
        )
        yield encode(described)
        described["interface"] = "x: import os"
        yield encode(described)
    yield encode({})
    # Python accepts this class, but a one-way method cannot have a result.
    counter = describe("thing", Interface.of(Counter))
    oneway = [msgspec.structs.replace(each, is_oneway=True) for each in counter.methods]
    yield encode(msgspec.structs.replace(counter, methods=oneway))


def http_examples() -> Iterable[bytes]:
    bodies = (b'{"key": "a"}', b"{}", b"[", b'{"key": 1}', b'{"key": "a", "b": []}', b"1e999")
    for body in (*bodies, b"[" * 2000, b'{"key": "\xff"}', b'{"key": "\\ud800"}'):
        yield join([body])


TARGETS = (
    Target(
        "description",
        run_description,
        description_examples,
        input_bytes_max=16 * 1024,
    ),
    Target("http_body", run_http_body, http_examples),
)
