package dev.millrace.client;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;

/**
 * Decides when a consumer returns its buffer to the queue, because the program leaves it waiting.
 * The session first voids its credit, or released messages would come straight back. All methods
 * run on the client's loop.
 */
final class Recall {
  private static final long BUFFERED_NANOS_MAX = TimeUnit.MILLISECONDS.toNanos(500);

  private final Connection connection;
  private final Mailbox<Delivery> mailbox;
  private final Runnable changed;

  /** While the release of these is unconfirmed, the broker could send later messages first. */
  private final List<Lease> returned = new ArrayList<>();

  /** Whether the broker has yet to confirm that it sends no more messages. */
  private boolean isAsked;

  private boolean hasAskedLevel;

  Recall(Connection connection, Mailbox<Delivery> mailbox, Runnable changed) {
    this.connection = connection;
    this.mailbox = mailbox;
    this.changed = changed;
  }

  /** Time until the buffer returns to the queue, or {@link Mailbox#FOREVER}. */
  long nanosLeft() {
    boolean isUnable = hasAskedLevel && connection.level() < FeatureLevel.SESSIONS;
    return isAsked || isUnable ? Mailbox.FOREVER : mailbox.nanosUntilAge(BUFFERED_NANOS_MAX);
  }

  /** Returns whether the session has to void its credit now. */
  boolean begin() {
    if (nanosLeft() > 0) {
      return false;
    }
    isAsked = connection.level() >= FeatureLevel.SESSIONS;
    if (!isAsked) {
      // Without the level, messages return after half of their lease.
      hasAskedLevel = true;
      connection
          .ask(Route.GIVEN, FeatureLevel.METADATA, new Protocol.RoutingRequest())
          .thenAccept(state -> connection.noteLevel(state.featureLevel))
          .thenRun(changed);
    }
    return isAsked;
  }

  /** Releases the buffer, now that the broker sends no more messages. Returns its size. */
  int end() {
    isAsked = false;
    List<Delivery> buffered = mailbox.remove(delivery -> true);
    for (Delivery delivery : buffered) {
      delivery.lease.release();
      returned.add(delivery.lease);
    }
    return buffered.size();
  }

  /** Notes that a new stream begins, which has no credit to void. */
  void reset() {
    isAsked = false;
  }

  /** Whether the session has to wait before it grants credit. */
  boolean isUnderWay(Map<String, Lease> held) {
    returned.removeIf(lease -> held.get(lease.tag) != lease);
    return isAsked || !returned.isEmpty();
  }
}
