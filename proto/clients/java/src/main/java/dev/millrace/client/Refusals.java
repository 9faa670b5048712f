package dev.millrace.client;

import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Optional;

/** Collects the messages of publishers that were not stored, until they are reported. */
final class Refusals {
  private static final int KEPT_MAX = 1_000_000;
  private static final long BYTES_MAX = 16 << 20;

  private final List<Refusal> kept = new ArrayList<>();
  private long count;
  private long bytes;

  boolean isEmpty() {
    return count == 0;
  }

  void add(Backlog.Item item, MillraceException error) {
    if (++count > KEPT_MAX) {
      return;
    }
    Optional<Message> message = Optional.empty();
    if (bytes < BYTES_MAX) {
      bytes += item.record.length;
      // The program may have reused its payload since it has sent the message.
      WireReader from = new WireReader(item.record);
      message = Optional.of(new Message(Protocol.Message.read(from, from.end())));
    }
    kept.add(new Refusal(item.index, error, message));
  }

  /** Hands the refusals over in the order of sending, and begins anew. */
  void moveTo(Refusals other) {
    kept.sort(Comparator.comparingLong(Refusal::index));
    other.kept.addAll(kept);
    other.count += count;
    kept.clear();
    count = 0;
    bytes = 0;
  }

  /** Throws a {@link PublishException} if there are any. */
  void report() {
    if (count > 0) {
      throw new PublishException(kept, count);
    }
  }
}
