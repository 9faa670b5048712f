"""Spans of OpenTelemetry. This module is imported only for a client that has a tracer."""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from .errors import MillraceError

_W3C = TraceContextTextMapPropagator()


class Tracing:
    """Records a span `send` for each message that is published, and `process` for each handler."""

    def __init__(self, tracer: trace.Tracer) -> None:
        self._tracer = tracer

    def send(self, address: str, message: Any) -> Callable[[MillraceError | None], None]:
        """Starts a span and names it in the message, unless that has a `traceparent` already.

        Returns the function that ends the span when the message is stored or refused.
        """
        span = self._tracer.start_span(
            f"send {address}", kind=trace.SpanKind.PRODUCER, attributes=_facts("send", address)
        )
        if not message.traceparent:
            carrier: dict[str, str] = {}
            _W3C.inject(carrier, trace.set_span_in_context(span))
            message.traceparent = carrier.get("traceparent", "")

        def end(error: MillraceError | None) -> None:
            if error is not None:
                span.set_status(trace.StatusCode.ERROR, str(error))
            span.end()

        return end

    @contextlib.contextmanager
    def process(self, address: str, traceparent: str) -> Iterator[None]:
        """Makes a span the current one. The sender's span is its parent, and is linked."""
        parent = _W3C.extract({"traceparent": traceparent}, Context())
        sender = trace.get_current_span(parent).get_span_context()
        with self._tracer.start_as_current_span(
            f"process {address}",
            parent,
            trace.SpanKind.CONSUMER,
            _facts("process", address),
            [trace.Link(sender)] if sender.is_valid else [],
        ):
            yield


def _facts(operation: str, address: str) -> dict[str, str]:
    return {
        "messaging.system": "millrace",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": address,
    }
