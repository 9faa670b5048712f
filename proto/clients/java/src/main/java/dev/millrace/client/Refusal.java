package dev.millrace.client;

import java.util.Optional;

/**
 * A message of a {@link Publisher} that was not stored, or that may not be if its error has {@link
 * Applied#UNKNOWN}.
 *
 * @param index number of earlier calls of {@link Publisher#send} on its publisher
 * @param error why it was not stored
 * @param message empty once the refused messages of a flush have 16 MiB
 */
public record Refusal(long index, MillraceException error, Optional<Message> message) {}
