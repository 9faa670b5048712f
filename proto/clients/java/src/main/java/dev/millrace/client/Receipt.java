package dev.millrace.client;

import java.util.OptionalLong;

/**
 * Acknowledgement of a message.
 *
 * @param partition the partition of a topic; 0 for a queue
 * @param offset the offset of the message; empty if the broker answers before it is known
 * @param synced whether a majority of the replicas has synced the message to disk
 * @param replicas number of replicas at that time
 * @param duplicate whether an earlier attempt had already stored the message
 */
public record Receipt(
    int partition, OptionalLong offset, boolean synced, int replicas, boolean duplicate) {}
