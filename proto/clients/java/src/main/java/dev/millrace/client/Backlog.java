package dev.millrace.client;

import java.io.ByteArrayOutputStream;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeSet;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.zip.CRC32C;

/** Messages without an answer, in order, and the batches in which they are sent. */
final class Backlog {
  private static final int FRAME_MESSAGES_MAX = 10_000;
  private static final int FRAME_BATCHES_MAX = 256;
  private static final int FRAME_BYTES_MAX = 1 << 20;

  /**
   * A message of at least this size gets a batch of its own, because a broker refuses whole
   * batches.
   */
  private static final int ALONE_BYTES = 64 << 10;

  /** A message without an answer. */
  static final class Item {
    /** The length of the encoded message, followed by the message. */
    final byte[] record;

    final String key;

    /**
     * Whether the message has a dedup id. Repeats are recognised by it, not by the number of the
     * batch.
     */
    final boolean isNamed;

    /** Completed with the answer; null if the program does not wait for it. */
    final CompletableFuture<Receipt> receipt;

    /** Without a receipt: number of messages that its publisher was given before. */
    final long index;

    /** Null without tracing. */
    private final Tracing.SendSpan span;

    final long since = System.nanoTime();

    /** Whether the message gets a batch of its own. */
    boolean isAlone;

    Item(Message message, CompletableFuture<Receipt> receipt, long index, Tracing.SendSpan span) {
      Protocol.Message wire = message.withoutDeath().wire;
      WireWriter to = new WireWriter(wire.payload.length + 128);
      wire.write(to);
      to.number(to.size());
      record = to.toByteArray();
      key = Keys.name(wire);
      isNamed = !wire.dedupId.isEmpty();
      isAlone = isNamed || record.length >= ALONE_BYTES;
      this.receipt = receipt;
      this.index = index;
      this.span = span;
    }

    /** Whether the program has completed the receipt itself, as a cancel or a timeout does. */
    boolean isGivenUp() {
      return receipt != null && receipt.isDone();
    }

    /** Ends the span of the publish, if there is one. The error is null for a stored message. */
    void endSpan(MillraceException error) {
      if (span != null) {
        span.end(error);
      }
    }
  }

  /**
   * Messages that are stored either all or not at all. The broker recognises a repeated batch by
   * its number.
   */
  static final class Batch {
    final List<Item> items = new ArrayList<>();
    final long number;
    final long sentAt = System.nanoTime();
    int bytes;

    /** Whether an earlier attempt has an unknown outcome. */
    boolean isAttempted;

    private Batch(long number) {
      this.number = number;
    }

    /** A batch that was sent cannot change, so it stays if somebody waits for a part of it. */
    private boolean isGivenUp() {
      return items.stream().allMatch(Item::isGivenUp);
    }

    private void add(Item item) {
      items.add(item);
      bytes += item.record.length;
    }
  }

  /** The messages and bytes that the client may still send on a stream. */
  static final class Credit {
    private long messages;
    private long bytes;

    void add(Protocol.PublishCredit credit) {
      messages += credit.messages;
      bytes += credit.bytes;
    }

    private boolean pay(int messages, int bytes) {
      if (this.messages < messages || this.bytes < bytes) {
        return false;
      }
      this.messages -= messages;
      this.bytes -= bytes;
      return true;
    }
  }

  /** Messages that were never sent. */
  final ArrayDeque<Item> waiting = new ArrayDeque<>();

  /** Batches to repeat, in order of their numbers. */
  final ArrayDeque<Batch> again = new ArrayDeque<>();

  private final TreeSet<Long> undecided = new TreeSet<>();
  private long number;

  boolean isEmpty() {
    return waiting.isEmpty() && again.isEmpty();
  }

  void decided(Batch batch) {
    undecided.remove(batch.number);
  }

  void putBack(Collection<Batch> batches) {
    List<Batch> all = new ArrayList<>(again);
    all.addAll(batches);
    all.sort(Comparator.comparingLong(batch -> batch.number));
    again.clear();
    again.addAll(all);
  }

  /** Removes the messages that would be sent next, as long as their callers have given up. */
  void dropGivenUp(Consumer<List<Item>> dropped) {
    while (!again.isEmpty() && again.peek().isGivenUp()) {
      decided(again.peek());
      dropped.accept(again.poll().items);
    }
    while (!waiting.isEmpty() && waiting.peek().isGivenUp()) {
      dropped.accept(List.of(waiting.poll()));
    }
  }

  /**
   * Returns the batches for the next frame. Empty if there are no messages, or no credit is left.
   */
  List<Batch> next(Credit credit) {
    return again.isEmpty() ? fresh(credit) : old(credit);
  }

  private List<Batch> old(Credit credit) {
    List<Batch> batches = new ArrayList<>();
    int bytes = 0;
    while (!again.isEmpty() && batches.size() < FRAME_BATCHES_MAX) {
      Batch next = again.peek();
      boolean isFull = !batches.isEmpty() && bytes + next.bytes > FRAME_BYTES_MAX;
      boolean isDropped = !batches.isEmpty() && next.isGivenUp();
      if (isFull || isDropped || !credit.pay(next.items.size(), next.bytes)) {
        break;
      }
      bytes += next.bytes;
      batches.add(again.poll());
    }
    return batches;
  }

  private List<Batch> fresh(Credit credit) {
    List<Batch> batches = new ArrayList<>();
    // A batch has a single key, because the key determines the partition.
    Map<String, Batch> open = new HashMap<>();
    int bytes = 0;
    for (int count = 0; !waiting.isEmpty() && count < FRAME_MESSAGES_MAX; count++) {
      Item next = waiting.peek();
      Batch batch = next.isAlone ? null : open.get(next.key);
      boolean isFull =
          (count > 0 && bytes + next.record.length > FRAME_BYTES_MAX)
              || (batch == null && batches.size() == FRAME_BATCHES_MAX);
      if (isFull || (count > 0 && next.isGivenUp()) || !credit.pay(1, next.record.length)) {
        break;
      }
      bytes += next.record.length;
      if (batch == null) {
        batch = new Batch(number++);
        undecided.add(batch.number);
        batches.add(batch);
        if (next.isAlone) {
          // Later messages with this key must not join an earlier batch.
          open.remove(next.key);
        } else {
          open.put(next.key, batch);
        }
      }
      batch.add(waiting.poll());
    }
    return batches;
  }

  /** Converts a batch for the protocol. */
  Protocol.RecordBatch toWire(Batch batch, byte[] producer) {
    Protocol.RecordBatch wire = new Protocol.RecordBatch();
    wire.count = batch.items.size();
    wire.records = records(batch);
    CRC32C checksum = new CRC32C();
    checksum.update(wire.records);
    wire.crc32c = (int) checksum.getValue();
    if (!batch.items.getFirst().isNamed) {
      wire.producer = new Protocol.Producer();
      wire.producer.id = producer;
      wire.producer.sequence = batch.number;
      wire.producer.floor = undecided.first();
      if (batch.isAttempted) {
        wire.ageMs = TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - batch.sentAt);
      }
    }
    return wire;
  }

  private static byte[] records(Batch batch) {
    if (batch.items.size() == 1) {
      return batch.items.getFirst().record;
    }
    ByteArrayOutputStream records = new ByteArrayOutputStream(batch.bytes);
    batch.items.forEach(item -> records.writeBytes(item.record));
    return records.toByteArray();
  }
}
