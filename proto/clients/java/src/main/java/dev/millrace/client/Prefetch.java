package dev.millrace.client;

import java.util.OptionalInt;
import java.util.concurrent.TimeUnit;

/**
 * Computes how many messages a consumer requests: those that it can begin now, and as many as it
 * handles soon. Other consumers can have the rest.
 */
final class Prefetch {
  private static final long AHEAD_NANOS = TimeUnit.MILLISECONDS.toNanos(200);
  private static final int MESSAGES_MAX = 4_096;

  final boolean isFixed;

  /** Number of messages to buffer besides those that the program can begin now. */
  private int ahead;

  private Mailbox.Pace since = new Mailbox.Pace(0, 0, 1, 0, 0);

  /** When {@link #ahead} was last computed. */
  private Mailbox.Pace changed = since;

  Prefetch(OptionalInt fixed) {
    isFixed = fixed.isPresent();
    ahead = fixed.orElse(0);
  }

  int ahead() {
    return ahead;
  }

  /** Returns how many messages to request, if this many are on their way. */
  int missing(Mailbox.Pace now, int expected) {
    adjust(now);
    long spare = (long) now.buffered() + expected - Math.min(now.free(), MESSAGES_MAX);
    return spare * 2 > ahead ? 0 : (int) Math.min(ahead - spare, Integer.MAX_VALUE);
  }

  /** Empties the buffer, because the measurement has turned out to be wrong. */
  void forget(Mailbox.Pace now) {
    ahead = 0;
    since = now;
    changed = now;
  }

  /** Sets the size of the buffer from the finished messages. It at most doubles each time. */
  private void adjust(Mailbox.Pace now) {
    long fresh = now.ended() - changed.ended();
    boolean isEarly = fresh < ahead / 4 && now.busyNanos() - changed.busyNanos() < AHEAD_NANOS;
    if (isFixed || fresh <= 0 || isEarly) {
      return;
    }
    long ended = now.ended() - since.ended();
    long busy = Math.max(now.busyNanos() - since.busyNanos(), 1_000);
    double wanted = (double) ended * AHEAD_NANOS / busy;
    ahead = (int) Math.min(wanted, Math.clamp(ahead * 2L, 1, MESSAGES_MAX));
    changed = now;
    // Handlers that began together end together, so a measurement covers all of them.
    if (busy >= AHEAD_NANOS && ended >= now.slots()) {
      since = now;
    }
  }
}
