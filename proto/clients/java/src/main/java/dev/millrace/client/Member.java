package dev.millrace.client;

import dev.millrace.client.HeldPartitions.Partition;
import java.lang.System.Logger;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;

/**
 * Reads a topic as a member of a consumer group. A message is committed only after its handler has
 * succeeded, and a partition is released only while no handler of it runs.
 *
 * <p>Its state belongs to the loop. Other threads use {@link #start} and {@link #stop}.
 */
final class Member implements Stream.Listener<Protocol.SubscribeReply> {
  /** A commit waits for more handled messages for this long, or until there are so many. */
  private static final long COMMIT_NANOS = TimeUnit.MILLISECONDS.toNanos(50);

  private static final int COMMIT_MESSAGES = 64;

  /** Pause after a failure. It doubles with each further failure of the message. */
  private static final long PAUSE_NANOS = TimeUnit.MILLISECONDS.toNanos(100);

  private static final long PAUSE_NANOS_MAX = TimeUnit.SECONDS.toNanos(10);

  /** Time that handlers have after they were interrupted. */
  private static final long LAST_NANOS = TimeUnit.SECONDS.toNanos(1);

  /** Time limit for the last commit and for leaving the group. */
  private static final long LEAVE_NANOS = TimeUnit.SECONDS.toNanos(5);

  private enum Phase {
    READING,
    FINISHING,
    INTERRUPTED,
    LEAVING,
    ENDED
  }

  final CompletableFuture<Void> ended = new CompletableFuture<>();

  private final Connection connection;
  private final Protocol.SubscribeOpen opening;
  private final GroupHandler handler;
  private final GroupOptions options;
  private final ExecutorService threads;
  private final Set<Thread> handling = ConcurrentHashMap.newKeySet();
  private final HeldPartitions held = new HeldPartitions();
  private final Backoff backoff = new Backoff();
  private final Loop.Alarm reopening;
  private final Loop.Alarm silence;
  private final Loop.Alarm committing;
  private final Loop.Alarm phaseEnd;
  private Phase phase = Phase.READING;
  private MillraceException failure;
  private Stream<Protocol.SubscribeFrame, Protocol.SubscribeReply> stream;
  private int running;

  /** Number of messages since the last commit. */
  private int handled;

  /** Until this time, a stream that was heard shows that the member is in its group. */
  private long liveUntil;

  private boolean isHeard;
  private boolean hasLeft;

  /** Whether the member has begun to open streams, and no error was final. */
  private boolean isLinked;

  Member(
      Connection connection,
      Protocol.SubscribeOpen opening,
      GroupHandler handler,
      GroupOptions options) {
    this.connection = connection;
    this.opening = opening;
    this.handler = handler;
    this.options = options;
    threads = Executors.newFixedThreadPool(options.concurrency, Threads.daemons("millrace-group"));
    reopening = connection.loop().alarm(this::open);
    silence = connection.loop().alarm(this::checkSilence);
    committing = connection.loop().alarm(this::commit);
    phaseEnd = connection.loop().alarm(this::nextPhase);
  }

  void start() {
    connection.loop().execute(this::link);
  }

  /**
   * Begins no further handler, and then leaves.
   *
   * @param error why the reader fails; null if it is closed
   */
  void stop(MillraceException error) {
    connection.loop().execute(() -> finish(error));
  }

  boolean isHandlerThread() {
    return handling.contains(Thread.currentThread());
  }

  private void link() {
    if (phase == Phase.READING) {
      isLinked = true;
      open();
    }
  }

  private void finish(MillraceException error) {
    if (failure == null) {
      failure = error;
    }
    if (phase == Phase.READING) {
      phase = Phase.FINISHING;
      phaseEnd.after(Mailbox.nanos(options.grace));
    }
    advance();
  }

  /** Ends the reader without another stream. */
  private void unlink(MillraceException error) {
    isLinked = false;
    finish(error);
  }

  private void nextPhase() {
    if (phase == Phase.FINISHING) {
      phase = Phase.INTERRUPTED;
      threads.shutdownNow();
      phaseEnd.after(LAST_NANOS);
    } else if (phase == Phase.INTERRUPTED) {
      phase = Phase.LEAVING;
      phaseEnd.after(LEAVE_NANOS);
    } else {
      end();
    }
    advance();
  }

  private void end() {
    phase = Phase.ENDED;
    isLinked = false;
    drop();
    reopening.cancel();
    committing.cancel();
    phaseEnd.cancel();
    if (failure == null) {
      ended.complete(null);
    } else {
      String text = "the reader of " + opening.address + " has ended";
      Connection.LOG.log(Logger.Level.ERROR, text, failure);
      ended.completeExceptionally(failure);
    }
  }

  private void open() {
    // The leader of the first partition forwards what others lead.
    connection.routing().route(opening.address, 0, this::open);
  }

  private void open(Route route) {
    if (!isLinked) {
      return;
    }
    try {
      stream = connection.open(route, TopicReader.SUBSCRIBE, this);
    } catch (MillraceException error) {
      unlink(error);
      return;
    }
    stayLive();
    opening.attempt++;
    opening.held.clear();
    opening.held.addAll(held.dropWaiting());
    Protocol.SubscribeFrame frame = new Protocol.SubscribeFrame();
    frame.open = opening;
    stream.send(frame);
  }

  private void drop() {
    if (stream != null) {
      stream.cancel();
      stream = null;
    }
    silence.cancel();
    isHeard = false;
    hasLeft = false;
  }

  private void stayLive() {
    liveUntil = System.nanoTime() + options.sessionTimeout.toNanos() / 2;
    silence.notLaterThan(liveUntil);
  }

  private boolean isLive() {
    return System.nanoTime() - liveUntil < 0;
  }

  private void checkSilence() {
    if (isLive()) {
      silence.notLaterThan(liveUntil);
    } else {
      String text = "the server is silent";
      stream.fail(new MillraceException(MillraceException.CONNECTION_LOST, text, Applied.UNKNOWN));
    }
  }

  @Override
  public void heard(Protocol.SubscribeReply reply, int bytes) {
    if (!isLive()) {
      // The reply has waited for a suspended process. The alarm ends the stream.
      return;
    }
    stayLive();
    isHeard = true;
    backoff.reset();
    if (reply.opened != null) {
      commit();
    } else if (reply.assigned != null) {
      held.assign(reply.assigned);
    } else if (reply.revoke != null) {
      held.revoke(reply.revoke.partition);
    } else if (reply.messages != null) {
      reply.messages.messages.forEach(held::add);
    } else if (reply.ping != null && takesFrames()) {
      Protocol.SubscribeFrame frame = new Protocol.SubscribeFrame();
      frame.pong = new Protocol.Pong();
      stream.send(frame);
    } else if (reply.gap != null && reply.gap.missing != null) {
      TopicReader.logGap(opening.address, reply.gap.partition, reply.gap.missing);
    }
    advance();
  }

  @Override
  public void writable() {
    // Nothing to do: a member sends only small frames, and fewer than it receives messages.
  }

  @Override
  public void outdated() {
    if (!hasLeft) {
      drop();
      open();
    }
  }

  @Override
  public void ended(MillraceException error) {
    Stream<?, ?> last = stream;
    boolean isLast = error == null ? hasLeft : isFinal(error);
    drop();
    if (isLast) {
      unlink(error);
      return;
    }
    connection.failed(last, error);
    Optional<Duration> after = error == null ? Optional.empty() : error.retryAfter();
    connection.routing().again(reopening, last.route(), backoff.next(after));
  }

  /** Whether another stream cannot help. A member that was removed joins with the next one. */
  private static boolean isFinal(MillraceException error) {
    boolean isRemoved = error.reason().equals("REVISION_CONFLICT");
    return !error.isTransient() && !error.isRetryable() && !isRemoved;
  }

  private boolean takesFrames() {
    return isHeard && !hasLeft;
  }

  /** Sends the frames that are due, and begins the handlers that are possible. */
  private void advance() {
    boolean awaitsHandlers = phase == Phase.FINISHING || phase == Phase.INTERRUPTED;
    if (awaitsHandlers ? running == 0 : phase == Phase.LEAVING && !isLinked) {
      nextPhase();
      return;
    }
    if (!takesFrames()) {
      return;
    }
    held.release().forEach(stream::send);
    if (phase == Phase.LEAVING) {
      commit();
      Protocol.SubscribeFrame frame = new Protocol.SubscribeFrame();
      frame.leave = new Protocol.Leave();
      stream.send(frame);
      hasLeft = true;
    }
    // A process that was suspended may have lost its partitions.
    while (phase == Phase.READING && running < options.concurrency && isLive()) {
      Partition partition = held.begin();
      if (partition == null) {
        return;
      }
      running++;
      Event event = partition.begun;
      event.member = opening;
      event.epoch = partition.epoch;
      threads.execute(() -> work(partition, event));
    }
  }

  private void commit() {
    committing.cancel();
    handled = 0;
    if (takesFrames()) {
      Protocol.SubscribeFrame frame = new Protocol.SubscribeFrame();
      frame.commit = held.commit();
      if (!frame.commit.cursors.isEmpty()) {
        stream.send(frame);
      }
    }
  }

  /** Runs on a thread for handlers. */
  private void work(Partition partition, Event event) {
    handling.add(Thread.currentThread());
    Throwable thrown = call(event);
    connection.loop().execute(() -> settle(partition, thrown));
  }

  /** Calls the handler, and returns why it has failed; null if it has not. */
  private Throwable call(Event event) {
    event.isInCommit = false;
    event.mayCommitLater = false;
    try {
      handler.handle(event);
      return Endings.ofReturn(Thread.interrupted(), event.isInCommit && !event.isCommitted);
    } catch (Throwable thrown) { // One message must not end the work on other partitions.
      return thrown;
    }
  }

  private void settle(Partition partition, Throwable thrown) {
    running--;
    partition.isRunning = false;
    // The result of a handler that was interrupted says nothing about the message.
    if (phase == Phase.READING || phase == Phase.FINISHING) {
      if (thrown == null) {
        succeed(partition);
      } else if (partition.begun.isCommitted) {
        String line = "a handler of " + opening.address + " failed after its commit";
        Connection.LOG.log(Logger.Level.ERROR, line, thrown);
        succeed(partition);
      } else if (partition.begun.mayCommitLater) {
        String line = "a message of " + opening.address + " waits for its commit: ";
        Connection.LOG.log(Logger.Level.WARNING, line + Endings.describe(thrown));
        pause(partition, Commit.REFUSAL_PAUSE.toNanos());
      } else {
        repeat(partition, thrown);
      }
    }
    advance();
  }

  private void succeed(Partition partition) {
    held.succeed(partition);
    handled++;
    // The broker sends more only after a commit.
    if (partition.waiting.isEmpty() || handled >= COMMIT_MESSAGES) {
      commit();
    } else {
      committing.notLaterThan(System.nanoTime() + COMMIT_NANOS);
    }
  }

  /** Gives a failed message another turn after a pause, or ends the reader. */
  private void repeat(Partition partition, Throwable thrown) {
    long offset = partition.begun.offset();
    String place = "offset " + offset + " of partition " + partition.number;
    String line = "a message of " + opening.address + " failed: " + place;
    Connection.LOG.log(Logger.Level.ERROR, line, thrown);
    long pause = Math.min(PAUSE_NANOS << Math.min(partition.failures, 10), PAUSE_NANOS_MAX);
    partition.failures++;
    if (partition.failures == options.attemptsMax) {
      String text =
          "the handler has failed "
              + partition.failures
              + " times with "
              + place
              + ": "
              + Endings.describe(thrown);
      Map<String, String> facts =
          Map.of("partition", String.valueOf(partition.number), "offset", String.valueOf(offset));
      String reason = MillraceException.HANDLER_FAILED;
      finish(new MillraceException(reason, text, Applied.NO, null, facts, thrown));
      return;
    }
    pause(partition, pause);
  }

  private void pause(Partition partition, long nanos) {
    partition.isPaused = true;
    connection.loop().alarm(() -> resume(partition)).after(nanos);
  }

  private void resume(Partition partition) {
    partition.isPaused = false;
    held.queue(partition);
    advance();
  }
}
