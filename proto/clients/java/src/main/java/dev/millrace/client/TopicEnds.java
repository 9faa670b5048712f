package dev.millrace.client;

import io.grpc.MethodDescriptor;
import io.grpc.MethodDescriptor.MethodType;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.stream.IntStream;

/** Asks for the first and last offset of each partition of a topic, and waits for the answers. */
final class TopicEnds {
  static final MethodDescriptor<Wire.Sized<Protocol.ReadRequest>, Wire.Sized<Protocol.ReadResponse>>
      READ =
          Wire.method(
              MethodType.UNARY,
              "StreamReader/Read",
              Protocol.ReadRequest::read,
              Protocol.ReadResponse::read);

  static final MethodDescriptor<
          Wire.Sized<Protocol.LocateRequest>, Wire.Sized<Protocol.LocateResponse>>
      LOCATE =
          Wire.method(
              MethodType.UNARY,
              "Routing/Locate",
              Protocol.LocateRequest::read,
              Protocol.LocateResponse::read);

  /** For each partition, the first offset to read and the offset at which reading ends. */
  final Map<Integer, Long> starts = new TreeMap<>();

  final Map<Integer, Long> ends = new TreeMap<>();

  private final Connection connection;
  private final long deadline;

  TopicEnds(Connection connection, String address, Position from, Duration timeout) {
    this.connection = connection;
    deadline = System.nanoTime() + Mailbox.nanos(timeout);
    List<Integer> partitions =
        from.partition == Position.ALL ? partitions(address) : List.of(from.partition);
    for (int partition : partitions) {
      Protocol.ReadRequest request = new Protocol.ReadRequest();
      request.address = address;
      request.partition = partition;
      request.from = from.wire;
      request.messagesMax = 1;
      request.bytesMax = 1;
      Protocol.ReadResponse found = Calls.call(connection, READ, request, deadline);
      starts.put(
          partition, found.messages.isEmpty() ? found.next : found.messages.getFirst().offset);
      ends.put(partition, found.available == null ? found.next : found.available.end);
    }
  }

  private List<Integer> partitions(String address) {
    Protocol.LocateRequest request = new Protocol.LocateRequest();
    request.addresses.add(address);
    Protocol.Located located = Calls.call(connection, LOCATE, request, deadline).located.getFirst();
    if (located.refused != null) {
      throw Wire.exception(located.refused);
    }
    return IntStream.range(0, located.shards.size()).boxed().toList();
  }
}
