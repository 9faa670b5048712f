package dev.millrace.client;

import io.grpc.MethodDescriptor;
import io.grpc.MethodDescriptor.MethodType;
import java.lang.System.Logger;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * A consumer's session, which survives lost connections. It extends the leases of all its messages.
 * Messages that the program leaves in the buffer return to the queue.
 *
 * <p>Its state belongs to the loop. Threads of the program use the mailbox, {@link #settle}, {@link
 * #stop} and {@link #close}.
 */
final class Session implements Stream.Listener<Protocol.ConsumeReply> {
  static final MethodDescriptor<
          Wire.Sized<Protocol.ConsumeFrame>, Wire.Sized<Protocol.ConsumeReply>>
      CONSUME =
          Wire.method(
              MethodType.BIDI_STREAMING,
              "Consumer/Consume",
              Protocol.ConsumeFrame::read,
              Protocol.ConsumeReply::read);

  private static final Logger LOG = Connection.LOG;
  private static final long WINDOW_BYTES = 16 << 20;
  private static final long WINDOW_BYTES_MIN = 1 << 20;
  private static final long SLOW_NANOS = TimeUnit.MINUTES.toNanos(5);
  private static final long CLOSE_NANOS = TimeUnit.SECONDS.toNanos(5);

  /** Assumed length of leases until the first message arrives. */
  private static final long LEASE_NANOS = TimeUnit.SECONDS.toNanos(30);

  final String address;
  final Mailbox<Delivery> mailbox;

  /** Completes when the session has ended. */
  final CompletableFuture<Void> ended = new CompletableFuture<>();

  private final Connection connection;
  private final String name;
  private final String selector;

  /** The client's set of sessions, from which this one removes itself at its end. */
  private final Collection<Session> sessions;

  private final Runnable changed;
  private final Loop.Alarm alarm;
  private final Loop.Alarm reopening;
  private final Loop.Alarm closing;

  /** Leases that the program has settled and the loop has not processed. */
  private final ConcurrentLinkedQueue<Lease> verdicts = new ConcurrentLinkedQueue<>();

  /** Messages taken since the last frame. Only these count as failed if the program dies. */
  private final ConcurrentLinkedQueue<Lease> begun = new ConcurrentLinkedQueue<>();

  /** Number of messages that have expired in the buffer, until the loop asks for others. */
  private final AtomicInteger expired = new AtomicInteger();

  private final Map<String, Lease> held = new HashMap<>();
  private final Settlements settlements = new Settlements();
  private final Prefetch prefetch;
  private final Recall recall;
  private final Deadline deadlines = new Deadline();
  private final Backoff backoff = new Backoff();
  private Stream<Protocol.ConsumeFrame, Protocol.ConsumeReply> stream;
  private String id = "";

  /** With a limit: number of messages that may still be requested. */
  private long left;

  private int expected;

  /** Bytes received since credit was last granted. */
  private long owedBytes;

  private long leaseNanos = LEASE_NANOS;
  private long extendAt;
  private boolean isPongDue;
  private boolean isDraining;

  /** The route of the stream, or of the last one. */
  private Route route;

  private boolean isChoosing;

  /** Whether the broker has accepted the session on the current stream. */
  private boolean hasOpened;

  private boolean isOutdated;

  /** Buffered messages were released. More are requested when the program waits for one. */
  private boolean isPaused;

  private boolean isStopping;

  Session(
      Connection connection,
      String address,
      String name,
      Consuming how,
      Collection<Session> sessions) {
    this.connection = connection;
    this.address = address;
    this.name = name;
    this.sessions = sessions;
    selector = how.selector();
    prefetch = new Prefetch(how.prefetch());
    left = how.limit() == Consuming.NO_LIMIT ? Long.MAX_VALUE / 2 : how.limit();
    Loop loop = connection.loop();
    changed = loop.gathered(this::work);
    alarm = loop.alarm(this::work);
    reopening = loop.alarm(this::open);
    closing = loop.alarm(() -> finish(MillraceException.closed()));
    mailbox = new Mailbox<>(changed, delivery -> begin(delivery.lease));
    mailbox.expectTakers(how.slots());
    recall = new Recall(connection, mailbox, changed);
    sessions.add(this);
  }

  /** Opens the session, unless it has failed with this error before it could begin. */
  void start(MillraceException error) {
    connection.loop().execute(error == null ? this::open : () -> finish(error));
  }

  /** Returns false for a message that has expired in the buffer, and releases it. */
  private boolean begin(Lease lease) {
    boolean isGivenUp = lease.isPastDeadline();
    if (isGivenUp || lease.hasExpired()) {
      if (isGivenUp) {
        String text = "a request of {0} is dropped, because its caller has given up";
        LOG.log(Logger.Level.WARNING, text, address);
      }
      expired.incrementAndGet();
      // With the delay, the queue expires the message before it would deliver it again.
      lease.settleIfOpen(Verdict.release(isGivenUp ? lease.timeLeft : null));
      return false;
    }
    lease.begin();
    begun.add(lease);
    return true;
  }

  /** Settles a message. */
  void settle(Lease lease) {
    verdicts.add(lease);
    changed.run();
  }

  /**
   * Releases buffered messages, and ends the session when all others are settled. The result does
   * not wait for messages that the program still has.
   */
  CompletableFuture<Void> stop() {
    CompletableFuture<Boolean> isInUse = new CompletableFuture<>();
    Runnable task =
        () -> {
          isStopping = true;
          mailbox.remove(delivery -> true).forEach(delivery -> delivery.lease.release());
          mailbox.end(null);
          work();
          isInUse.complete(inHand().messages > 0);
          if (inHand().messages == 0) {
            endSoon();
          }
        };
    connection.loop().execute(task);
    return isInUse.thenCompose(isTrue -> isTrue ? CompletableFuture.completedFuture(null) : ended);
  }

  /** Sends settlements, releases all other messages, and ends the session. */
  CompletableFuture<Void> close() {
    Runnable task =
        () -> {
          isStopping = true;
          mailbox.remove(delivery -> true);
          mailbox.end(null);
          List.copyOf(held.values()).forEach(Lease::release);
          work();
          endSoon();
        };
    connection.loop().execute(task);
    return ended;
  }

  /** Ends the session after a time limit if the broker does not answer. */
  private void endSoon() {
    if (!ended.isDone() && !closing.isSet()) {
      closing.after(CLOSE_NANOS);
    }
  }

  /** Number of messages that the program has taken and not settled, and the age of the oldest. */
  record InHand(int messages, long oldestNanos) {}

  InHand inHand() {
    int messages = 0;
    long oldest = 0;
    long now = System.nanoTime();
    for (Lease lease : held.values()) {
      if (lease.isBegun() && !lease.isSettled()) {
        messages++;
        oldest = Math.max(oldest, now - lease.since);
      }
    }
    return new InHand(messages, oldest);
  }

  private boolean isFinished() {
    return isStopping && held.isEmpty() && settlements.isEmpty();
  }

  private void open() {
    if (!ended.isDone() && stream == null && !isChoosing) {
      isChoosing = true;
      connection.routing().route(address, 0, this::open);
    }
  }

  private void open(Route chosen) {
    isChoosing = false;
    if (ended.isDone()) {
      return;
    }
    route = chosen;
    hasOpened = false;
    isOutdated = false;
    recall.reset();
    expected = 0;
    owedBytes = 0;
    isPongDue = false;
    isDraining = false;
    extendAt = System.nanoTime();
    try {
      stream = connection.open(route, CONSUME, this);
    } catch (MillraceException failure) {
      finish(failure);
      return;
    }
    Protocol.ConsumeFrame frame = new Protocol.ConsumeFrame();
    frame.open = new Protocol.ConsumeOpen();
    frame.open.address = address;
    frame.open.consumer = name;
    frame.open.session = id;
    frame.open.selector = selector;
    begun.clear();
    long waiting = 0;
    for (Lease lease : held.values()) {
      frame.open.held.add(lease.tag);
      waiting += lease.size;
      if (lease.isBegun()) {
        begun.add(lease);
      }
    }
    frame.open.credit = credit(ask(), Math.max(WINDOW_BYTES - waiting, WINDOW_BYTES_MIN));
    send(frame);
  }

  /** Sends all frames that are due, and sets the timer for the next extension of leases. */
  private void work() {
    left += expired.getAndSet(0);
    for (Lease lease = verdicts.poll(); lease != null; lease = verdicts.poll()) {
      if (lease.isCommitted()) {
        held.remove(lease.tag, lease);
        lease.decided.complete(null);
      } else if (held.get(lease.tag) == lease) {
        settlements.add(lease, lease.verdict());
      } else {
        lease.decided.completeExceptionally(MillraceException.stale());
      }
    }
    if (stream == null) {
      return;
    }
    keepLeases();
    for (Protocol.ConsumeFrame frame = frame(); frame != null; frame = frame()) {
      send(frame);
    }
    if (isFinished()) {
      // If this frame is lost, the broker ends the session after its time to live.
      Protocol.ConsumeFrame frame = new Protocol.ConsumeFrame();
      frame.close = new Protocol.ConsumeClose();
      stream.send(frame);
      stream.finish();
      endSoon();
      return;
    }
    if (isDraining && held.isEmpty()) {
      // Without messages, the server does not have to wait for this client.
      stream.finish();
    }
    alarm.notLaterThan(extendAt);
    if (mayRecall()) {
      alarm.notLaterThan(System.nanoTime() + Math.min(recall.nanosLeft(), leaseNanos));
    }
  }

  private boolean mayRecall() {
    return !prefetch.isFixed && !isDraining;
  }

  /**
   * Sends a frame, together with the tags of messages that were taken since the last frame and are
   * not settled.
   */
  private void send(Protocol.ConsumeFrame frame) {
    for (Lease lease = begun.poll(); lease != null; lease = begun.poll()) {
      if (!lease.isSettled()) {
        frame.begun.add(lease.tag);
      }
    }
    stream.send(frame);
  }

  /** Returns the next frame to send, or null. */
  private Protocol.ConsumeFrame frame() {
    Protocol.ConsumeFrame frame = new Protocol.ConsumeFrame();
    if (settlements.isDue()) {
      frame.settle = settlements.next();
      return frame;
    }
    if (isPongDue) {
      isPongDue = false;
      frame.pong = new Protocol.Pong();
      return frame;
    }
    if (mayRecall() && recall.begin()) {
      frame.drain = new Protocol.ConsumeDrain();
      return frame;
    }
    int messages = isStopping || isDraining ? 0 : ask();
    if (messages == 0 && owedBytes <= WINDOW_BYTES / 2) {
      return null;
    }
    frame.credit = credit(messages, owedBytes);
    owedBytes = 0;
    return frame;
  }

  private static Protocol.ConsumeCredit credit(int messages, long bytes) {
    Protocol.ConsumeCredit credit = new Protocol.ConsumeCredit();
    credit.messages = messages;
    credit.bytes = bytes;
    return credit;
  }

  /** Returns the number of messages to request now, and counts them as expected. */
  private int ask() {
    if (recall.isUnderWay(held) || (isPaused && !mailbox.isWanted())) {
      return 0;
    }
    isPaused = false;
    int messages = (int) Math.min(prefetch.missing(mailbox.pace(), expected), left);
    mailbox.callWhenLeft(prefetch.ahead() / 2);
    left -= messages;
    expected += messages;
    return messages;
  }

  /**
   * Extends leases after a third of their time, and releases messages that were buffered for too
   * long.
   */
  private void keepLeases() {
    long now = System.nanoTime();
    if (now - extendAt < 0) {
      return;
    }
    extendAt = now + leaseNanos / 3;
    List<Delivery> stale = mailbox.removeOlderThan(leaseNanos / 2);
    for (Delivery delivery : stale) {
      delivery.lease.release();
    }
    left += stale.size();
    isPaused |= !stale.isEmpty();
    for (Lease lease : held.values()) {
      if (!lease.isSettled()) {
        settlements.add(lease, Verdict.EXTEND);
        reportSlow(lease, now - lease.since);
      }
    }
  }

  private void reportSlow(Lease lease, long age) {
    if (age > (lease.reports + 1) * SLOW_NANOS) {
      lease.reports++;
      long minutes = TimeUnit.NANOSECONDS.toMinutes(age);
      LOG.log(
          Logger.Level.WARNING,
          "a message of {0} has been worked on for {1} min",
          address,
          minutes);
    }
  }

  @Override
  public void heard(Protocol.ConsumeReply reply, int bytes) {
    // Closing the session releases the messages that cross the last frame.
    if (reply.deliveries != null && !isFinished()) {
      delivered(reply.deliveries.deliveries, bytes);
    } else if (reply.results != null) {
      settled(reply.results);
    } else if (reply.ping != null) {
      isPongDue = true;
    } else if (reply.opened != null) {
      backoff.reset();
      if (!id.isEmpty() && !id.equals(reply.opened.session)) {
        forget(MillraceException.stale());
      }
      id = reply.opened.session;
      hasOpened = true;
      if (isOutdated) {
        outdated();
        return;
      }
    } else if (reply.lost != null) {
      lose(reply.lost.tags);
    } else if (reply.drain != null) {
      isDraining = true;
    } else if (reply.caughtUp != null) {
      left += expected + recall.end();
      expected = 0;
      isPaused = true;
      prefetch.forget(mailbox.pace());
    }
    changed.run();
  }

  @Override
  public void writable() {
    // Nothing to do: frames of a consumer are small, and limited by the messages that it has.
  }

  private void delivered(List<Protocol.Delivery> deliveries, int bytes) {
    List<Delivery> fresh = new ArrayList<>();
    owedBytes += bytes;
    for (Protocol.Delivery wire : deliveries) {
      expected = Math.max(expected - 1, 0);
      if (held.containsKey(wire.tag)) {
        left++;
        continue;
      }
      Lease lease = new Lease(wire, bytes / deliveries.size(), deadlines.timeLeft(wire), this);
      held.put(wire.tag, lease);
      fresh.add(new Delivery(wire, lease, connection));
    }
    Duration lease = deliveries.isEmpty() ? null : deliveries.getFirst().lease;
    if (lease != null && !lease.isZero() && lease.toNanos() != leaseNanos) {
      leaseNanos = lease.toNanos();
      long soon = System.nanoTime() + leaseNanos / 3;
      extendAt = soon - extendAt < 0 ? soon : extendAt;
    }
    if (isStopping) {
      fresh.forEach(delivery -> delivery.lease.release());
    } else {
      mailbox.put(fresh);
    }
  }

  private void settled(Protocol.SettleResults results) {
    for (Settlements.Answer answer : settlements.answers(results)) {
      Lease lease = answer.lease();
      if (!answer.isExtension()) {
        held.remove(lease.tag, lease);
        decided(lease, answer.error());
      } else if (answer.error() != null && !lease.isSettled()) {
        lose(List.of(lease.tag));
      }
    }
  }

  private void decided(Lease lease, MillraceException error) {
    if (error == null) {
      lease.decided.complete(null);
      return;
    }
    boolean isStale = error.reason().equals(MillraceException.STALE_DELIVERY);
    // Stale leases are not logged: either this was done before, or the settlement was repeated.
    if (!isStale && lease.decided.getNumberOfDependents() == 0) {
      LOG.log(Logger.Level.WARNING, "a message of " + address + " could not be settled", error);
    }
    // The first attempt has probably settled the message.
    boolean isUnknown = isStale && lease.isAttempted;
    lease.decided.completeExceptionally(isUnknown ? error.with(Applied.UNKNOWN) : error);
  }

  /** Removes messages whose leases have ended before they were settled. */
  private void lose(List<String> tags) {
    int inHand = 0;
    for (String tag : tags) {
      Lease lease = held.remove(tag);
      if (lease != null && !lease.isSettled()) {
        lease.lose();
        inHand += lease.isLost() ? 1 : 0;
      }
    }
    int withdrawn = mailbox.remove(delivery -> !held.containsKey(delivery.lease.tag)).size();
    left += withdrawn;
    if (inHand > withdrawn && !isStopping) {
      String text = "leases on {0} messages of {1} ended while the program had them";
      LOG.log(Logger.Level.WARNING, text, inHand - withdrawn, address);
    }
  }

  /** Continues the session on another stream at once. */
  @Override
  public void outdated() {
    isOutdated = true;
    // Before the broker has accepted the session, the client could not resume it.
    if (hasOpened) {
      stream.cancel();
      hasLost();
      settlements.resend();
      open();
    }
  }

  private Stream<?, ?> hasLost() {
    Stream<?, ?> lost = stream;
    stream = null;
    alarm.cancel();
    left += expected;
    expected = 0;
    return lost;
  }

  /** Continues on the next stream after one has ended, unless the error is permanent. */
  @Override
  public void ended(MillraceException error) {
    Stream<?, ?> lost = hasLost();
    if (error != null && error.reason().equals("SESSION_EXPIRED") && !id.isEmpty()) {
      // A delayed request of an earlier stream can end a stream that was accepted. The session
      // exists then, and the next attempt tells.
      if (!hasOpened) {
        forget(error);
      }
    } else if (error != null && !error.isTransient()) {
      finish(error);
      return;
    } else if (error != null || isDraining) {
      connection.failed(lost, error);
    }
    if (isFinished()) {
      finish(MillraceException.closed());
      return;
    }
    settlements.resend();
    Optional<Duration> after = error == null ? Optional.empty() : error.retryAfter();
    connection.routing().again(reopening, route, backoff.next(after));
  }

  /** Forgets the session, because the broker has ended it with all its leases. */
  private void forget(MillraceException error) {
    id = "";
    for (Lease lease : settlements.clear()) {
      held.remove(lease.tag, lease);
      decided(lease, error.with(Applied.UNKNOWN));
    }
    lose(List.copyOf(held.keySet()));
  }

  private void finish(MillraceException error) {
    if (ended.isDone()) {
      return;
    }
    alarm.cancel();
    reopening.cancel();
    closing.cancel();
    if (stream != null) {
      stream.cancel();
      stream = null;
    }
    forget(error);
    mailbox.end(error);
    sessions.remove(this);
    ended.complete(null);
  }
}
