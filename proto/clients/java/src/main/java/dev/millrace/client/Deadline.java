package dev.millrace.client;

import java.time.Duration;
import java.util.HashMap;
import java.util.Map;

/**
 * Keeps a request from workers once nobody waits for it. The time to live alone would not do that,
 * because it counts from when a broker stores the request.
 *
 * <p>An object has, for each reply inbox, the least time by which the time to live of a request has
 * outlasted its deadline. That is the difference between the clocks of the caller and the broker,
 * so any excess is a delay before storing.
 */
final class Deadline {
  /**
   * The header with the Unix time in milliseconds at which the caller gives up, by its own clock.
   */
  private static final String HEADER = "millrace-deadline";

  /** How much later than usual a request may be stored without losing time. */
  private static final Duration SLACK = Duration.ofSeconds(1);

  /**
   * A baseline that no request confirms is replaced, because the caller's clock may have been set.
   */
  private static final long BASELINE_NANOS = Duration.ofMinutes(1).toNanos();

  private static final int CALLERS_MAX = 10_000;
  private static final Duration TTL_MIN = Duration.ofMillis(1);
  private static final Duration TTL_MAX = Duration.ofDays(365);
  private static final int HEADERS_MAX = 64;

  private record Baseline(Duration excess, long confirmedAt) {}

  private final Map<String, Baseline> baselines = new HashMap<>();

  /** Returns the request with a deadline after this time, unless it has a time to live. */
  static Message set(Message request, Duration left) {
    if (request.ttl().isPresent()) {
      return request;
    }
    Protocol.Message wire = request.scheduled().copy();
    wire.ttl = left.compareTo(TTL_MAX) > 0 ? TTL_MAX : left.compareTo(TTL_MIN) < 0 ? TTL_MIN : left;
    wire.headers.removeIf(header -> header.name.equals(HEADER));
    if (wire.headers.size() < HEADERS_MAX) {
      wire.headers.add(Header.toWire(HEADER, System.currentTimeMillis() + wire.ttl.toMillis()));
    }
    return new Message(wire);
  }

  /** Time until the caller of a request has certainly given up; null if that is not known. */
  Duration timeLeft(Protocol.Delivery wire) {
    Protocol.Message request = wire.message;
    if (request == null
        || request.replyTo.isEmpty()
        || request.ttl == null
        || request.death != null
        || wire.timeLeft == null
        || wire.enqueuedAt == null
        || !(new Message(request).header(HEADER).orElse(null) instanceof Long millis)) {
      return null;
    }
    Duration excess =
        request.ttl.plusMillis(wire.enqueuedAt.toEpochMilli()).minus(Duration.ofMillis(millis));
    long now = System.nanoTime();
    Baseline known = baselines.get(request.replyTo);
    boolean isValid = known != null && now - known.confirmedAt <= BASELINE_NANOS;
    Duration least = isValid && known.excess.compareTo(excess) < 0 ? known.excess : excess;
    Duration late = excess.minus(least);
    if (late.compareTo(SLACK) <= 0) {
      if (known == null && baselines.size() >= CALLERS_MAX) {
        baselines.clear();
      }
      baselines.put(request.replyTo, new Baseline(least, now));
    }
    return wire.timeLeft.minus(late).plus(SLACK);
  }
}
