package dev.millrace.client;

import io.grpc.KnownLength;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.MethodDescriptor.MethodType;
import io.grpc.Status;
import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.util.HashMap;
import java.util.Map;

/** Encodes the protocol's calls and errors for gRPC. */
final class Wire {
  private static final int SMALL_BYTES = 256;
  private static final Metadata.Key<byte[]> DETAILS =
      Metadata.Key.of("grpc-status-details-bin", Metadata.BINARY_BYTE_MARSHALLER);

  private Wire() {}

  /** Reads a message that ends at the given position. */
  interface Read<T> {
    T read(WireReader from, int end);
  }

  /** A received message with its encoded size. */
  record Sized<T>(T message, int bytes) {}

  static <F extends WireWriter.Part, R extends WireWriter.Part>
      MethodDescriptor<Sized<F>, Sized<R>> method(
          MethodType type, String name, Read<F> frame, Read<R> reply) {
    return MethodDescriptor.<Sized<F>, Sized<R>>newBuilder()
        .setType(type)
        .setFullMethodName("millrace.v1." + name)
        .setRequestMarshaller(new Marshaller<>(frame))
        .setResponseMarshaller(new Marshaller<>(reply))
        .build();
  }

  private record Marshaller<T extends WireWriter.Part>(Read<T> read)
      implements MethodDescriptor.Marshaller<Sized<T>> {
    @Override
    public InputStream stream(Sized<T> value) {
      WireWriter to = new WireWriter(Math.max(value.bytes, SMALL_BYTES));
      value.message.write(to);
      return to.toStream();
    }

    @Override
    public Sized<T> parse(InputStream stream) {
      try {
        byte[] bytes;
        if (stream instanceof KnownLength) {
          bytes = new byte[stream.available()];
          stream.readNBytes(bytes, 0, bytes.length);
        } else {
          bytes = stream.readAllBytes();
        }
        return new Sized<>(read.read(new WireReader(bytes), bytes.length), bytes.length);
      } catch (IOException failure) {
        throw new UncheckedIOException(failure);
      }
    }
  }

  /** Converts an error in an answer. */
  static MillraceException exception(Protocol.Error error) {
    Applied applied =
        switch (error.applied) {
          case Protocol.Applied.NOT_APPLIED -> Applied.NO;
          case Protocol.Applied.APPLIED -> Applied.YES;
          default -> Applied.UNKNOWN;
        };
    Map<String, String> metadata = new HashMap<>();
    error.metadata.forEach(fact -> metadata.put(fact.key, fact.value));
    return new MillraceException(
        error.reason, error.message, applied, error.retryAfter, Map.copyOf(metadata), null);
  }

  /** Converts the status of a failed call. */
  static MillraceException exception(Status status, Metadata trailers) {
    byte[] details = trailers == null ? null : trailers.get(DETAILS);
    Protocol.Error refusal = details == null ? null : detail(details);
    if (refusal != null) {
      return exception(refusal);
    }
    Throwable cause = status.getCause();
    String text = status.getDescription() == null ? "" : status.getDescription();
    text = cause == null ? text : (text.isEmpty() ? "" : text + ": ") + cause;
    String reason =
        switch (status.getCode()) {
          // A proxy resets the stream when its server dies. The broker's own errors have details.
          case UNAVAILABLE, INTERNAL -> MillraceException.CONNECTION_LOST;
          // Not from this client, which does not listen to calls that it has cancelled.
          case CANCELLED ->
              cause instanceof RuntimeException
                  ? MillraceException.PROTOCOL
                  : MillraceException.CONNECTION_LOST;
          default ->
              cause instanceof IOException
                  ? MillraceException.CONNECTION_LOST
                  : status.getCode().name();
        };
    return new MillraceException(
        reason, text.isEmpty() ? reason : text, Applied.UNKNOWN, null, Map.of(), cause);
  }

  /** Finds the broker's error in the details of a {@code google.rpc.Status}. */
  private static Protocol.Error detail(byte[] details) {
    WireReader from = new WireReader(details);
    while (from.at() < details.length) {
      int tag = from.integer();
      if (tag != 26) {
        from.skip(tag);
        continue;
      }
      String type = "";
      Protocol.Error error = null;
      for (int anyEnd = from.end(); from.at() < anyEnd; ) {
        int part = from.integer();
        if (part == 10) {
          type = from.string();
        } else if (part == 18 && type.endsWith("/millrace.v1.Error")) {
          error = Protocol.Error.read(from, from.end());
        } else {
          from.skip(part);
        }
      }
      if (error != null) {
        return error;
      }
    }
    return null;
  }
}
