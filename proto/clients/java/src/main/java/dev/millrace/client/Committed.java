package dev.millrace.client;

/**
 * The result of a {@link Commit}.
 *
 * @param duplicate an earlier attempt had already committed
 * @param arrived false if messages are still on their way to a target that is full or has no leader
 */
public record Committed(boolean duplicate, boolean arrived) {}
