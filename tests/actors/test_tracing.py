"""A request, its call and its messages are one trace."""

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import liferaft
from liferaft.testing import LocalActors


class Order:
    def place(self) -> None:
        liferaft.send(orders["mailer"].confirm)
        liferaft.after(60, self.expire)

    async def confirm(self) -> None:
        if liferaft.attempt() == 1:
            raise OSError("secret")

    def expire(self) -> None:
        pass

    def note(self) -> None:
        pass

    @liferaft.query
    def read(self) -> None:
        pass


orders = liferaft.Actors(Order)


@pytest.mark.slow
def test_each_attempt_is_a_child_of_the_span_that_sent_its_mail(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    provider, exporter = TracerProvider(shutdown_on_exit=False), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", provider)

    with LocalActors(Order, allow_failures=True) as world:
        with trace.get_tracer("shop").start_as_current_span("request"):
            orders["a"].place()
            orders["a"].read()
            liferaft.send(orders["a"].note)
        world.advance(60)

    spans = exporter.get_finished_spans()
    names = {each.context.span_id: each.name for each in spans}
    assert [
        ("Order/confirm", "Order/place", False),
        ("Order/confirm", "Order/place", True),
        ("Order/expire", None, True),
        ("Order/note", "request", True),
        ("Order/place", "request", True),
        ("Order/read", "request", True),
        ("request", None, True),
    ] == sorted(
        (s.name, names[s.parent.span_id] if s.parent else None, s.status.is_ok) for s in spans
    )
    assert "secret" not in "".join(each.to_json() for each in spans)
    read = next(each for each in spans if each.name == "Order/read")
    expected = {"rpc.system.name": "liferaft", "rpc.method": "Order/read", "liferaft.attempt": 1}
    assert expected == read.attributes
