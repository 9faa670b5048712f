package dev.millrace.client;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;

/** The lease of a message, and its settlement. */
final class Lease {
  final String tag;

  /** Size of the message, as it counts for the credit. */
  final int size;

  final long since = System.nanoTime();
  final CompletableFuture<Void> decided = new CompletableFuture<>();

  /** Number of log entries about the duration of the work. Only for the loop. */
  int reports;

  /** Whether a settlement was sent whose answer was lost. Only for the loop. */
  boolean isAttempted;

  /** Whether a commit was given the message, so that only its success accepts it. */
  volatile boolean isInCommit;

  /** Whether the last commit has failed for a temporary reason. */
  volatile boolean mayCommitLater;

  final Session session;

  /** Time from {@link #since} until the message expires; null if it never does. */
  final Duration timeLeft;

  /** Time from {@link #since} until the caller of a request has given up; null if unknown. */
  private final Duration deadline;

  private final AtomicReference<Verdict> verdict = new AtomicReference<>();
  private volatile boolean isBegun;
  private volatile boolean isLost;
  private volatile Runnable onLoss;
  private volatile boolean isCommitting;
  private volatile boolean isCommitted;

  /** The session has dropped the lease. This is no loss if a commit has ended it. */
  private volatile boolean isDropped;

  Lease(Protocol.Delivery wire, int size, Duration deadline, Session session) {
    tag = wire.tag;
    this.size = size;
    timeLeft = wire.timeLeft;
    this.deadline = deadline;
    this.session = session;
  }

  void settle(Verdict said) {
    if (!verdict.compareAndSet(null, said)) {
      throw new IllegalStateException("the message is settled already");
    }
    session.settle(this);
  }

  /** Releases the message unless it is settled. */
  void release() {
    settleIfOpen(Verdict.RELEASE);
  }

  void settleIfOpen(Verdict said) {
    if (verdict.compareAndSet(null, said)) {
      session.settle(this);
    }
  }

  /** The settlement; null if there is none yet. */
  Verdict verdict() {
    return verdict.get();
  }

  boolean isSettled() {
    return verdict.get() != null;
  }

  boolean hasExpired() {
    return timeLeft != null && System.nanoTime() - since >= Mailbox.nanos(timeLeft);
  }

  /** Time until the caller of a request has given up; null if that is not known. */
  Duration untilDeadline() {
    return deadline == null ? null : deadline.minusNanos(System.nanoTime() - since);
  }

  /** Whether the deadline of a request has passed before the end of its time to live. */
  boolean isPastDeadline() {
    return deadline != null && untilDeadline().isNegative() && !hasExpired();
  }

  boolean isBegun() {
    return isBegun;
  }

  void begin() {
    isBegun = true;
  }

  boolean isLost() {
    return isLost;
  }

  void beginCommit() {
    isCommitting = true;
  }

  void committed() {
    isCommitted = true;
    verdict.compareAndSet(null, Verdict.ACCEPT);
    session.settle(this);
  }

  boolean isCommitted() {
    return isCommitted;
  }

  void endCommit() {
    isCommitting = false;
    if (isDropped && !isLost) {
      lose();
    }
  }

  void lose() {
    isDropped = true;
    if (isCommitting || isCommitted) {
      return;
    }
    isLost = true;
    Runnable told = onLoss;
    if (told != null) {
      told.run();
    }
  }

  /** Sets a callback for the loss of the lease. It may run twice. */
  void onLoss(Runnable told) {
    onLoss = told;
    if (isLost) {
      told.run();
    }
  }
}
