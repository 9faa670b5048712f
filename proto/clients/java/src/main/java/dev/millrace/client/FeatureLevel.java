package dev.millrace.client;

import io.grpc.MethodDescriptor;
import io.grpc.MethodDescriptor.MethodType;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Future;
import java.util.function.Consumer;

/** Checks whether all brokers of the cluster support a field. Older ones ignore unknown fields. */
final class FeatureLevel {
  static final MethodDescriptor<
          Wire.Sized<Protocol.RoutingRequest>, Wire.Sized<Protocol.RoutingState>>
      METADATA =
          Wire.method(
              MethodType.UNARY,
              "Routing/Metadata",
              Protocol.RoutingRequest::read,
              Protocol.RoutingState::read);

  /** The lowest feature level at which brokers support all fields of a message. */
  static final int MESSAGES = 3;

  /** The lowest feature level with consumer groups. */
  static final int GROUPS = 4;

  /** The lowest feature level at which consumers can have a selector, and can void their credit. */
  static final int SESSIONS = 5;

  private final Connection connection;
  private final Duration timeout;

  FeatureLevel(Connection connection, Duration timeout) {
    this.connection = connection;
    this.timeout = timeout;
  }

  /**
   * Fails if the cluster does not support a field. Asks the cluster when this is needed for the
   * first time.
   *
   * @param field the name of a field that needs the level; null if none does
   * @throws MillraceException if the cluster would ignore the field
   */
  void check(String field) {
    if (field != null && connection.level() < MESSAGES) {
      require(MESSAGES, field);
    }
  }

  /**
   * Waits for a broker in a thread of its own, until {@code ended} is done.
   *
   * @param checked gets null if the cluster has the level, and the error otherwise
   */
  void requireLater(int least, String field, Future<?> ended, Consumer<MillraceException> checked) {
    Runnable asking =
        () -> {
          Backoff backoff = new Backoff();
          while (!ended.isDone()) {
            try {
              require(least, field);
              checked.accept(null);
              return;
            } catch (MillraceException failure) {
              if (!failure.isTransient() && !failure.isRetryable()) {
                checked.accept(failure);
                return;
              }
              Waits.sleep(backoff.next(failure.retryAfter()));
            }
          }
        };
    Threads.daemons("millrace-level").newThread(asking).start();
  }

  /** Asks the cluster, and fails if it is below a level that is at least that of messages. */
  private void require(int least, String field) {
    long deadline = System.nanoTime() + Mailbox.nanos(timeout);
    Backoff backoff = new Backoff();
    Integer level = ask(deadline);
    // The level of a new cluster is 0 until all its nodes have reported theirs.
    while (level != null && level == 0 && System.nanoTime() - deadline < 0) {
      Waits.sleep(backoff.next(Optional.empty()));
      level = ask(deadline);
    }
    if (level == null || level < least) {
      String text =
          field + " needs feature level " + least + ", and the cluster has not reached it";
      Map<String, String> facts = Map.of("field", field, "feature_level", String.valueOf(least));
      throw new MillraceException("INVALID_ARGUMENT", text, Applied.NO, null, facts, null);
    }
    connection.noteLevel(level);
  }

  private Integer ask(long deadline) {
    try {
      Protocol.RoutingRequest question = new Protocol.RoutingRequest();
      return Calls.call(connection, METADATA, question, deadline).featureLevel;
    } catch (MillraceException failure) {
      if (failure.reason().equals("UNIMPLEMENTED")) {
        return null;
      }
      throw failure;
    }
  }

  /** Returns the name of a field that is set and needs the level, if there is one. */
  static String newerField(Protocol.Message message) {
    Object[][] fields = {
      {"binaryKey", message.binaryKey},
      {"noPayload", message.noPayload ? true : null},
      {"contentEncoding", message.contentEncoding},
      {"type", message.type},
      {"appId", message.appId},
      {"userId", message.userId},
      {"priority", message.priority},
      {"ttl", message.ttl},
      {"deliverAt", message.deliverAt},
      {"producedAt", message.producedAt},
      {"origin", message.origin},
    };
    for (Object[] field : fields) {
      if (field[1] != null && !field[1].equals("")) {
        return (String) field[0];
      }
    }
    return null;
  }
}
