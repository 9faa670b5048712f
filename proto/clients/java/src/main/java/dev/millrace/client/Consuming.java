package dev.millrace.client;

import java.util.OptionalInt;

/**
 * Settings of a {@link Session}.
 *
 * @param limit number of messages to take, or {@link #NO_LIMIT}
 * @param slots number of messages that the program handles at the same time
 * @param prefetch empty if the buffer follows the speed of the program
 * @param selector empty for all messages
 */
record Consuming(int limit, int slots, OptionalInt prefetch, String selector) {
  static final int NO_LIMIT = Integer.MAX_VALUE;
}
