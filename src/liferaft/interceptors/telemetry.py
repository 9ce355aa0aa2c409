"""Interceptors that observe calls: `log_calls`, `measure` (Prometheus) and `trace` (OpenTelemetry).

None of these interceptors records arguments or results, because these may be secret.
"""

import asyncio
import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Literal, get_args

from liferaft.errors import AddressError, ConfigurationError, RemoteError
from liferaft.rpc.runtime.interception import Interceptor, Invocation, Proceed
from liferaft.rpc.transport.address import parse_address

if TYPE_CHECKING:
    from opentelemetry.trace import TracerProvider
    from prometheus_client import CollectorRegistry

Side = Literal["client", "server"]

BUCKETS = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0)
"""Upper bounds of the histogram buckets for call durations, in seconds. For comparison, a call on
loopback takes about 30 microseconds, and the default timeout is 10 s."""


def log_calls(
    logger: logging.Logger | None = None,
    *,
    level: int = logging.INFO,
    failure_level: int = logging.WARNING,
) -> Interceptor:
    """Return an interceptor that logs each call at its end.

    The record has the attributes `rpc_interface`, `rpc_object`, `rpc_method`, `rpc_peer`,
    `rpc_outcome` ("ok", "cancelled" or the name of an exception class) and `rpc_seconds`. Failed
    calls are logged at `failure_level`. The default logger is "liferaft.calls".
    """
    target = logger or logging.getLogger("liferaft.calls")

    async def intercept(invocation: Invocation, proceed: Proceed) -> Any:
        started_at = time.perf_counter()
        error: BaseException | None = None
        try:
            return await proceed(invocation)
        except BaseException as raised:
            error = raised
            raise
        finally:
            seconds = time.perf_counter() - started_at
            outcome = _outcome(error)
            target.log(
                level if error is None else failure_level,
                "%s.%s: %s in %.3f ms",
                invocation.interface,
                invocation.method,
                outcome,
                1000 * seconds,
                extra={
                    "rpc_interface": invocation.interface,
                    "rpc_object": invocation.object,
                    "rpc_method": invocation.method,
                    "rpc_peer": invocation.peer,
                    "rpc_outcome": outcome,
                    "rpc_seconds": seconds,
                },
            )

    return intercept


def measure(side: Side, *, registry: "CollectorRegistry | None" = None) -> Interceptor:
    """Return an interceptor that counts and times calls. Needs `liferaft[prometheus]`.

    The metrics are `liferaft_SIDE_calls_total` (labels interface, method, outcome),
    `liferaft_SIDE_call_seconds` and `liferaft_SIDE_calls_in_progress` (labels interface, method).
    Create one interceptor per side and registry, and use it for all stubs or servers. `registry`
    defaults to the global Prometheus registry.
    """
    _check_side(side)
    with _needs_extra("prometheus"):
        from prometheus_client import REGISTRY, Counter, Gauge, Histogram  # noqa: PLC0415
    registry = REGISTRY if registry is None else registry
    # Do not use the peer's address as a label: each address would create a new time series.
    names = ("interface", "method")
    calls = Counter(
        f"liferaft_{side}_calls", "Finished calls.", (*names, "outcome"), registry=registry
    )
    seconds = Histogram(
        f"liferaft_{side}_call_seconds",
        "Duration of calls.",
        names,
        registry=registry,
        buckets=BUCKETS,
    )
    in_progress = Gauge(
        f"liferaft_{side}_calls_in_progress", "Running calls.", names, registry=registry
    )

    async def intercept(invocation: Invocation, proceed: Proceed) -> Any:
        labels = (invocation.interface, invocation.method)
        error: BaseException | None = None
        running = in_progress.labels(*labels)
        running.inc()
        started_at = time.perf_counter()
        try:
            return await proceed(invocation)
        except BaseException as raised:
            error = raised
            raise
        finally:
            running.dec()
            seconds.labels(*labels).observe(time.perf_counter() - started_at)
            calls.labels(*labels, _outcome(error)).inc()

    return intercept


def trace(side: Side, *, provider: "TracerProvider | None" = None) -> Interceptor:
    """Return an interceptor that creates a span for each call. Needs `liferaft[otel]`.

    The client's interceptor sends the trace context in the call's metadata, in the format of the
    configured propagator. The server's span continues that trace. `provider` defaults to the global
    tracer provider. Names and attributes follow OpenTelemetry's conventions for RPC.
    """
    _check_side(side)
    with _needs_extra("otel"):
        from opentelemetry import propagate  # noqa: PLC0415 - an optional extra
        from opentelemetry.trace import SpanKind, StatusCode, get_tracer  # noqa: PLC0415
    tracer = get_tracer("liferaft", tracer_provider=provider)
    is_client = side == "client"

    async def intercept(invocation: Invocation, proceed: Proceed) -> Any:
        metadata = dict(invocation.metadata)
        method = f"{invocation.interface}/{invocation.method}"
        with tracer.start_as_current_span(
            method,
            context=None if is_client else propagate.extract(metadata),
            kind=SpanKind.CLIENT if is_client else SpanKind.SERVER,
            attributes={
                "rpc.system.name": "liferaft",
                "rpc.method": method,
                **_address_attributes("server" if is_client else "network.peer", invocation.peer),
            },
            # Do not let OpenTelemetry record the exception's text, which may contain secret
            # arguments.
            record_exception=False,
            set_status_on_exception=False,
        ) as span:
            if is_client:
                propagate.inject(metadata)
                invocation = invocation.replace(metadata=metadata)
            try:
                return await proceed(invocation)
            except BaseException as error:
                span.set_attribute("error.type", _outcome(error))
                span.set_status(StatusCode.ERROR)
                raise

    return intercept


def _address_attributes(prefix: str, peer: str) -> dict[str, str | int]:
    """Return the attributes of a span for the other end of a call.

    A client knows only the address that it was given, which may be a host name or a list. In the
    conventions, that is `server`, and `network.peer` is the other end of the socket.
    """
    try:
        address = parse_address(peer)
    except AddressError:  # It is a list of addresses, or a text such as "the client".
        return {f"{prefix}.address": peer}
    port = {f"{prefix}.port": address.port} if address.kind == "tcp" else {}
    return {f"{prefix}.address": address.host, **port}


def _outcome(error: BaseException | None) -> str:
    """Return "ok", "cancelled" or the name of the exception's class.

    For a `RemoteError`, return the class name of the server's original exception, without its
    module.
    """
    if error is None:
        return "ok"
    if isinstance(error, asyncio.CancelledError):
        return "cancelled"
    if isinstance(error, RemoteError):
        return error.remote_type.rpartition(".")[2]
    return type(error).__name__


def _check_side(side: str) -> None:
    if side not in get_args(Side):
        raise ConfigurationError(f"side is {side!r}: it must be 'client' or 'server'")


@contextmanager
def _needs_extra(extra: str) -> Iterator[None]:
    try:
        yield
    except ModuleNotFoundError as error:
        raise ConfigurationError(
            f"this interceptor needs the package {error.name}: pip install 'liferaft[{extra}]'"
        ) from error
