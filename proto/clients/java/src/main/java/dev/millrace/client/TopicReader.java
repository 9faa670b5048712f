package dev.millrace.client;

import io.grpc.MethodDescriptor;
import io.grpc.MethodDescriptor.MethodType;
import java.lang.System.Logger;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.TreeMap;

/**
 * Reads a topic. After a lost connection, each partition continues at its last offset.
 *
 * <p>Its state belongs to the loop. Threads of the program use the mailbox and {@link #stop}.
 */
final class TopicReader implements Stream.Listener<Protocol.SubscribeReply> {
  static final MethodDescriptor<
          Wire.Sized<Protocol.SubscribeFrame>, Wire.Sized<Protocol.SubscribeReply>>
      SUBSCRIBE =
          Wire.method(
              MethodType.BIDI_STREAMING,
              "StreamReader/Subscribe",
              Protocol.SubscribeFrame::read,
              Protocol.SubscribeReply::read);

  static final int AHEAD_MESSAGES = 1_024;
  static final long AHEAD_BYTES = 8 << 20;

  final Mailbox<Event> mailbox;

  private final Connection connection;
  private final String address;
  private final Position from;

  /** For each partition, the next offset to read. */
  private final Map<Integer, Long> next = new TreeMap<>();

  /** The topic in which these offsets count. */
  private String topicId = "";

  /**
   * For each partition, the offset at which reading ends; null if the reader waits for new
   * messages.
   */
  private final Map<Integer, Long> ends;

  private final Backoff backoff = new Backoff();
  private final Runnable changed;
  private final Loop.Alarm reopening;
  private Stream<Protocol.SubscribeFrame, Protocol.SubscribeReply> stream;
  private int expected;
  private long owedBytes;
  private boolean hasEnded;

  /** The route of the stream, or of the last one. */
  private Route route;

  private boolean isChoosing;

  /**
   * @param starts the first offset to read, for each partition in which it is known
   * @param ends the offsets at which reading ends; null if the reader waits for new messages
   */
  TopicReader(
      Connection connection,
      String address,
      Position from,
      Map<Integer, Long> starts,
      Map<Integer, Long> ends) {
    this.connection = connection;
    this.address = address;
    this.from = from;
    this.ends = ends;
    next.putAll(starts);
    changed = connection.loop().gathered(this::giveCredit);
    reopening = connection.loop().alarm(this::open);
    mailbox = new Mailbox<>(changed, event -> true);
    mailbox.callWhenLeft(AHEAD_MESSAGES / 2);
    connection.loop().execute(this::open);
  }

  void stop() {
    connection.loop().execute(() -> end(null));
  }

  private void end(MillraceException error) {
    hasEnded = true;
    reopening.cancel();
    if (stream != null) {
      stream.cancel();
      stream = null;
    }
    mailbox.end(error);
  }

  private boolean isAtEnd() {
    if (ends == null) {
      return false;
    }
    for (Map.Entry<Integer, Long> end : ends.entrySet()) {
      if (next.getOrDefault(end.getKey(), 0L) < end.getValue()) {
        return false;
      }
    }
    return true;
  }

  private void open() {
    if (hasEnded) {
      return;
    }
    if (isAtEnd()) {
      end(null);
      return;
    }
    if (stream == null && !isChoosing) {
      isChoosing = true;
      // The leader of the first partition forwards what others lead.
      int partition = from.partition == Position.ALL ? 0 : from.partition;
      connection.routing().route(address, partition, this::open);
    }
  }

  private void open(Route chosen) {
    isChoosing = false;
    if (hasEnded) {
      return;
    }
    route = chosen;
    try {
      stream = connection.open(route, SUBSCRIBE, this);
    } catch (MillraceException failure) {
      end(failure);
      return;
    }
    expected = AHEAD_MESSAGES;
    owedBytes = 0;
    Protocol.SubscribeFrame frame = new Protocol.SubscribeFrame();
    frame.open = new Protocol.SubscribeOpen();
    frame.open.address = address;
    frame.open.topicId = topicId;
    frame.open.from = from.wire;
    frame.open.allPartitions = ends == null && from.partition == Position.ALL;
    frame.open.credit = new Protocol.ConsumeCredit();
    frame.open.credit.messages = AHEAD_MESSAGES;
    frame.open.credit.bytes = AHEAD_BYTES;
    next.forEach((partition, offset) ->
        frame.open.partitions.add(start(partition, Position.offset(offset))));
    if (from.partition != Position.ALL && next.isEmpty()) {
      frame.open.partitions.add(start(from.partition, from));
    }
    stream.send(frame);
  }

  private static Protocol.PartitionStart start(int partition, Position from) {
    Protocol.PartitionStart start = new Protocol.PartitionStart();
    start.partition = partition;
    start.from = from.wire;
    return start;
  }

  private void giveCredit() {
    int ahead = mailbox.size() + expected;
    if (stream == null || (ahead * 2 > AHEAD_MESSAGES && owedBytes * 2 < AHEAD_BYTES)) {
      return;
    }
    Protocol.SubscribeFrame frame = new Protocol.SubscribeFrame();
    frame.credit = new Protocol.ConsumeCredit();
    frame.credit.messages = Math.max(AHEAD_MESSAGES - ahead, 0);
    frame.credit.bytes = owedBytes;
    expected += frame.credit.messages;
    owedBytes = 0;
    stream.send(frame);
  }

  @Override
  public void heard(Protocol.SubscribeReply reply, int bytes) {
    backoff.reset();
    if (reply.messages != null) {
      owedBytes += bytes;
      read(reply.messages.messages);
      changed.run();
    } else if (reply.ping != null) {
      Protocol.SubscribeFrame frame = new Protocol.SubscribeFrame();
      frame.pong = new Protocol.Pong();
      stream.send(frame);
    } else if (reply.opened != null) {
      topicId = reply.opened.topicId;
      for (Protocol.PartitionOpened partition : reply.opened.partitions) {
        next.putIfAbsent(partition.partition, partition.start);
      }
    } else if (reply.gap != null && reply.gap.missing != null) {
      logGap(address, reply.gap.partition, reply.gap.missing);
      next.merge(reply.gap.partition, reply.gap.missing.end, Math::max);
    }
    if (isAtEnd()) {
      end(null);
    }
  }

  private void read(List<Protocol.StreamMessage> messages) {
    List<Event> events = new ArrayList<>();
    for (Protocol.StreamMessage stored : messages) {
      expected = Math.max(expected - 1, 0);
      if (stored.offset < next.getOrDefault(stored.partition, 0L)) {
        continue;
      }
      next.put(stored.partition, stored.offset + 1);
      if (ends == null || stored.offset < ends.getOrDefault(stored.partition, 0L)) {
        events.add(new Event(stored));
      }
    }
    mailbox.put(events);
  }

  static void logGap(String address, int partition, Protocol.OffsetRange missing) {
    String text = "retention or a restore removed unread messages of {0}: partition {1}, {2}..{3}";
    Connection.LOG.log(Logger.Level.WARNING, text, address, partition, missing.first, missing.end);
  }

  @Override
  public void writable() {
    // Nothing to do: a reader sends only few and small frames.
  }

  /** Goes on with another stream at once. */
  @Override
  public void outdated() {
    stream.cancel();
    stream = null;
    open();
  }

  @Override
  public void ended(MillraceException error) {
    Stream<?, ?> last = stream;
    stream = null;
    if (error != null && !error.isTransient()) {
      end(error);
      return;
    }
    connection.failed(last, error);
    Optional<Duration> after = error == null ? Optional.empty() : error.retryAfter();
    connection.routing().again(reopening, route, backoff.next(after));
  }
}
