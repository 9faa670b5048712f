package dev.millrace.client;

/** A member of a consumer group, which calls a {@link GroupHandler} until it is closed. */
public final class GroupReader implements AutoCloseable {
  private final Member member;

  GroupReader(Member member, FeatureLevel level) {
    this.member = member;
    level.requireLater(FeatureLevel.GROUPS, "a consumer group", member.ended, this::enter);
  }

  /**
   * Waits until the reader has ended.
   *
   * @throws MillraceException if the topic cannot be read, the handler has failed too often with a
   *     message, or the thread is interrupted
   */
  public void join() {
    Waits.get(member.ended);
  }

  /**
   * Begins no more handlers, waits for running ones, and interrupts them after the time limit. Then
   * commits and leaves the group, so that the next owner begins with the first message that was not
   * handled. Waits until this is done, unless a handler calls it.
   */
  @Override
  public void close() {
    member.stop(null);
    if (!member.isHandlerThread()) {
      // Errors of the reader were already reported.
      Waits.get(member.ended.handle((done, failure) -> null));
    }
  }

  private void enter(MillraceException failure) {
    if (failure == null) {
      member.start();
    } else {
      member.stop(failure);
    }
  }
}
