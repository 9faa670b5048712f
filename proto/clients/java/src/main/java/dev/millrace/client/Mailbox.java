package dev.millrace.client;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Predicate;

/** The buffer for messages until threads of the program take them. */
final class Mailbox<T> {
  static final long FOREVER = Long.MAX_VALUE;

  /** Number of messages taken, and total time that the program has waited for messages. */
  record Pace(long taken, long idleNanos) {}

  private record Waiting<T>(T item, long since) {}

  private final ReentrantLock lock = new ReentrantLock();
  private final Condition changed = lock.newCondition();
  private final ArrayDeque<Waiting<T>> items = new ArrayDeque<>();
  private final Runnable wantsMore;
  private final Predicate<T> mayTake;
  private int low;
  private int takers;
  private long taken;
  private long idleNanos;
  private long idleSince;
  private boolean hasEnded;
  private MillraceException failure;

  /**
   * @param wantsMore called when few messages are left, or when the program waits for one
   * @param mayTake called with each message that leaves the buffer; false keeps it from the program
   */
  Mailbox(Runnable wantsMore, Predicate<T> mayTake) {
    this.wantsMore = wantsMore;
    this.mayTake = mayTake;
  }

  /**
   * Waits for the next message. Null if none arrives in time, or the mailbox has ended.
   *
   * @throws MillraceException the error with which the mailbox has ended
   */
  T take(long nanos) throws InterruptedException {
    lock.lockInterruptibly();
    try {
      Waiting<T> next = poll();
      long left = nanos;
      while (next == null && !hasEnded && left > 0) {
        left = await(left);
        next = poll();
      }
      if (next == null) {
        if (failure != null) {
          throw failure.here();
        }
        return null;
      }
      taken++;
      if (items.size() == low) {
        wantsMore.run();
      }
      return next.item;
    } finally {
      lock.unlock();
    }
  }

  private Waiting<T> poll() {
    Waiting<T> next = items.poll();
    while (next != null && !mayTake.test(next.item)) {
      next = items.poll();
    }
    return next;
  }

  /** Waits until there is a message or the mailbox has ended. Returns the time that is left. */
  private long await(long nanos) throws InterruptedException {
    if (takers == 0) {
      idleSince = System.nanoTime();
      wantsMore.run();
    }
    takers++;
    try {
      long left = nanos;
      while (items.isEmpty() && !hasEnded && left > 0) {
        left = changed.awaitNanos(left);
      }
      return left;
    } finally {
      takers--;
      if (takers == 0) {
        idleNanos += System.nanoTime() - idleSince;
      }
    }
  }

  void put(Collection<T> fresh) {
    lock.lock();
    try {
      long now = System.nanoTime();
      for (T item : fresh) {
        items.add(new Waiting<>(item, now));
        changed.signal();
      }
    } finally {
      lock.unlock();
    }
  }

  /**
   * Ends the mailbox. Once it is empty, callers of {@link #take} get the error, if there is one.
   */
  void end(MillraceException error) {
    lock.lock();
    try {
      if (!hasEnded) {
        hasEnded = true;
        failure = error;
        changed.signalAll();
      }
    } finally {
      lock.unlock();
    }
  }

  /** Removes messages that the program has not taken. */
  List<T> remove(Predicate<T> isUnwanted) {
    lock.lock();
    try {
      List<T> removed = new ArrayList<>();
      items.removeIf(waiting -> isUnwanted.test(waiting.item) && removed.add(waiting.item));
      return removed;
    } finally {
      lock.unlock();
    }
  }

  /** Removes messages that were buffered for this time, unless the program waits for messages. */
  List<T> removeOlderThan(long nanos) {
    lock.lock();
    try {
      List<T> removed = new ArrayList<>();
      long now = System.nanoTime();
      while (takers == 0 && !items.isEmpty() && now - items.peek().since > nanos) {
        removed.add(items.poll().item);
      }
      return removed;
    } finally {
      lock.unlock();
    }
  }

  /** Calls {@code wantsMore} when this many messages are left. */
  void callWhenLeft(int messages) {
    lock.lock();
    try {
      low = messages;
    } finally {
      lock.unlock();
    }
  }

  int size() {
    lock.lock();
    try {
      return items.size();
    } finally {
      lock.unlock();
    }
  }

  /** Whether the program waits for a message. */
  boolean isWanted() {
    lock.lock();
    try {
      return takers > 0;
    } finally {
      lock.unlock();
    }
  }

  /** Whether the mailbox is empty and has ended. */
  boolean isOver() {
    lock.lock();
    try {
      return hasEnded && items.isEmpty();
    } finally {
      lock.unlock();
    }
  }

  Pace pace() {
    lock.lock();
    try {
      long idle = takers > 0 ? System.nanoTime() - idleSince : 0;
      return new Pace(taken, idleNanos + idle);
    } finally {
      lock.unlock();
    }
  }

  /** Waits like {@link #take}. If the thread is interrupted, throws an unchecked exception. */
  T takeUnchecked(long nanos) {
    Waits.checkThread();
    try {
      return take(nanos);
    } catch (InterruptedException interrupt) {
      throw Waits.interrupted(Applied.NO);
    }
  }

  /** Converts a duration to nanoseconds for {@link #take}. */
  static long nanos(Duration wait) {
    try {
      return wait.toNanos();
    } catch (ArithmeticException centuries) {
      return TimeUnit.DAYS.toNanos(36_500);
    }
  }
}
