package dev.millrace.client;

import io.grpc.MethodDescriptor;
import io.grpc.MethodDescriptor.MethodType;
import java.time.Duration;

/** One call that removes a message which a queue has not delivered yet. */
final class Cancellation {
  static final MethodDescriptor<
          Wire.Sized<Protocol.CancelRequest>, Wire.Sized<Protocol.CancelResponse>>
      CANCEL =
          Wire.method(
              MethodType.UNARY,
              "Queues/Cancel",
              Protocol.CancelRequest::read,
              Protocol.CancelResponse::read);

  private final Protocol.CancelRequest request = new Protocol.CancelRequest();

  /** The error of an attempt that may have removed the message; null if there is none. */
  private MillraceException undecided;

  Cancellation(String address, long offset) {
    if (offset < 0) {
      throw new IllegalArgumentException("offset " + offset + ": at least 0");
    }
    request.address = address;
    request.offsets.add(offset);
  }

  /** Returns whether the message was removed, and fails if that is not known. */
  boolean run(Connection connection, Duration timeout) {
    long deadline = System.nanoTime() + Mailbox.nanos(timeout);
    boolean isRemoved;
    try {
      isRemoved = Calls.call(connection, CANCEL, request, deadline, this::note).missed.isEmpty();
    } catch (MillraceException failure) {
      throw undecided == null ? failure : unknown(failure, failure.getMessage());
    }
    if (!isRemoved && undecided != null) {
      throw unknown(
          undecided,
          "the message is not waiting any more; an attempt without a reply may have removed it");
    }
    return isRemoved;
  }

  private void note(MillraceException failure) {
    if (failure.applied() != Applied.NO) {
      undecided = failure;
    }
  }

  private static MillraceException unknown(MillraceException cause, String text) {
    Duration retryAfter = cause.retryAfter().orElse(null);
    return new MillraceException(
        cause.reason(), text, Applied.UNKNOWN, retryAfter, cause.metadata(), cause);
  }
}
