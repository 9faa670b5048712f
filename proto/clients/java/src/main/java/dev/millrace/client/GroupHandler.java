package dev.millrace.client;

/** Handles the messages of a topic; see {@link Client#readGroup(String, String, GroupHandler)}. */
@FunctionalInterface
public interface GroupHandler {
  /**
   * Handles a message. If it returns, the group's cursor moves past the message. After any
   * exception, it gets the same message again, with pauses from 100 ms to 10 s, up to {@link
   * GroupOptions#withAttemptsMax} times. The messages of a partition are handled one after the
   * other, and none is skipped. What counts as a failure for a {@link Handler} does here, too.
   *
   * <p>The thread is interrupted at the end of the grace period.
   *
   * @param event the message
   * @throws Exception if the work failed
   */
  void handle(Event event) throws Exception;
}
