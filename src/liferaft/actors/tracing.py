"""Continues a trace of OpenTelemetry through the calls and messages of actors.

A mail carries the `traceparent` of W3C Trace Context. This module uses OpenTelemetry only if the
program has already imported it, so other programs are not slowed down.
"""

import functools
import logging
import sys
from typing import TYPE_CHECKING

from liferaft.actors.mail import TurnMail

if TYPE_CHECKING:
    from opentelemetry.propagators.textmap import TextMapPropagator
    from opentelemetry.trace import Span


def current_trace() -> str | None:
    """Return the `traceparent` of the current span, if there is one."""
    if "opentelemetry.trace" not in sys.modules:
        return None
    carrier: dict[str, str] = {}
    _propagator().inject(carrier)
    return carrier.get("traceparent")


def begin_span(class_name: str, mail: TurnMail) -> "Span | None":
    """Begin the span of an attempt, and make it the current one in the attempt's own context."""
    if "opentelemetry.trace" not in sys.modules:
        return None
    from opentelemetry import context, trace  # noqa: PLC0415 - an optional package

    if isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider):
        # Some library has imported OpenTelemetry, but the program records no spans.
        return None
    parent = _propagator().extract({"traceparent": mail.trace} if mail.trace else {})
    # Keys, arguments and the texts of errors are left out, because they may be secret.
    method = f"{class_name}/{mail.method}"
    span = trace.get_tracer("liferaft").start_span(
        method,
        parent,
        trace.SpanKind.SERVER if mail.kind in ("call", "query") else trace.SpanKind.CONSUMER,
        {"rpc.system.name": "liferaft", "rpc.method": method, "liferaft.attempt": mail.attempt},
    )
    context.attach(trace.set_span_in_context(span, parent))
    return span


def end_span(span: "Span", error: BaseException | None) -> None:
    """End the span of an attempt. With an `error`, the attempt has failed."""
    from opentelemetry.trace import StatusCode  # noqa: PLC0415 - an optional package

    if error is not None:
        span.set_attribute("error.type", type(error).__name__)
        span.set_status(StatusCode.ERROR)
    try:
        span.end()
    except Exception:  # A processor of spans must not keep the attempt from being reported.
        logging.getLogger("liferaft.actors").exception("cannot end a span")


@functools.cache
def _propagator() -> "TextMapPropagator":
    # The configured propagators could add baggage of any size to each stored mail.
    from opentelemetry.trace.propagation import tracecontext  # noqa: PLC0415 - an optional package

    return tracecontext.TraceContextTextMapPropagator()
