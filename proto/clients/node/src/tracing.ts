/** The interface between the client and a library for tracing. */

/** Records spans for a client. `millrace-client/opentelemetry` has the one for OpenTelemetry. */
export interface Tracing {
  /** Starts the span of a publish, as a child of the active span. */
  send(address: string): SendSpan;
  /** Calls a handler within a span, and returns its result. */
  process(address: string, traceparent: string, handle: () => Promise<void>): Promise<void>;
}

/** The span of a publish. */
export interface SendSpan {
  /** The W3C trace context of the span; empty if it has none. */
  readonly traceparent: string;
  /** Called when the message is stored, or with the error by which it was refused. */
  end(error?: unknown): void;
}
