package dev.millrace.client;

/** A member of a consumer group, which calls a {@link GroupHandler} until it is closed. */
public final class GroupReader implements AutoCloseable {
  private final Member member;

  GroupReader(Member member, FeatureLevel level) {
    this.member = member;
    Threads.daemons("millrace-group-join").newThread(() -> enter(level)).start();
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

  /** Waits for a broker, and starts the member if the cluster has groups. */
  private void enter(FeatureLevel level) {
    Backoff backoff = new Backoff();
    while (!member.ended.isDone()) {
      try {
        level.require(FeatureLevel.GROUPS, "a consumer group");
        member.start();
        return;
      } catch (MillraceException failure) {
        if (Member.isFinal(failure)) {
          member.stop(failure);
          return;
        }
        Waits.sleep(backoff.next(failure.retryAfter()));
      }
    }
  }
}
