package dev.millrace.client;

import java.util.Arrays;
import java.util.List;
import java.util.OptionalLong;

/**
 * Acknowledgement of a message.
 *
 * @param partition the partition of a topic; 0 for a queue
 * @param offset the offset of the message; empty if the broker answers before it is known
 * @param synced whether a majority of the replicas has synced the message to disk
 * @param replicas number of replicas at that time
 * @param duplicate whether an earlier attempt had already stored the message
 * @param address the queue or topic that the message was published to, with its namespace; empty if
 *     that is not known. Comparisons ignore it.
 */
public record Receipt(
    int partition,
    OptionalLong offset,
    boolean synced,
    int replicas,
    boolean duplicate,
    String address) {

  /** Creates a receipt without an address. */
  public Receipt(
      int partition, OptionalLong offset, boolean synced, int replicas, boolean duplicate) {
    this(partition, offset, synced, replicas, duplicate, "");
  }

  @Override
  public boolean equals(Object other) {
    return other instanceof Receipt receipt && compared().equals(receipt.compared());
  }

  @Override
  public int hashCode() {
    return compared().hashCode();
  }

  private List<Object> compared() {
    return Arrays.asList(partition, offset, synced, replicas, duplicate);
  }
}
