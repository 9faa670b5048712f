"""Tests health and tracing with a real broker."""

import asyncio
import threading
import time

import pytest
from broker import Broker
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from millrace_client import Client, Delivery, MillraceError, Reject, sync


def wait_until_connected(client: sync.Client, *, is_connected: bool) -> None:
    end = time.monotonic() + 60
    while client.health().connected != is_connected:
        assert time.monotonic() < end
        time.sleep(0.01)


def test_health_tells_connection_and_messages_in_hand(broker: Broker) -> None:
    with sync.Client(broker.url) as client:
        wait_until_connected(client, is_connected=True)
        client.publish("queue/billing", "taken")
        client.publish("queue/billing", "buffered")
        for order in client.consume("queue/billing"):
            health = client.health()
            assert (health.in_hand, health.oldest > 0, health.silence is None) == (1, True, False)
            order.accept().result()
            assert (client.health().in_hand, client.health().oldest) == (0, 0)
            break
        for order in client.consume("queue/billing", limit=1):
            order.accept().result()
        broker.kill()
        wait_until_connected(client, is_connected=False)
    assert not client.health().connected


@pytest.mark.parametrize("is_async", [True, False])
def test_a_trace_goes_from_the_publisher_to_the_handler(broker: Broker, is_async: bool) -> None:
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    tracer = provider.get_tracer("test")
    in_handler: list[trace.SpanContext] = []

    def reject(stop: asyncio.Event | threading.Event) -> None:
        in_handler.append(trace.get_current_span().get_span_context())
        stop.set()
        raise Reject("empty")

    async def work() -> None:
        stop = asyncio.Event()

        async def handler(_: Delivery) -> None:
            reject(stop)

        async with Client(broker.url, tracer=tracer) as client:
            await client.work("queue/billing", handler, until=stop)

    with sync.Client(broker.url, tracer=tracer) as client:
        with tracer.start_as_current_span("checkout"):
            client.publish("queue/billing", "")
        with pytest.raises(MillraceError):
            client.publish("queue/missing", "")
        if is_async:
            asyncio.run(asyncio.wait_for(work(), 60))
        else:
            stop = threading.Event()
            client.work("queue/billing", lambda _: reject(stop), until=stop)

    sent, checkout, refused, handled = exporter.get_finished_spans()
    assert sent.name == "send queue/default/billing"
    assert handled.name == "process queue/default/billing"
    assert sent.parent == checkout.context
    assert handled.parent is not None
    assert handled.parent.span_id == handled.links[0].context.span_id == sent.context.span_id
    assert in_handler == [handled.context]
    assert [span.status.is_ok for span in (sent, refused, handled)] == [True, False, False]
