package dev.millrace.client;

import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanBuilder;
import io.opentelemetry.api.trace.SpanKind;
import io.opentelemetry.api.trace.StatusCode;
import io.opentelemetry.api.trace.Tracer;
import io.opentelemetry.api.trace.propagation.W3CTraceContextPropagator;
import io.opentelemetry.context.Context;
import io.opentelemetry.context.Scope;
import io.opentelemetry.context.propagation.TextMapGetter;
import java.util.HashMap;
import java.util.Map;

/**
 * Records a span {@code send} for each message that is published, and {@code process} for each call
 * of a handler. The sender's span is the parent of the handler's, and is linked. Only programs that
 * use this class need {@code io.opentelemetry:opentelemetry-api}.
 */
public final class OpenTelemetryTracing implements Tracing {
  private static final String HEADER = "traceparent";

  private final Tracer tracer;

  /** Records spans with this tracer. */
  public OpenTelemetryTracing(Tracer tracer) {
    this.tracer = tracer;
  }

  @Override
  public SendSpan send(String address) {
    Span span = span("send", address, SpanKind.PRODUCER).startSpan();
    Map<String, String> headers = new HashMap<>();
    W3CTraceContextPropagator.getInstance().inject(Context.root().with(span), headers, Map::put);
    return new Sent(span, headers.getOrDefault(HEADER, ""));
  }

  @Override
  public void process(String address, Delivery delivery, Handler handler) throws Exception {
    Context parent =
        W3CTraceContextPropagator.getInstance().extract(Context.root(), delivery, new Getter());
    // OpenTelemetry ignores the link if the message has no valid context.
    Span span =
        span("process", address, SpanKind.CONSUMER)
            .setParent(parent)
            .addLink(Span.fromContext(parent).getSpanContext())
            .startSpan();
    try (Scope current = span.makeCurrent()) {
      handler.handle(delivery);
    } catch (Exception | Error failure) {
      span.setStatus(StatusCode.ERROR, failure.toString());
      throw failure;
    } finally {
      span.end();
    }
  }

  private SpanBuilder span(String operation, String address, SpanKind kind) {
    return tracer
        .spanBuilder(operation + " " + address)
        .setSpanKind(kind)
        .setAttribute("messaging.system", "millrace")
        .setAttribute("messaging.operation.name", operation)
        .setAttribute("messaging.operation.type", operation)
        .setAttribute("messaging.destination.name", address);
  }

  private record Sent(Span span, String traceparent) implements SendSpan {
    @Override
    public void end(Exception failure) {
      if (failure != null) {
        span.setStatus(StatusCode.ERROR, failure.toString());
      }
      span.end();
    }
  }

  /** Reads the trace context of a message. */
  private static final class Getter implements TextMapGetter<Message> {
    @Override
    public String get(Message message, String key) {
      return key.equals(HEADER) && !message.traceparent().isEmpty() ? message.traceparent() : null;
    }
  }
}
