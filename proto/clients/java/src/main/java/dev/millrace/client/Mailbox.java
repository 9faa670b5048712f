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

  /**
   * The state of the program at one moment.
   *
   * @param ended number of messages that it has finished
   * @param busyNanos mean time for which one of its slots has been in use
   * @param slots number of messages that it handles at the same time
   * @param free number of messages that it could begin now
   * @param buffered number of messages that it has not taken
   */
  record Pace(long ended, long busyNanos, int slots, int free, int buffered) {}

  private record Waiting<T>(T item, long since) {}

  private final ReentrantLock lock = new ReentrantLock();
  private final Condition changed = lock.newCondition();
  private final ArrayDeque<Waiting<T>> items = new ArrayDeque<>();
  private final Runnable wantsMore;
  private final Predicate<T> mayTake;
  private int low;
  private int takers;
  private long taken;
  private int slots = 1;
  private long busyNanos;
  private long busyAt = System.nanoTime();

  /** Whether the program has yet to get a message that it has asked for, though it may not wait. */
  private boolean isMissed = true;

  /** Messages that a batch lacks besides the one that is being taken. */
  private int alsoWanted;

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
        isMissed = true;
        wantsMore.run();
        return null;
      }
      isMissed = false;
      taken++;
      if (items.size() == low) {
        wantsMore.run();
      }
      return next.item;
    } finally {
      lock.unlock();
    }
  }

  /**
   * Waits for a message, and then at most for this time until there are {@code size}. Empty if the
   * mailbox has ended. Only one thread at a time may call it.
   */
  List<T> takeBatch(int size, long nanos) throws InterruptedException {
    List<T> batch = new ArrayList<>();
    lock.lockInterruptibly();
    try {
      alsoWanted = size - 1;
      T next = take(FOREVER);
      long since = System.nanoTime();
      while (next != null) {
        batch.add(next);
        alsoWanted--;
        next = batch.size() < size ? take(nanos - (System.nanoTime() - since)) : null;
      }
    } catch (InterruptedException interrupt) {
      // Messages that were taken must not be dropped, so their batch begins early.
      if (batch.isEmpty()) {
        throw interrupt;
      }
    } finally {
      alsoWanted = 0;
      isMissed = false;
      lock.unlock();
    }
    return batch;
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
    tick();
    takers++;
    slots = Math.max(slots, takers);
    wantsMore.run();
    try {
      long left = nanos;
      while (items.isEmpty() && !hasEnded && left > 0) {
        left = changed.awaitNanos(left);
      }
      return left;
    } finally {
      tick();
      takers--;
    }
  }

  private void tick() {
    long now = System.nanoTime();
    busyNanos += (now - busyAt) / slots * (slots - takers);
    busyAt = now;
  }

  private int free() {
    return Math.max(takers, isMissed ? 1 : 0) + alsoWanted;
  }

  /** Sets the number of threads that will take messages. */
  void expectTakers(int threads) {
    lock.lock();
    try {
      slots = threads;
    } finally {
      lock.unlock();
    }
  }

  /**
   * Time until the oldest message has waited for this long; {@link #FOREVER} if the program has
   * asked for all that are there.
   */
  long nanosUntilAge(long nanos) {
    lock.lock();
    try {
      return items.size() > free() ? items.peek().since + nanos - System.nanoTime() : FOREVER;
    } finally {
      lock.unlock();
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
        isMissed = false;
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

  /** Whether the program has asked for a message. */
  boolean isWanted() {
    lock.lock();
    try {
      return free() > 0;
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
      tick();
      return new Pace(taken - (slots - takers), busyNanos, slots, free(), items.size());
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
