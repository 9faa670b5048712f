package dev.millrace.client;

import java.lang.System.Logger;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * The client's own thread. All communication with brokers runs on it, one task after the other. So
 * its state needs no locks, and leases are extended even if the program's threads are busy. The
 * thread ends when there is nothing left to do.
 */
final class Loop implements Executor {
  private static final Logger LOG = System.getLogger("dev.millrace.client");
  private static final long IDLE_SECONDS = 5;

  private final ScheduledThreadPoolExecutor thread;

  Loop() {
    thread = new ScheduledThreadPoolExecutor(1, Own::new);
    thread.setKeepAliveTime(IDLE_SECONDS, TimeUnit.SECONDS);
    thread.allowCoreThreadTimeOut(true);
    thread.setRemoveOnCancelPolicy(true);
  }

  @Override
  public void execute(Runnable task) {
    thread.execute(logged(task));
  }

  /** The thread of a loop. */
  private static final class Own extends Thread {
    Own(Runnable task) {
      super(task, "millrace-client");
      setDaemon(true);
    }
  }

  /**
   * Whether the caller is the thread of a loop, as in callbacks of futures. Waiting for the client
   * there would never end.
   */
  static boolean isCurrent() {
    return Thread.currentThread() instanceof Own;
  }

  /** Runs a function on the loop's thread, and returns its result. */
  <T> CompletableFuture<T> ask(Callable<T> question) {
    CompletableFuture<T> answer = new CompletableFuture<>();
    execute(() -> {
      try {
        answer.complete(question.call());
      } catch (Exception failure) {
        answer.completeExceptionally(failure);
      }
    });
    return answer;
  }

  /**
   * Combines requests for a task: it runs once for all requests that were made before it starts.
   */
  Runnable gathered(Runnable task) {
    AtomicBoolean isDue = new AtomicBoolean();
    Runnable once =
        () -> {
          isDue.set(false);
          task.run();
        };
    return () -> {
      if (!isDue.get() && isDue.compareAndSet(false, true)) {
        execute(once);
      }
    };
  }

  Alarm alarm(Runnable task) {
    return new Alarm(task);
  }

  private static Runnable logged(Runnable task) {
    return () -> {
      try {
        task.run();
      } catch (RuntimeException defect) {
        LOG.log(Logger.Level.ERROR, "a defect of the Millrace client", defect);
      }
    };
  }

  /** Runs a task at a time that can be changed. Only for tasks of the loop. */
  final class Alarm {
    private final Runnable task;
    private Future<?> timer;
    private long at;

    private Alarm(Runnable task) {
      this.task = logged(task);
    }

    boolean isSet() {
      return timer != null;
    }

    /** Runs the task at this time of {@link System#nanoTime}, or earlier. */
    void notLaterThan(long nanoTime) {
      if (timer == null || at - nanoTime > 0) {
        cancel();
        at = nanoTime;
        long delay = Math.max(nanoTime - System.nanoTime(), 0);
        timer = thread.schedule(this::ring, delay, TimeUnit.NANOSECONDS);
      }
    }

    void after(long nanos) {
      cancel();
      notLaterThan(System.nanoTime() + nanos);
    }

    void cancel() {
      if (timer != null) {
        timer.cancel(false);
        timer = null;
      }
    }

    private void ring() {
      timer = null;
      task.run();
    }
  }
}
