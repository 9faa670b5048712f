package dev.millrace.client;

import io.grpc.ClientCall;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.Status;
import java.util.Map;
import java.util.concurrent.TimeUnit;

/**
 * A call in which the client sends frames and receives replies. All methods run on the client's
 * loop.
 */
final class Stream<F extends WireWriter.Part, R extends WireWriter.Part> {
  private static final long OPEN_NANOS = TimeUnit.SECONDS.toNanos(10);

  /**
   * How long a server may stay silent after another node has become the leader. A server that
   * notices this says something earlier.
   */
  private static final long SILENCE_NANOS = TimeUnit.MILLISECONDS.toNanos(250);

  private final Connection connection;
  private final Route route;
  private final Server server;
  private final ClientCall<Wire.Sized<F>, Wire.Sized<R>> call;
  private final Loop.Alarm opening;
  private final Loop.Alarm renewal;
  private final Loop.Alarm silence;
  private Listener<R> listener;

  /** Null if the call is not watched. */
  private Watchdog watchdog;

  private boolean isWritable = true;
  private long replies;
  private long repliesBefore;

  /** Receives the events of a stream. */
  interface Listener<R> {
    /** Called with each reply. {@code bytes} is its encoded size. */
    void heard(R reply, int bytes);

    /** Called when the stream accepts frames again after {@link Stream#isFull}. */
    void writable();

    /**
     * Called once, after the last reply. The error is null if the server ended the call normally.
     */
    void ended(MillraceException error);

    /**
     * Called when another stream should take over, because another node leads or the token will
     * end.
     */
    default void outdated() {}
  }

  Stream(
      Connection connection,
      Route route,
      Server server,
      ClientCall<Wire.Sized<F>, Wire.Sized<R>> call,
      Listener<R> listener) {
    this.connection = connection;
    this.route = route;
    this.server = server;
    this.call = call;
    this.listener = listener;
    // If a server accepts the call but does not answer, the client tries another one.
    opening = connection.loop().alarm(() -> fail(noAnswer()));
    renewal = connection.loop().alarm(this::tellOutdated);
    silence = connection.loop().alarm(this::checkSilence);
  }

  /**
   * Begins the call.
   *
   * @param renewalNanos time until the token has to be replaced; 0 if it does not end
   */
  void start(Metadata shown, long renewalNanos) {
    opening.after(OPEN_NANOS);
    if (renewalNanos > 0) {
      renewal.after(renewalNanos);
    }
    call.start(new Ears(), shown);
    call.request(Integer.MAX_VALUE);
  }

  Route route() {
    return route;
  }

  /** Notes that another node leads. The call ends if its server is silent from now on. */
  void leaderMoved() {
    repliesBefore = replies;
    silence.after(SILENCE_NANOS);
    tellOutdated();
  }

  private void checkSilence() {
    if (replies == repliesBefore) {
      fail(noAnswer());
    } else {
      repliesBefore = replies;
      silence.after(SILENCE_NANOS);
    }
  }

  private void tellOutdated() {
    if (listener != null) {
      listener.outdated();
    }
  }

  private void stopAlarms() {
    opening.cancel();
    renewal.cancel();
    silence.cancel();
    if (watchdog != null) {
      watchdog.stop();
    }
  }

  ManagedChannel channel() {
    return server.channel();
  }

  Server server() {
    return server;
  }

  /** Ends the call if its server is silent. A call to a leader follows the leader instead. */
  void watch() {
    if (!route.isLeader()) {
      watchdog = new Watchdog(connection, this, () -> replies == 0, () -> fail(noAnswer()));
    }
  }

  /**
   * Whether frames wait because the server does not read them. More frames are accepted, but use
   * memory.
   */
  boolean isFull() {
    return !call.isReady();
  }

  void send(F frame) {
    send(frame, 0);
  }

  /** Sends a frame. Does nothing after the end of the call, which the listener is told. */
  void send(F frame, int bytesExpected) {
    if (isWritable) {
      if (watchdog != null) {
        watchdog.expect();
      }
      call.sendMessage(new Wire.Sized<>(frame, bytesExpected));
    }
  }

  /** Tells the server that no more frames follow. */
  void finish() {
    if (isWritable) {
      isWritable = false;
      call.halfClose();
    }
  }

  /** Ends the call at once, without telling the listener. */
  void cancel() {
    connection.ended(this);
    stopAlarms();
    listener = null;
    isWritable = false;
    call.cancel("not needed any more", null);
  }

  /** Ends the call at once, and passes the error to the listener. */
  void fail(MillraceException error) {
    Listener<R> told = listener;
    cancel();
    if (told != null) {
      told.ended(error);
    }
  }

  private static MillraceException noAnswer() {
    String text = "the server does not answer";
    return new MillraceException(MillraceException.CONNECTION_LOST, text, Applied.UNKNOWN);
  }

  private final class Ears extends ClientCall.Listener<Wire.Sized<R>> {
    @Override
    public void onMessage(Wire.Sized<R> reply) {
      if (replies++ == 0) {
        opening.cancel();
        if (route.isDirect()) {
          route.node().reached();
        }
      }
      connection.heard(Stream.this);
      if (watchdog != null) {
        watchdog.heard();
      }
      if (listener == null) {
        return;
      }
      try {
        listener.heard(reply.message(), reply.bytes());
      } catch (RuntimeException cause) {
        String text = "the server's answer makes no sense: " + cause;
        fail(
            new MillraceException(
                MillraceException.PROTOCOL, text, Applied.UNKNOWN, null, Map.of(), cause));
      }
    }

    @Override
    public void onReady() {
      if (listener != null) {
        listener.writable();
      }
    }

    @Override
    public void onClose(Status status, Metadata trailers) {
      connection.ended(Stream.this);
      stopAlarms();
      isWritable = false;
      Listener<R> told = listener;
      listener = null;
      MillraceException error = status.isOk() ? null : Wire.exception(status, trailers);
      if (error != null && error.reason().startsWith("NO_SUCH_")) {
        // What was declared again may be in another shard.
        connection.routing().view.forgetShards();
      }
      if (told != null) {
        told.ended(error);
      }
    }
  }
}
