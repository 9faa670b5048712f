package dev.millrace.client;

/** Handles the messages of a queue; see {@link Client#work(String, Handler, Work)}. */
@FunctionalInterface
public interface Handler {
  /**
   * Handles a message. If it returns, the message is accepted. If it throws {@link Reject}, the
   * message becomes a dead letter. After {@link Retry}, the message is delivered again after the
   * given delay. After any other exception, it is delivered again after the queue's backoff.
   *
   * <p>The thread is interrupted when the work should stop: because the lease has ended, so that
   * another consumer may have the message, or because the worker has no time left. The result is
   * then ignored.
   *
   * <p>An {@link Error} is a failure like an exception. So is returning with the interrupt status
   * set, or with a {@link Commit} of the message that has not succeeded. A handler has to wait for
   * work that it gives to other threads.
   *
   * @param delivery the message
   * @throws Exception if the work failed
   */
  void handle(Delivery delivery) throws Exception;
}
