package dev.millrace.client;

import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;

/**
 * A message that is leased to this client until it is accepted, released, retried or rejected. The
 * client extends the lease meanwhile. Handlers do not have to call these methods; see {@link
 * Handler}.
 *
 * <p>These methods do not wait. The client repeats settlements until the broker confirms them, and
 * {@link #settled} tells when this has happened.
 */
public final class Delivery extends Message {
  final Lease lease;
  private final Protocol.Delivery delivered;
  private final Connection connection;

  Delivery(Protocol.Delivery delivered, Lease lease, Connection connection) {
    super(delivered.message == null ? new Protocol.Message() : delivered.message);
    this.delivered = delivered;
    this.lease = lease;
    this.connection = connection;
  }

  /** Offset of the message in its queue. */
  public long offset() {
    return delivered.offset;
  }

  /** Number of failed deliveries so far; 0 at the first delivery. */
  public int attempts() {
    return delivered.attempts;
  }

  /**
   * Whether the queue stops retrying the message if this delivery fails. Always false with brokers
   * before version 0.3.0.
   */
  public boolean isLastAttempt() {
    return delivered.lastAttempt;
  }

  /** Time at which the queue received the message. */
  public Instant enqueuedAt() {
    return delivered.enqueuedAt == null ? Instant.EPOCH : delivered.enqueuedAt;
  }

  /** Why the message is a dead letter; missing for other messages. */
  public Optional<Death> death() {
    return Optional.ofNullable(wire.death).map(Death::of);
  }

  /** Whether the message was accepted, released, retried or rejected. */
  public boolean isSettled() {
    return lease.isSettled();
  }

  /**
   * Completes when the broker has confirmed the settlement. Fails with {@link
   * MillraceException#STALE_DELIVERY} if the lease had ended before. Callbacks must not block, as
   * with {@link Client#publishAsync}.
   */
  public CompletableFuture<Void> settled() {
    return lease.decided;
  }

  /**
   * Whether the lease ended before the message was settled. Another consumer may have the message.
   */
  public boolean isLost() {
    return lease.isLost();
  }

  /**
   * Publishes the answer to this message, if it is a request, and waits until a broker has it.
   * Accept the message afterwards. Returns false if nobody waits for the answer any more.
   */
  public boolean reply(Message answer) {
    return Requester.reply(connection, this, answer);
  }

  /** Deletes the message from the queue, because it was handled. */
  public void accept() {
    lease.settle(Verdict.ACCEPT);
  }

  /** Returns the message to the queue. This does not count as a failure. */
  public void release() {
    lease.settle(Verdict.RELEASE);
  }

  /**
   * Returns the message to the queue, which delivers it again after this delay. This does not count
   * as a failure.
   */
  public void release(Duration delay) {
    lease.settle(Verdict.release(delay));
  }

  /** Reports that handling the message failed. It is delivered again after the queue's backoff. */
  public void retry(String reason) {
    lease.settle(Verdict.retry(null, reason));
  }

  /** Reports that handling the message failed. It is delivered again after this delay. */
  public void retry(String reason, Duration delay) {
    lease.settle(Verdict.retry(delay, reason));
  }

  /** Turns the message into a dead letter, because handling it can never succeed. */
  public void reject(String reason) {
    lease.settle(Verdict.reject(reason));
  }
}
