package dev.millrace.client;

import java.lang.System.Logger;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.ReentrantLock;

/** Passes the messages of a queue to a handler, until the worker is closed. */
public final class Worker implements AutoCloseable {
  private static final Duration LAST_MOMENT = Duration.ofSeconds(1);

  private final Session session;
  private final BatchHandler handler;
  private final Work options;

  /** Null if the handler takes single messages. */
  private final Batches batches;

  /** Held while a batch is filled, so that idle threads do not split it. */
  private final ReentrantLock filling = new ReentrantLock();

  private final Turns turns;
  private final List<Thread> threads = new ArrayList<>();
  private final CountDownLatch working;
  private final Set<Task> tasks = ConcurrentHashMap.newKeySet();
  private final CompletableFuture<Void> ended = new CompletableFuture<>();
  private final AtomicBoolean isClosing = new AtomicBoolean();

  record Batches(int size, long waitNanos) {}

  Worker(Session session, BatchHandler handler, Work options, Batches batches) {
    this.batches = batches;
    this.session = session;
    this.handler = handler;
    this.options = options;
    turns = new Turns(session.mailbox, options.concurrency);
    working = new CountDownLatch(options.concurrency);
    for (int place = 0; place < options.concurrency; place++) {
      threads.add(options.threads.newThread(this::run));
    }
    threads.forEach(Thread::start);
  }

  /**
   * Waits until the worker has ended.
   *
   * @throws MillraceException if the queue cannot be consumed, or the thread is interrupted
   */
  public void join() {
    Waits.get(ended);
  }

  /**
   * Takes no more messages, waits for running handlers, interrupts them after the time limit, and
   * returns all other messages to the queue. Waits until this is done, unless a handler calls it.
   */
  @Override
  public void close() {
    end();
    if (!threads.contains(Thread.currentThread())) {
      // Errors of the worker were already reported.
      Waits.get(ended.handle((done, failure) -> null));
    }
  }

  private void end() {
    if (isClosing.compareAndSet(false, true)) {
      turns.stop();
      Thread closer = new Thread(this::finish, "millrace-worker-end");
      closer.setDaemon(true);
      closer.start();
    }
  }

  private void finish() {
    CompletableFuture<Void> stopped = session.stop();
    try {
      if (!working.await(Mailbox.nanos(options.grace), TimeUnit.NANOSECONDS)) {
        tasks.forEach(Task::stop);
        working.await(LAST_MOMENT.toNanos(), TimeUnit.NANOSECONDS);
      }
      stopped.get();
      session.close().get();
      ended.complete(null);
    } catch (Exception defect) {
      ended.completeExceptionally(defect);
    }
  }

  /** Takes messages and handles them, one after the other. */
  private void run() {
    try {
      for (List<Delivery> next = take(); !next.isEmpty(); ) {
        work(next);
        Delivery behind = turns.next(Keys.name(next.getFirst().wire));
        next = behind == null ? take() : List.of(behind);
      }
    } catch (MillraceException failure) {
      if (ended.completeExceptionally(failure)) {
        String text = "the worker of " + session.address + " has ended";
        Connection.LOG.log(Logger.Level.ERROR, text, failure);
      }
    } finally {
      working.countDown();
      if (working.getCount() == 0) {
        end();
      }
    }
  }

  /** Empty if there will be no more messages. */
  private List<Delivery> take() {
    while (true) {
      try {
        if (batches != null) {
          return fill();
        }
        Delivery next = options.isByKey ? turns.take() : session.mailbox.take(Mailbox.FOREVER);
        return next == null ? List.of() : List.of(next);
      } catch (InterruptedException late) {
        // The interrupt was meant for a handler that has ended. Only closing ends the worker.
      }
    }
  }

  private List<Delivery> fill() throws InterruptedException {
    filling.lockInterruptibly();
    try {
      List<Delivery> batch = session.mailbox.takeBatch(batches.size(), batches.waitNanos());
      if (isClosing.get()) {
        batch.forEach(delivery -> delivery.lease.release());
        return List.of();
      }
      return batch;
    } finally {
      filling.unlock();
    }
  }

  private void work(List<Delivery> batch) {
    Task task = new Task(Thread.currentThread());
    tasks.add(task);
    if (batches == null) {
      batch.getFirst().lease.onLoss(task::stop);
    }
    Throwable failure = null;
    try {
      handler.handle(batch);
    } catch (Throwable thrown) { // One message must not end the work on others.
      failure = thrown;
    }
    tasks.remove(task);
    boolean wasStopped = task.end();
    boolean wasInterrupted = Thread.interrupted();
    // One refusal ends the handler for all messages of its batch.
    boolean isLater = false;
    for (Delivery delivery : batch) {
      isLater |= delivery.lease.mayCommitLater && !delivery.lease.isCommitted();
    }
    for (Delivery delivery : batch) {
      delivery.lease.mayCommitLater = isLater;
      settle(delivery, failure, wasStopped, wasInterrupted);
    }
  }

  private void settle(
      Delivery delivery, Throwable failure, boolean wasStopped, boolean wasInterrupted) {
    Lease lease = delivery.lease;
    if (lease.isLost()) {
      return;
    }
    if (wasStopped) {
      // The result of a handler that the worker has interrupted says nothing about the message.
      lease.release();
    } else if (!lease.isSettled()) {
      Throwable why =
          failure == null ? Endings.ofReturn(wasInterrupted, lease.isInCommit) : failure;
      // Another thread may settle the message meanwhile.
      lease.settleIfOpen(verdict(delivery, why));
    } else if (failure != null) {
      String text = "a handler of " + session.address + " failed after its message was settled";
      Connection.LOG.log(Logger.Level.ERROR, text, failure);
    }
  }

  private Verdict verdict(Delivery delivery, Throwable failure) {
    if (failure == null) {
      return Verdict.ACCEPT;
    } else if (failure instanceof Reject) {
      return Verdict.reject(failure.getMessage());
    } else if (failure instanceof Retry retry) {
      return Verdict.retry(retry.delay().orElse(null), retry.getMessage());
    } else if (delivery.lease.mayCommitLater) {
      String text = "a message of " + session.address + " waits for its commit: ";
      Connection.LOG.log(Logger.Level.WARNING, text + Endings.describe(failure));
      return Verdict.release(Commit.REFUSAL_PAUSE);
    }
    String text = "a message of " + session.address + " failed: offset " + delivery.offset();
    Connection.LOG.log(Logger.Level.ERROR, text, failure);
    return Verdict.retry(null, Endings.describe(failure));
  }

  /** A running handler, whose thread is interrupted when it should stop. */
  private static final class Task {
    private final Thread thread;
    private boolean isStopped;
    private boolean hasEnded;

    Task(Thread thread) {
      this.thread = thread;
    }

    synchronized void stop() {
      if (!hasEnded) {
        isStopped = true;
        thread.interrupt();
      }
    }

    /** Ends the task, and returns whether it was stopped. No interrupt follows. */
    synchronized boolean end() {
      hasEnded = true;
      return isStopped;
    }
  }

  /** Distributes messages so that messages with the same key are handled one after the other. */
  private static final class Turns {
    /**
     * Upper bound for the messages that wait for an earlier one with the same key, per thread.
     * Other consumers can handle the rest.
     */
    private static final int BEHIND_MAX = 10;

    private final Mailbox<Delivery> mailbox;
    private final int behindMax;

    /** Locked while a message is taken and its key is checked, so that messages stay in order. */
    private final ReentrantLock taking = new ReentrantLock();

    private final ReentrantLock lock = new ReentrantLock();
    private final Condition fewer = lock.newCondition();

    /** For each key that is being handled, the messages that wait for it. */
    private final Map<String, ArrayDeque<Delivery>> behind = new HashMap<>();

    private int waiting;
    private boolean isStopping;

    Turns(Mailbox<Delivery> mailbox, int places) {
      this.mailbox = mailbox;
      behindMax = BEHIND_MAX * places;
    }

    /** Takes the next message whose key is not being handled. Null if there will be none. */
    Delivery take() throws InterruptedException {
      taking.lockInterruptibly();
      try {
        while (true) {
          awaitRoom();
          Delivery next = mailbox.take(Mailbox.FOREVER);
          if (next == null || Keys.name(next.wire).isEmpty() || begin(next)) {
            return next;
          }
        }
      } finally {
        taking.unlock();
      }
    }

    private void awaitRoom() throws InterruptedException {
      lock.lockInterruptibly();
      try {
        while (waiting >= behindMax && !isStopping) {
          fewer.await();
        }
      } finally {
        lock.unlock();
      }
    }

    /** Returns whether the message can be handled now. Otherwise it waits for its key. */
    private boolean begin(Delivery delivery) {
      lock.lock();
      try {
        String key = Keys.name(delivery.wire);
        ArrayDeque<Delivery> before = behind.get(key);
        if (before == null) {
          behind.put(key, new ArrayDeque<>());
          return true;
        }
        if (isStopping) {
          delivery.lease.release();
        } else {
          before.add(delivery);
          waiting++;
        }
        return false;
      } finally {
        lock.unlock();
      }
    }

    /**
     * Returns the next message with this key, after the previous one was handled; null if there is
     * none.
     */
    Delivery next(String key) {
      lock.lock();
      try {
        ArrayDeque<Delivery> before = behind.get(key);
        Delivery next = before == null ? null : before.poll();
        if (next == null) {
          behind.remove(key);
          return null;
        }
        waiting--;
        fewer.signal();
        return next;
      } finally {
        lock.unlock();
      }
    }

    /** Releases all waiting messages. */
    void stop() {
      lock.lock();
      try {
        isStopping = true;
        for (ArrayDeque<Delivery> before : behind.values()) {
          before.forEach(delivery -> delivery.lease.release());
          before.clear();
        }
        waiting = 0;
        fewer.signalAll();
      } finally {
        lock.unlock();
      }
    }
  }
}
