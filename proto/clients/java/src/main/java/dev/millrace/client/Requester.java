package dev.millrace.client;

import io.grpc.MethodDescriptor;
import io.grpc.MethodDescriptor.MethodType;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;

/**
 * Requests and their answers. All requests of a client share one address for answers, which the
 * first request opens.
 *
 * <p>Its state belongs to the loop. Threads of the program use {@link #ask}, {@link #reply} and
 * {@link #stop}.
 */
final class Requester {
  static final MethodDescriptor<
          Wire.Sized<Protocol.OpenAnswersRequest>, Wire.Sized<Protocol.AnswersReply>>
      OPEN =
          Wire.method(
              MethodType.SERVER_STREAMING,
              "Answers/Open",
              Protocol.OpenAnswersRequest::read,
              Protocol.AnswersReply::read);

  private static final MethodDescriptor<
          Wire.Sized<Protocol.PublishRequest>, Wire.Sized<Protocol.PublishResponse>>
      PUBLISH =
          Wire.method(
              MethodType.UNARY,
              "Publisher/Publish",
              Protocol.PublishRequest::read,
              Protocol.PublishResponse::read);

  /** Time for which an answer is published again while brokers restart. */
  private static final Duration REPLY_MAX = Duration.ofSeconds(5);

  private static final Duration REPLY_MIN = Duration.ofSeconds(1);

  /** Time until a stream ends that another one has replaced. */
  private static final long REPLACED_NANOS = TimeUnit.SECONDS.toNanos(5);

  private final Connection connection;
  private final Loop.Alarm reopening;
  private final Backoff backoff = new Backoff();

  /** Requests that wait until an address is open. */
  private final List<Request> waiting = new ArrayList<>();

  /** An address that is open or can be resumed; null if there is none. */
  private Address address;

  private Line line;
  private boolean isStopped;

  /** A request, with the address for its answer and the answer itself. */
  private record Request(
      String id, CompletableFuture<Address> opened, CompletableFuture<Message> answer) {}

  Requester(Connection connection) {
    this.connection = connection;
    reopening = connection.loop().alarm(this::open);
  }

  Message ask(
      Message question, Duration timeout, Function<Message, CompletableFuture<Receipt>> publish) {
    long begun = System.nanoTime();
    Request request =
        new Request(
            UUID.randomUUID().toString(), new CompletableFuture<>(), new CompletableFuture<>());
    connection.loop().execute(() -> expect(request));
    CompletableFuture<Receipt> published = new CompletableFuture<>();
    try {
      String replyTo = Waits.get(request.opened, timeout).name;
      Message limited = Deadline.set(question, timeout.minusNanos(System.nanoTime() - begun));
      published = publish.apply(limited.withCorrelationId(request.id).withReplyTo(replyTo));
      published.whenComplete((stored, failure) -> {
        if (failure != null) {
          request.answer.completeExceptionally(failure);
        }
      });
      return Waits.get(request.answer, timeout.minusNanos(System.nanoTime() - begun));
    } catch (MillraceException failure) {
      if (failure.reason().equals(MillraceException.DEADLINE_EXCEEDED)) {
        throw noAnswer("no answer came within " + timeout.toMillis() + " ms");
      }
      throw failure;
    } finally {
      published.cancel(false);
      connection.loop().execute(() -> forget(request));
    }
  }

  /** Publishes an answer. Returns false if nobody waits for it any more. */
  static boolean reply(Connection connection, Delivery question, Message answer) {
    if (question.replyTo().isEmpty()) {
      throw new IllegalArgumentException("the message asks for no answer: it has no replyTo");
    }
    Protocol.PublishRequest request = new Protocol.PublishRequest();
    request.address = question.replyTo();
    request.messages.add(answer.withCorrelationId(question.correlationId()).scheduled().wire);
    // A reply to a frozen broker would hold up the handler for longer than the caller waits.
    Duration left = question.lease.untilDeadline();
    boolean endsSoon = left != null && left.compareTo(REPLY_MAX) <= 0;
    Duration limit = !endsSoon ? REPLY_MAX : left.compareTo(REPLY_MIN) < 0 ? REPLY_MIN : left;
    try {
      long deadline = System.nanoTime() + limit.toNanos();
      Protocol.PublishResponse response = Calls.callUntil(connection, PUBLISH, request, deadline);
      for (Protocol.PublishResult result : response.results) {
        if (result.refused != null) {
          throw Wire.exception(result.refused);
        }
      }
      return true;
    } catch (MillraceException failure) {
      String reason = failure.reason();
      boolean isLate = failure.isTransient() || reason.equals(MillraceException.DEADLINE_EXCEEDED);
      if ((endsSoon && isLate)
          || reason.equals("NO_SUCH_QUEUE")
          || reason.equals("NO_SUCH_TOPIC")) {
        return false;
      }
      throw failure;
    }
  }

  void stop() {
    connection
        .loop()
        .execute(() -> {
          isStopped = true;
          reopening.cancel();
          refuse(MillraceException.closed());
          if (address != null) {
            address.lose();
          }
        });
  }

  private static MillraceException noAnswer(String text) {
    return new MillraceException(MillraceException.NO_ANSWER, text, Applied.UNKNOWN);
  }

  private void expect(Request request) {
    if (isStopped) {
      request.opened.completeExceptionally(MillraceException.closed());
    } else if (address != null && address.lostAt.isEmpty()) {
      address.expect(request);
    } else {
      waiting.add(request);
      if (line == null && !reopening.isSet()) {
        open();
      }
    }
  }

  private void forget(Request request) {
    waiting.remove(request);
    Address named = request.opened.isCompletedExceptionally() ? null : request.opened.getNow(null);
    if (named != null) {
      named.forget(request);
    }
  }

  private void refuse(MillraceException failure) {
    waiting.forEach(request -> request.opened.completeExceptionally(failure));
    waiting.clear();
  }

  private void open() {
    if (isStopped) {
      return;
    }
    Line made = new Line();
    line = made;
    try {
      made.stream = connection.open(Route.GIVEN, OPEN, made);
    } catch (MillraceException failure) {
      line = null;
      refuse(failure);
      return;
    }
    Protocol.OpenAnswersRequest request = new Protocol.OpenAnswersRequest();
    request.session = address == null ? "" : address.session;
    made.stream.send(request);
    made.stream.finish();
  }

  /** A stream of answers. */
  private final class Line implements Stream.Listener<Protocol.AnswersReply> {
    private Stream<Protocol.OpenAnswersRequest, Protocol.AnswersReply> stream;
    private Address opened;
    private Watchdog watchdog;
    private boolean isLeft;
    private boolean isReplaced;

    @Override
    public void outdated() {
      if (opened != null && !isLeft && !isReplaced) {
        // What the server has sent before the next stream takes over still arrives.
        isReplaced = true;
        watchdog.stop();
        connection.loop().alarm(stream::cancel).after(REPLACED_NANOS);
        open();
      }
    }

    @Override
    public void heard(Protocol.AnswersReply reply, int bytes) {
      if (reply.opened != null) {
        opened = opened(reply.opened);
        watchdog = new Watchdog(connection, stream, opened::isAwaited, this::leave);
        opened.watchdog = watchdog;
      } else if (reply.answer != null && opened != null) {
        watchdog.heard();
        opened.heard(reply.answer.message);
      } else if (reply.drain != null && opened != null && !isLeft) {
        leave();
      }
    }

    /** Leaves a broker that stops or is silent. The stream stays for the awaited answers. */
    private void leave() {
      isLeft = true;
      watchdog.stop();
      opened.leave(stream);
      address = null;
      open();
    }

    @Override
    public void writable() {
      // Nothing to do: the only frame was already sent.
    }

    @Override
    public void ended(MillraceException error) {
      if (watchdog != null) {
        watchdog.stop();
      }
      if (isLeft) {
        opened.lose();
      }
      if (isLeft || isReplaced) {
        return;
      }
      line = null;
      String text = "the server ended the stream";
      lost(
          stream,
          error == null
              ? new MillraceException(MillraceException.CONNECTION_LOST, text, Applied.UNKNOWN)
              : error);
    }
  }

  private Address opened(Protocol.AnswersOpened reply) {
    // Brokers open addresses from the feature level on at which they know all fields.
    connection.noteLevel(FeatureLevel.MESSAGES);
    backoff.reset();
    if (address == null) {
      address = new Address(reply);
    }
    address.lostAt = Optional.empty();
    waiting.forEach(address::expect);
    waiting.clear();
    return address;
  }

  private void lost(Stream<?, ?> stream, MillraceException error) {
    if (address != null && address.isGone(error)) {
      address.lose();
      address = null;
      open();
    } else if (address == null && !error.isTransient()) {
      // The next request tries again.
      refuse(error);
    } else {
      if (address != null && !address.isAwaited()) {
        // A new address can be at any broker, but resuming needs that of the old one.
        address = null;
      }
      connection.failed(stream, error);
      reopening.after(backoff.next(error.retryAfter()));
    }
  }

  /** An address for answers, with the requests that name it. */
  private static final class Address {
    final String name;
    final String session;
    private final long ttlNanos;
    private final Map<String, Request> requests = new HashMap<>();

    /** Time at which the connection was lost; empty while it is open. */
    Optional<Long> lostAt = Optional.empty();

    /** The watchdog of the stream that receives the answers; null at first. */
    Watchdog watchdog;

    /** The stream of a broker that stops; null while the broker runs. */
    private Stream<?, ?> leaving;

    Address(Protocol.AnswersOpened opened) {
      name = opened.address;
      session = opened.session;
      ttlNanos = opened.sessionTtl == null ? 0 : opened.sessionTtl.toNanos();
    }

    void expect(Request request) {
      requests.put(request.id, request);
      request.opened.complete(this);
      if (watchdog != null) {
        watchdog.expect();
      }
    }

    boolean isAwaited() {
      return !requests.isEmpty();
    }

    void forget(Request request) {
      requests.remove(request.id);
      leaveIfIdle();
    }

    /** Gives an answer to its request. One that nobody waits for is ignored. */
    void heard(Protocol.Message answer) {
      Request request = answer == null ? null : requests.get(answer.correlationId);
      if (request != null) {
        request.answer.complete(new Message(answer));
      }
    }

    void leave(Stream<?, ?> stream) {
      leaving = stream;
      leaveIfIdle();
    }

    private void leaveIfIdle() {
      if (leaving != null && requests.isEmpty()) {
        leaving.cancel();
        leaving = null;
      }
    }

    /** Fails all requests, because no answer can arrive any more. */
    void lose() {
      String text =
          "the broker that kept the address for answers has stopped or cannot be reached; the"
              + " request may have been handled";
      requests.values().forEach(request -> request.answer.completeExceptionally(noAnswer(text)));
    }

    /** Whether the address cannot be resumed after this error. */
    boolean isGone(MillraceException error) {
      // A delayed attempt to resume can end a stream that was accepted later. The address exists
      // then, and the next attempt tells.
      boolean isRefused = lostAt.isPresent() && error.reason().equals("SESSION_EXPIRED");
      long now = System.nanoTime();
      lostAt = Optional.of(lostAt.orElse(now));
      return isRefused || now - lostAt.get() >= ttlNanos;
    }
  }
}
