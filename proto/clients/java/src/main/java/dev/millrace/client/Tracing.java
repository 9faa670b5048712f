package dev.millrace.client;

/**
 * Records spans for a client; see {@link ClientOptions#withTracing}. {@link OpenTelemetryTracing}
 * is the one for OpenTelemetry.
 */
public interface Tracing {
  /** Starts the span of a publish to this address. Called on the thread that publishes. */
  SendSpan send(String address);

  /**
   * Calls a handler within a span.
   *
   * @throws Exception if the handler throws it
   */
  void process(String address, Delivery delivery, Handler handler) throws Exception;

  /** The span of a publish. */
  interface SendSpan {
    /** The W3C trace context of the span; empty if it has none. */
    String traceparent();

    /**
     * Called when the message is stored or refused. Must not block.
     *
     * @param failure null if the message is stored
     */
    void end(Exception failure);
  }
}
