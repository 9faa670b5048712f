package dev.millrace.client;

import java.util.List;

/** Handles several messages of a queue at once; see {@link Client#workBatches}. */
@FunctionalInterface
public interface BatchHandler {
  /**
   * Handles a batch. It may settle single messages; its ending settles all others, as that of a
   * {@link Handler} does. The thread is interrupted when the worker has no time left, but not when
   * the lease of a single message has ended.
   *
   * @param deliveries at least one message, in a list that the handler may change
   * @throws Exception if the work failed
   */
  void handle(List<Delivery> deliveries) throws Exception;
}
