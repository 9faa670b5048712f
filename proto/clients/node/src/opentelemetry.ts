/** Spans of OpenTelemetry. Only programs that import this module need `@opentelemetry/api`. */

import {
  type Attributes,
  ROOT_CONTEXT,
  type Span,
  type SpanContext,
  SpanKind,
  SpanStatusCode,
  type Tracer,
  context,
  isSpanContextValid,
  trace,
} from "@opentelemetry/api";

import type { Tracing } from "./tracing";

/** A W3C trace context. Versions after 00 may have further parts. */
const TRACEPARENT = /^(?!ff)[\da-f]{2}-([\da-f]{32})-([\da-f]{16})-([\da-f]{2})(?:-|$)/;

/**
 * Records a span `send` for each message that is published, and `process` for each call of a
 * handler. The sender's span is the parent of the handler's, and is linked.
 *
 * ```js
 * const client = new Client(url, { tracing: openTelemetry(trace.getTracer("billing")) });
 * ```
 */
export function openTelemetry(tracer: Tracer): Tracing {
  return {
    send(address) {
      const options = { kind: SpanKind.PRODUCER, attributes: facts("send", address) };
      const span = tracer.startSpan(`send ${address}`, options);
      return {
        traceparent: format(span.spanContext()),
        end(error) {
          if (error !== undefined) {
            fail(span, error);
          }
          span.end();
        },
      };
    },

    async process(address, traceparent, handle) {
      const sender = parse(traceparent);
      const parent = sender ? trace.setSpanContext(ROOT_CONTEXT, sender) : ROOT_CONTEXT;
      const links = sender ? [{ context: sender }] : [];
      const options = { kind: SpanKind.CONSUMER, attributes: facts("process", address), links };
      const span = tracer.startSpan(`process ${address}`, options, parent);
      try {
        await context.with(trace.setSpan(parent, span), handle);
      } catch (error) {
        fail(span, error);
        throw error;
      } finally {
        span.end();
      }
    },
  };
}

function facts(operation: string, address: string): Attributes {
  return {
    "messaging.system": "millrace",
    "messaging.operation.name": operation,
    "messaging.operation.type": operation,
    "messaging.destination.name": address,
  };
}

function fail(span: Span, error: unknown): void {
  span.setStatus({ code: SpanStatusCode.ERROR, message: String(error) });
}

function format(span: SpanContext): string {
  const flags = span.traceFlags.toString(16).padStart(2, "0");
  return isSpanContextValid(span) ? `00-${span.traceId}-${span.spanId}-${flags}` : "";
}

function parse(traceparent: string): SpanContext | undefined {
  const parts = TRACEPARENT.exec(traceparent);
  if (parts === null) {
    return undefined;
  }
  const [, traceId, spanId, flags] = parts;
  const span = { traceId, spanId, traceFlags: parseInt(flags, 16), isRemote: true };
  return isSpanContextValid(span) ? span : undefined;
}
