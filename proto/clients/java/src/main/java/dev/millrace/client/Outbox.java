package dev.millrace.client;

import io.grpc.MethodDescriptor;
import io.grpc.MethodDescriptor.MethodType;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.ReentrantLock;

/**
 * Publishes messages to one address over one stream at a time. Repeats unanswered batches with the
 * same numbers.
 *
 * <p>Threads of the program use {@link #add}, {@link #flush} and the fields that the lock protects.
 * All other methods and fields belong to the loop.
 */
final class Outbox implements Stream.Listener<Protocol.PublishReply> {
  static final MethodDescriptor<
          Wire.Sized<Protocol.PublishFrame>, Wire.Sized<Protocol.PublishReply>>
      PUBLISH =
          Wire.method(
              MethodType.BIDI_STREAMING,
              "Publisher/PublishStream",
              Protocol.PublishFrame::read,
              Protocol.PublishReply::read);

  /** Size of the buffer for messages without an answer. Publishing waits while it is full. */
  private static final long ROOM_BYTES = 16 << 20;

  /** Estimated overhead of a message in this buffer. */
  private static final int ITEM_COST_BYTES = 256;

  private static final int FRAMES_IN_FLIGHT_MAX = 64;

  /** Time for which a stream without messages stays open. */
  private static final long IDLE_NANOS = TimeUnit.SECONDS.toNanos(10);

  private final Connection connection;
  private final FeatureLevel level;
  private final String address;
  private final Integer partition;
  private final Duration timeout;

  /**
   * The client's set of outboxes with unanswered messages or unreported errors. This outbox adds
   * and removes itself.
   */
  private final Collection<Outbox> busy;

  /** Null without tracing. */
  private final Tracing tracing;

  private final byte[] producer;
  private final Runnable changed;

  private final ReentrantLock lock = new ReentrantLock();
  private final Condition freed = lock.newCondition();
  private final List<Backlog.Item> added = new ArrayList<>();
  private final Refusals refusals = new Refusals();
  private long room = ROOM_BYTES;
  private long undecided;

  private final Backlog backlog = new Backlog();
  private final Map<Long, List<Backlog.Batch>> sent = new HashMap<>();
  private final Backoff backoff = new Backoff();
  private final Loop.Alarm reopening;
  private final Loop.Alarm leaving;
  private Stream<Protocol.PublishFrame, Protocol.PublishReply> stream;

  /**
   * State of the stream: the number of frames sent, the credit, and whether it accepts more frames.
   */
  private long sequence;

  private Backlog.Credit credit = new Backlog.Credit();
  private boolean isDraining;
  private boolean hasDecided;

  /** Whether another stream takes over as soon as all frames on this one are answered. */
  private boolean isOutdated;

  /** The route of the stream, or of the last one. */
  private Route route;

  private boolean isChoosing;

  /**
   * The first transient refusal on the stream; later ones only keep the order. All other messages
   * wait for the next stream.
   */
  private MillraceException refusal;

  /**
   * @param partition partition for all messages, regardless of their keys; null if the broker
   *     chooses one for each message
   */
  Outbox(
      Connection connection,
      FeatureLevel level,
      String address,
      Integer partition,
      ClientOptions options,
      Collection<Outbox> busy) {
    this.level = level;
    this.partition = partition;
    this.connection = connection;
    this.address = address;
    timeout = options.timeout;
    tracing = options.tracing;
    this.busy = busy;
    UUID id = UUID.randomUUID();
    producer =
        ByteBuffer.allocate(16)
            .putLong(id.getMostSignificantBits())
            .putLong(id.getLeastSignificantBits())
            .array();
    changed = connection.loop().gathered(this::work);
    reopening = connection.loop().alarm(this::work);
    leaving = connection.loop().alarm(this::leave);
  }

  /**
   * Adds a message to the buffer. Waits while the buffer is full, except in callbacks on the loop.
   */
  void add(Message given, CompletableFuture<Receipt> receipt, long index)
      throws InterruptedException {
    Message message = given.scheduled();
    level.check(
        partition == null ? FeatureLevel.newerField(message.wire) : "the choice of a partition");
    if (tracing == null) {
      add(new Backlog.Item(message, receipt, index, null));
      return;
    }
    Tracing.SendSpan span = tracing.send(address);
    Message traced =
        message.traceparent().isEmpty() ? message.withTraceparent(span.traceparent()) : message;
    try {
      add(new Backlog.Item(traced, receipt, index, span));
    } catch (InterruptedException interrupt) {
      span.end(interrupt);
      throw interrupt;
    }
  }

  private void add(Backlog.Item item) throws InterruptedException {
    lock.lockInterruptibly();
    try {
      while (room <= 0 && !Loop.isCurrent()) {
        freed.await();
      }
      room -= item.record.length + ITEM_COST_BYTES;
      undecided++;
      busy.add(this);
      added.add(item);
    } finally {
      lock.unlock();
    }
    changed.run();
  }

  /**
   * Waits until all messages are answered, at most for this time.
   *
   * @param into gets each message that was not stored and whose sender did not wait
   */
  void flush(long nanos, Refusals into) throws InterruptedException {
    Waits.checkThread();
    lock.lockInterruptibly();
    try {
      long left = nanos;
      while (undecided > 0 && left > 0) {
        left = freed.awaitNanos(left);
      }
      refusals.moveTo(into);
      if (undecided == 0) {
        busy.remove(this);
      }
    } finally {
      lock.unlock();
    }
  }

  private boolean hasWork() {
    return !backlog.isEmpty() || !sent.isEmpty();
  }

  /** Sends waiting messages, and opens a stream if there is none. */
  private void work() {
    lock.lock();
    try {
      backlog.waiting.addAll(added);
      added.clear();
    } finally {
      lock.unlock();
    }
    if (stream == null) {
      if (!reopening.isSet() && hasWork()) {
        open();
      }
      return;
    }
    while (!stream.isFull() && !isDraining && !isOutdated && sent.size() < FRAMES_IN_FLIGHT_MAX) {
      backlog.dropGivenUp(this::drop);
      List<Backlog.Batch> batches = backlog.next(credit);
      if (batches.isEmpty()) {
        break;
      }
      send(batches);
    }
    if (isDraining && sent.isEmpty()) {
      Stream<?, ?> drained = stream;
      drained.cancel();
      ended(null);
      return;
    }
    if (isOutdated && sent.isEmpty()) {
      stream.cancel();
      stream = null;
      leaving.cancel();
      if (hasWork()) {
        open();
      }
      return;
    }
    if (hasWork()) {
      leaving.cancel();
    } else if (!leaving.isSet()) {
      leaving.after(IDLE_NANOS);
    }
  }

  private void open() {
    if (stream == null && !isChoosing) {
      isChoosing = true;
      // The leader of the first partition forwards what others lead.
      connection.routing().route(address, partition == null ? 0 : partition, this::open);
    }
  }

  private void open(Route chosen) {
    isChoosing = false;
    route = chosen;
    isOutdated = false;
    sequence = 0;
    credit = new Backlog.Credit();
    isDraining = false;
    hasDecided = false;
    refusal = null;
    try {
      stream = connection.open(route, PUBLISH, this);
    } catch (MillraceException failure) {
      lost(null, failure);
    }
  }

  /** Closes the stream, because nothing was published for a while. */
  private void leave() {
    if (stream != null && !hasWork()) {
      stream.cancel();
      stream = null;
    }
  }

  private void send(List<Backlog.Batch> batches) {
    Protocol.PublishFrame frame = new Protocol.PublishFrame();
    frame.sequence = ++sequence;
    frame.address = address;
    frame.partition = partition;
    frame.ignoreKeys = partition != null;
    int bytes = 256;
    for (Backlog.Batch batch : batches) {
      frame.batches.add(backlog.toWire(batch, producer));
      bytes += batch.bytes + 64;
    }
    sent.put(sequence, batches);
    stream.send(frame, bytes);
  }

  @Override
  public void heard(Protocol.PublishReply reply, int bytes) {
    if (reply.credit != null) {
      credit.add(reply.credit);
    } else if (reply.drain != null) {
      isDraining = true;
    } else if (reply.decision != null) {
      hasDecided = true;
      decide(reply.decision);
    }
    work();
  }

  @Override
  public void writable() {
    work();
  }

  private void decide(Protocol.PublishDecision decision) {
    List<Backlog.Batch> batches = sent.get(decision.sequence);
    if (batches == null || batches.size() != decision.results.size()) {
      throw new IllegalArgumentException("a decision does not fit its frame");
    }
    sent.remove(decision.sequence);
    for (int place = 0; place < batches.size(); place++) {
      Protocol.PublishResult result = decision.results.get(place);
      if (result.acknowledged != null) {
        acknowledged(batches.get(place), result.acknowledged);
      } else {
        refused(batches.get(place), Wire.exception(result.refused));
      }
    }
  }

  private void acknowledged(Backlog.Batch batch, Protocol.Acknowledgement stored) {
    backlog.decided(batch);
    boolean isSynced = stored.durability == Protocol.Durability.MAJORITY_SYNCED;
    for (int place = 0; place < batch.items.size(); place++) {
      batch.items.get(place).endSpan(null);
      CompletableFuture<Receipt> receipt = batch.items.get(place).receipt;
      if (receipt != null) {
        OptionalLong offset =
            stored.offsets == null
                ? OptionalLong.empty()
                : OptionalLong.of(stored.offsets.first + place);
        Receipt made =
            new Receipt(stored.partition, offset, isSynced, stored.replicas, stored.duplicate);
        ReceiptOrigins.note(made, address);
        receipt.complete(made);
      }
    }
    free(batch.items, null);
  }

  private void refused(Backlog.Batch batch, MillraceException error) {
    String reason = error.reason();
    boolean isFault = reason.equals("INVALID_ARGUMENT") || reason.equals("MESSAGE_TOO_LARGE");
    if (error.isTransient() && !isLate(batch.items.getFirst())) {
      // Send nothing more on this stream, so that later messages cannot overtake this batch.
      isDraining = true;
      refusal = refusal == null ? error : refusal;
      batch.isAttempted |= error.applied() != Applied.NO;
      backlog.putBack(List.of(batch));
    } else if (isFault && batch.items.size() > 1 && !batch.isAttempted) {
      // Only some of the messages are invalid. Send each one alone to find them.
      backlog.decided(batch);
      for (int place = batch.items.size() - 1; place >= 0; place--) {
        Backlog.Item item = batch.items.get(place);
        item.isAlone = true;
        backlog.waiting.addFirst(item);
      }
    } else {
      fail(batch, error);
    }
  }

  private boolean isLate(Backlog.Item item) {
    return System.nanoTime() - item.since > Mailbox.nanos(timeout);
  }

  private void drop(List<Backlog.Item> items) {
    String text = "the caller has given up";
    fail(items, new MillraceException(MillraceException.NO_ANSWER, text, Applied.UNKNOWN));
  }

  private void fail(Backlog.Batch batch, MillraceException error) {
    backlog.decided(batch);
    fail(batch.items, batch.isAttempted ? error.with(Applied.UNKNOWN) : error);
  }

  private void fail(Collection<Backlog.Item> items, MillraceException error) {
    for (Backlog.Item item : items) {
      item.endSpan(error);
      if (item.receipt != null) {
        item.receipt.completeExceptionally(error);
      }
    }
    free(items, error);
  }

  /** Removes messages from the buffer. Stores the error for those whose senders do not wait. */
  private void free(Collection<Backlog.Item> items, MillraceException error) {
    lock.lock();
    try {
      for (Backlog.Item item : items) {
        room += item.record.length + ITEM_COST_BYTES;
        if (error != null && item.receipt == null) {
          refusals.add(item, error);
        }
      }
      undecided -= items.size();
      if (undecided == 0 && refusals.isEmpty()) {
        busy.remove(this);
      }
      if (room > 0 || undecided == 0) {
        freed.signalAll();
      }
    } finally {
      lock.unlock();
    }
  }

  @Override
  public void outdated() {
    isOutdated = true;
    work();
  }

  @Override
  public void ended(MillraceException error) {
    Stream<?, ?> last = stream;
    stream = null;
    leaving.cancel();
    if (hasDecided) {
      backoff.reset();
    }
    lost(last, error);
    if (hasWork()) {
      MillraceException cause = cause(error);
      Optional<Duration> after = cause == null ? Optional.empty() : cause.retryAfter();
      connection.routing().again(reopening, route, backoff.next(after));
    }
  }

  /** Why a stream has ended. After any refusal, the broker ends it with NOT_LEADER. */
  private MillraceException cause(MillraceException error) {
    boolean isCut = error == null || error.reason().equals("NOT_LEADER");
    return isCut && refusal != null ? refusal : error;
  }

  /** Prepares unanswered messages for the next stream, or fails them. */
  private void lost(Stream<?, ?> last, MillraceException error) {
    List<Backlog.Batch> unanswered = new ArrayList<>();
    sent.values().forEach(unanswered::addAll);
    sent.clear();
    if (error != null && !error.isTransient()) {
      for (Backlog.Batch batch : unanswered) {
        // The broker may still store batches that were in flight when the client closed.
        batch.isAttempted |= error.reason().equals(MillraceException.CLOSED);
      }
      unanswered.addAll(backlog.again);
      backlog.again.clear();
      List<Backlog.Item> waiting = List.copyOf(backlog.waiting);
      backlog.waiting.clear();
      unanswered.forEach(batch -> fail(batch, error));
      fail(waiting, error);
      return;
    }
    for (Backlog.Batch batch : unanswered) {
      batch.isAttempted |= error == null || error.applied() != Applied.NO;
    }
    backlog.putBack(unanswered);
    backlog.dropGivenUp(this::drop);
    if (error != null || isDraining) {
      connection.failed(last, cause(error));
    }
    if (error != null) {
      giveUp(error.with(Applied.NO));
    }
  }

  /** Fails messages that no server has accepted within the time limit. */
  private void giveUp(MillraceException error) {
    while (!backlog.again.isEmpty() && isLate(backlog.again.peek().items.getFirst())) {
      fail(backlog.again.poll(), error);
    }
    ArrayDeque<Backlog.Item> waiting = backlog.waiting;
    while (!waiting.isEmpty() && isLate(waiting.peek())) {
      fail(List.of(waiting.poll()), error);
    }
  }
}
