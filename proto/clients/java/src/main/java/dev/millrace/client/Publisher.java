package dev.millrace.client;

import java.util.concurrent.atomic.AtomicLong;

/**
 * Publishes many messages to one address, in order and in batches. Any thread may use it.
 *
 * <pre>{@code
 * try (var orders = client.publisher("topic/orders")) {
 *   for (var line : lines) {
 *     orders.send(Message.of(line));
 *   }
 * }
 * }</pre>
 */
public final class Publisher implements AutoCloseable {
  private final Outbox outbox;
  private final AtomicLong sends = new AtomicLong();
  private volatile boolean isClosed;

  Publisher(Outbox outbox) {
    this.outbox = outbox;
  }

  /**
   * Adds a message to the buffer, and waits only while the buffer is full. {@link #flush} and
   * {@link #close} report errors.
   *
   * @throws MillraceException if the thread is interrupted
   */
  public void send(Message message) {
    if (isClosed) {
      throw new IllegalStateException("the publisher is closed");
    }
    try {
      outbox.add(message, null, sends.getAndIncrement());
    } catch (InterruptedException interrupt) {
      throw Waits.interrupted(Applied.NO);
    }
  }

  /**
   * Waits until all messages are answered.
   *
   * @throws PublishException if some messages were not stored; it names those since the last call
   * @throws MillraceException if the thread is interrupted
   */
  public void flush() {
    try {
      Refusals refusals = new Refusals();
      outbox.flush(Mailbox.FOREVER, refusals);
      refusals.report();
    } catch (InterruptedException interrupt) {
      throw Waits.interrupted(Applied.UNKNOWN);
    }
  }

  /** Accepts no more messages, and waits like {@link #flush}. */
  @Override
  public void close() {
    isClosed = true;
    flush();
  }
}
