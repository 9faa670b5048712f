package dev.millrace.client;

import java.util.List;

/** Some messages of a {@link Publisher} were not stored. */
public final class PublishException extends MillraceException {
  private static final long serialVersionUID = 1;

  @SuppressWarnings("serial") // The JDK's unmodifiable lists are serializable.
  private final List<MillraceException> failures;

  private final transient List<Refusal> refused;
  private final long count;

  PublishException(List<Refusal> refused, long count) {
    this(refused.getFirst().error(), refused, count);
  }

  private PublishException(MillraceException first, List<Refusal> refused, long count) {
    super(
        first.reason(),
        first.text() + (count > 1 ? ", and " + (count - 1) + " more" : ""),
        first.applied(),
        first.retryAfter().orElse(null),
        first.metadata(),
        first);
    failures = refused.stream().map(Refusal::error).toList();
    this.refused = List.copyOf(refused);
    this.count = count;
  }

  /** Number of messages that were not stored since the last flush. */
  public long count() {
    return count;
  }

  /** The first million of these messages, in the order of sending. */
  public List<Refusal> refused() {
    return refused == null ? List.of() : refused;
  }

  /** The errors of {@link #refused}. */
  public List<MillraceException> failures() {
    return failures;
  }
}
