package dev.millrace.client;

import java.time.Instant;

/** A message that was read from a topic. */
public final class Event extends Message {
  /** The group's member that has read the message; null outside of a group. */
  Protocol.SubscribeOpen member;

  int epoch;
  volatile boolean isCommitted;

  /** Whether a commit was given the message, so that only its success moves the cursor. */
  volatile boolean isInCommit;

  /** Whether the last commit has failed for a temporary reason. */
  volatile boolean mayCommitLater;

  private final Protocol.StreamMessage stored;

  Event(Protocol.StreamMessage stored) {
    super(stored.message == null ? new Protocol.Message() : stored.message);
    this.stored = stored;
  }

  /** Partition of the message. */
  public int partition() {
    return stored.partition;
  }

  /** Offset of the message in its partition. */
  public long offset() {
    return stored.offset;
  }

  /** Time at which the topic received the message. */
  public Instant storedAt() {
    return stored.storedAt == null ? Instant.EPOCH : stored.storedAt;
  }
}
