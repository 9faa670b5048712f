package dev.millrace.client;

import io.grpc.MethodDescriptor;
import io.grpc.MethodDescriptor.MethodType;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.UnaryOperator;

/**
 * Accepts deliveries, publishes messages and moves a group's cursors: all or nothing. Nothing
 * happens before {@link #send}. Not for several threads at a time.
 */
public final class Commit {
  static final MethodDescriptor<
          Wire.Sized<Protocol.CommitRequest>, Wire.Sized<Protocol.CommitResponse>>
      COMMIT =
          Wire.method(
              MethodType.UNARY,
              "Committer/Commit",
              Protocol.CommitRequest::read,
              Protocol.CommitResponse::read);

  /** Time until a handler gets its message again after a temporary refusal of its commit. */
  static final Duration REFUSAL_PAUSE = Duration.ofSeconds(1);

  private static final Set<String> BLOCKED =
      Set.of("QUEUE_FULL", "PAUSED", "QUOTA_EXCEEDED", "DISK_FULL", "OVERLOADED");

  private final Connection connection;
  private final ClientOptions options;
  private final UnaryOperator<String> complete;
  private final Protocol.CommitRequest request = new Protocol.CommitRequest();
  private final List<Lease> leases = new ArrayList<>();
  private final List<Event> events = new ArrayList<>();
  private boolean isSent;

  /** Start of the first {@link #send} that may have committed; null if there is none. */
  private Long doubtSince;

  Commit(Connection connection, ClientOptions options, UnaryOperator<String> complete) {
    this.connection = connection;
    this.options = options;
    this.complete = complete;
    request.id = newId();
  }

  /** Accepts a delivery of a queue with the commit. From now on, its handler's return does not. */
  public Commit accept(Delivery delivery) {
    delivery.lease.isInCommit = true;
    checkUnsent();
    if (delivery.isSettled()) {
      throw new IllegalStateException("the message is settled already");
    }
    if (leases.isEmpty()) {
      Protocol.Settlement accepted = new Protocol.Settlement();
      accepted.outcome = Verdict.ACCEPT.outcome();
      request.settlements.add(accepted);
    }
    request.settlements.getFirst().tags.add(delivery.lease.tag);
    leases.add(delivery.lease);
    return this;
  }

  /** Publishes a message with the commit. */
  public Commit publish(String address, Message message) {
    checkUnsent();
    Protocol.CommitPublish publish = new Protocol.CommitPublish();
    publish.address = complete.apply(address);
    publish.message = message.scheduled().copy();
    request.publishes.add(publish);
    return this;
  }

  /**
   * Moves the group's cursor past a message that a {@link GroupHandler} has got. From now on, the
   * handler's return does not.
   */
  public Commit advance(Event event) {
    event.isInCommit = true;
    checkUnsent();
    if (event.member == null || (!events.isEmpty() && events.getFirst().member != event.member)) {
      throw new IllegalArgumentException("a commit takes the messages of one GroupReader");
    }
    if (events.isEmpty()) {
      request.cursors = new Protocol.CommitCursors();
      request.cursors.group = event.member.group;
      request.cursors.member = event.member.member;
      request.cursors.instance = event.member.instance;
    }
    Protocol.CommitCursor cursor = new Protocol.CommitCursor();
    cursor.topic = event.member.address;
    cursor.partition = event.partition();
    cursor.first = event.offset();
    cursor.next = event.offset() + 1;
    request.cursors.cursors.add(cursor);
    request.cursors.epoch = Math.max(request.cursors.epoch, event.epoch);
    events.add(event);
    return this;
  }

  /**
   * Commits, and repeats the call safely after transient errors.
   *
   * @throws MillraceException with {@link Applied#NO} if nothing has changed. After {@link
   *     Applied#UNKNOWN}, this method may be called again: the commit takes effect at most once.
   */
  public Committed send() {
    Waits.checkThread();
    isSent = true;
    List<Tracing.SendSpan> spans = options.tracing == null ? List.of() : startSpans();
    leases.forEach(Lease::beginCommit);
    long start = System.nanoTime();
    long deadline = start + Mailbox.nanos(options.timeout);
    setAge();
    try {
      Protocol.CommitResponse reply =
          Calls.call(connection, this::route, COMMIT, request, deadline, it -> note(it, start));
      doubt(start);
      leases.forEach(Lease::committed);
      events.forEach(event -> event.isCommitted = true);
      spans.forEach(span -> span.end(null));
      return new Committed(reply.duplicate, reply.arrived);
    } catch (MillraceException failure) {
      note(failure, start);
      boolean isLater = failure.isRetryable() || BLOCKED.contains(failure.reason());
      leases.forEach(lease -> lease.mayCommitLater = isLater);
      events.forEach(event -> event.mayCommitLater = isLater);
      boolean isStale = failure.reason().equals(MillraceException.STALE_DELIVERY);
      if (isStale && "cursors".equals(failure.metadata().get("part")) && events.size() == 1) {
        // An earlier commit has moved the cursor past the message.
        events.getFirst().isCommitted = true;
      }
      spans.forEach(span -> span.end(failure));
      throw failure.with(doubtSince == null ? Applied.NO : Applied.UNKNOWN);
    } finally {
      leases.forEach(Lease::endCommit);
    }
  }

  /** The route to the leader of the first input. */
  private Route route() {
    if (leases.isEmpty() && events.isEmpty()) {
      return Route.GIVEN;
    }
    boolean isTopic = leases.isEmpty();
    String address = isTopic ? events.getFirst().member.address : leases.getFirst().session.address;
    int partition = isTopic ? events.getFirst().partition() : 0;
    CompletableFuture<Route> found = new CompletableFuture<>();
    Routing routing = connection.routing();
    connection.loop().execute(() -> routing.route(address, partition, found::complete));
    // A client that is closed meanwhile chooses none.
    long nanos = Mailbox.nanos(options.timeout);
    return Waits.get(found.completeOnTimeout(Route.GIVEN, nanos, TimeUnit.NANOSECONDS));
  }

  private void checkUnsent() {
    if (isSent) {
      throw new IllegalStateException("the commit was sent, and cannot change any more");
    }
  }

  private List<Tracing.SendSpan> startSpans() {
    List<Tracing.SendSpan> spans = new ArrayList<>();
    for (Protocol.CommitPublish publish : request.publishes) {
      Tracing.SendSpan span = options.tracing.send(publish.address);
      if (publish.message.traceparent.isEmpty()) {
        publish.message.traceparent = span.traceparent();
      }
      spans.add(span);
    }
    return spans;
  }

  /** Prepares the request for the attempt after one with this error. */
  private void note(MillraceException failure, long start) {
    if ("refused".equals(failure.metadata().get("outcome"))) {
      // The refusal is final for the id.
      request.id = newId();
      doubtSince = null;
    } else if (failure.applied() != Applied.NO && !failure.reason().equals("UNIMPLEMENTED")) {
      doubt(start);
    }
    setAge();
  }

  private void doubt(long start) {
    if (doubtSince == null) {
      doubtSince = start;
    }
  }

  private void setAge() {
    request.age = doubtSince == null ? null : Duration.ofNanos(System.nanoTime() - doubtSince);
  }

  private static byte[] newId() {
    return UUID.randomUUID().toString().getBytes(StandardCharsets.US_ASCII);
  }
}
