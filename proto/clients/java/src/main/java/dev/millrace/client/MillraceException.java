package dev.millrace.client;

import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.Set;

/**
 * An error from the broker or from the client itself. {@link #reason} is a stable code for
 * programs; {@code docs/errors.md} explains those of the broker.
 */
public class MillraceException extends RuntimeException {
  /** The connection was lost before an answer arrived, or could not be opened. */
  public static final String CONNECTION_LOST = "CONNECTION_LOST";

  /** The client was closed. */
  public static final String CLOSED = "CLOSED";

  /** The thread was interrupted while it waited. Its interrupt status is set. */
  public static final String INTERRUPTED = "INTERRUPTED";

  /** No answer arrived in time. */
  public static final String DEADLINE_EXCEEDED = "DEADLINE_EXCEEDED";

  /** No answer to a request came in time, or none can come any more. */
  public static final String NO_ANSWER = "NO_ANSWER";

  /**
   * A {@link GroupReader} has given up. The metadata {@code partition} and {@code offset} name the
   * message.
   */
  public static final String HANDLER_FAILED = "HANDLER_FAILED";

  /** The broker has sent something that this client cannot decode. */
  public static final String PROTOCOL = "PROTOCOL";

  /** The lease of a message had ended. Another consumer may have the message. */
  public static final String STALE_DELIVERY = "STALE_DELIVERY";

  private static final long serialVersionUID = 1;
  private static final Set<String> UNAVAILABLE =
      Set.of(
          "SHARD_UNAVAILABLE",
          "NOT_LEADER",
          "DRAINING",
          "AUTHORIZATION_UNAVAILABLE",
          CONNECTION_LOST);
  private static final Set<String> PASSING =
      Set.of("DRAINING", "OVERLOADED", "CREDENTIAL_EXPIRED", CONNECTION_LOST);

  private final String reason;
  private final Applied applied;
  private final Duration retryAfter;

  @SuppressWarnings("serial") // The JDK's unmodifiable maps are serializable.
  private final Map<String, String> metadata;

  MillraceException(String reason, String message, Applied applied) {
    this(reason, message, applied, null, Map.of(), null);
  }

  MillraceException(
      String reason,
      String message,
      Applied applied,
      Duration retryAfter,
      Map<String, String> metadata,
      Throwable cause) {
    super(message, cause);
    this.reason = reason;
    this.applied = applied;
    this.retryAfter = retryAfter;
    this.metadata = metadata;
  }

  static MillraceException closed() {
    return new MillraceException(CLOSED, "the client is closed", Applied.NO);
  }

  static MillraceException stale() {
    String text = "the lease is over, and another consumer may have the message";
    return new MillraceException(STALE_DELIVERY, text, Applied.NO);
  }

  /** Stable code of the error, such as {@code QUEUE_FULL}. */
  public String reason() {
    return reason;
  }

  /** Whether the operation has taken effect. */
  public Applied applied() {
    return applied;
  }

  /** Time after which the same call may succeed. */
  public Optional<Duration> retryAfter() {
    return Optional.ofNullable(retryAfter);
  }

  /** Whether the same call may succeed later. */
  public boolean isRetryable() {
    return retryAfter != null || UNAVAILABLE.contains(reason);
  }

  /** Details, such as {@code address}, {@code field}, {@code limit} and {@code actual}. */
  public Map<String, String> metadata() {
    return metadata;
  }

  @Override
  public String getMessage() {
    return text() + " (" + reason + ")";
  }

  /** The text of the error without the code. */
  final String text() {
    return super.getMessage();
  }

  /** Whether the cause is likely to end by itself, so that the client retries the call. */
  boolean isTransient() {
    // A quota for messages in a second passes, and the broker says when. One for bytes does not.
    boolean mayPass = UNAVAILABLE.contains(reason) || reason.equals("QUOTA_EXCEEDED");
    return PASSING.contains(reason) || (mayPass && retryAfter != null);
  }

  MillraceException with(Applied changed) {
    return new MillraceException(reason, text(), changed, retryAfter, metadata, getCause());
  }

  /** Returns a copy with the stack trace of the calling thread, which is more useful to readers. */
  MillraceException here() {
    return new MillraceException(reason, text(), applied, retryAfter, metadata, this);
  }
}
