package dev.millrace.client;

import java.time.Duration;
import java.util.Objects;
import java.util.OptionalInt;
import java.util.concurrent.ThreadFactory;

/**
 * Settings of a {@link Worker}: {@code Work.concurrency(20).orderByKey()}. Each method returns a
 * new object.
 */
public final class Work {
  private static final Duration GRACE = Duration.ofSeconds(25);

  final int concurrency;
  final boolean isByKey;
  final Duration grace;
  final ThreadFactory threads;
  final OptionalInt prefetch;
  final String selector;

  private Work(
      int concurrency,
      boolean isByKey,
      Duration grace,
      ThreadFactory threads,
      OptionalInt prefetch,
      String selector) {
    this.concurrency = concurrency;
    this.isByKey = isByKey;
    this.grace = grace;
    this.threads = threads;
    this.prefetch = prefetch;
    this.selector = selector;
  }

  /** Handles this number of messages at the same time, each in a thread of its own. */
  public static Work concurrency(int messages) {
    if (messages < 1) {
      throw new IllegalArgumentException("concurrency " + messages + ": at least 1");
    }
    return new Work(
        messages, false, GRACE, Threads.daemons("millrace-worker"), OptionalInt.empty(), "");
  }

  /**
   * Handles messages with the same key one after the other, in order. Later messages may overtake
   * one that is retried. Workers in other processes are not taken into account.
   */
  public Work orderByKey() {
    return new Work(concurrency, true, grace, threads, prefetch, selector);
  }

  /**
   * Buffers this number of messages besides those that can begin at once; 0 for none. By default,
   * the worker buffers what it handles in 0.2 s, and returns that if a message has waited for 0.5
   * s.
   */
  public Work withPrefetch(int messages) {
    if (messages < 0) {
      throw new IllegalArgumentException("prefetch " + messages + ": at least 0");
    }
    return new Work(concurrency, isByKey, grace, threads, OptionalInt.of(messages), selector);
  }

  /** Takes only the messages that fulfil this condition. Needs feature level 5. */
  public Work withSelector(String condition) {
    return new Work(
        concurrency, isByKey, grace, threads, prefetch, Objects.requireNonNull(condition));
  }

  /** Time that running handlers have when the worker is closed. The default is 25 seconds. */
  public Work withGrace(Duration time) {
    return new Work(concurrency, isByKey, time, threads, prefetch, selector);
  }

  /**
   * Uses virtual threads. Suitable for hundreds of handlers that mostly wait. Not suitable for long
   * computations, because virtual threads are not preempted.
   */
  public Work onVirtualThreads() {
    return withThreads(Threads.virtual("millrace-worker"));
  }

  /** Uses threads of this factory, one for each message that is handled at the same time. */
  public Work withThreads(ThreadFactory factory) {
    return new Work(concurrency, isByKey, grace, factory, prefetch, selector);
  }
}
