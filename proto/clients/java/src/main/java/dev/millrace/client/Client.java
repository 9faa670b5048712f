package dev.millrace.client;

import java.net.InetAddress;
import java.net.UnknownHostException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.OptionalInt;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;

/**
 * Publishes, consumes and reads. One client serves a whole program and all of its threads, and
 * connects when it is used.
 *
 * <pre>{@code
 * try (var client = Client.connect("http://127.0.0.1:7070")) {
 *   client.publish("queue/billing", Message.of("5 EUR").withKey("customer-7"));
 * }
 * }</pre>
 *
 * <p>Addresses are {@code queue/NAME}, {@code topic/NAME} and, for dead letters, {@code
 * queue/NAME/dead}. Another namespace than the client's stands before the name. An address that
 * makes no sense is an {@link IllegalArgumentException}; whatever else fails is a {@link
 * MillraceException}.
 */
public final class Client implements AutoCloseable {
  /** Time limit for outboxes to notice that the connection is closed. */
  private static final long FAILING_NANOS = Duration.ofSeconds(5).toNanos();

  private final ClientOptions options;
  private final Connection connection;
  private final Loop loop = new Loop();
  private final FeatureLevel level;
  private final Requester requester;

  /** Outboxes for {@link #publish}, by complete address. */
  private final Map<String, Outbox> outboxes = new ConcurrentHashMap<>();

  /** Outboxes with unanswered messages, or with errors that were not reported. */
  private final Set<Outbox> busy = ConcurrentHashMap.newKeySet();

  private final Set<Session> sessions = ConcurrentHashMap.newKeySet();
  private volatile boolean isClosing;

  private Client(String server, ClientOptions options) {
    this.options = options;
    connection = new Connection(loop, Connection.servers(server), options);
    level = new FeatureLevel(connection, options.timeout);
    requester = new Requester(connection);
  }

  /**
   * Creates a client for the servers in {@code MILLRACE_SERVER}, or for {@code
   * http://127.0.0.1:7070}.
   */
  public static Client connect() {
    return connect(ClientOptions.defaults());
  }

  /** Creates a client as {@link #connect()} does, with other settings. */
  public static Client connect(ClientOptions options) {
    return connect(environment("MILLRACE_SERVER", "http://127.0.0.1:7070"), options);
  }

  /**
   * Creates a client for {@code http://HOST:PORT}, or {@code https://HOST:PORT} with TLS. Several
   * servers are separated by commas.
   */
  public static Client connect(String server) {
    return connect(server, ClientOptions.defaults());
  }

  /** Creates a client as {@link #connect(String)} does, with other settings. */
  public static Client connect(String server, ClientOptions options) {
    return new Client(server, options);
  }

  /**
   * Publishes a message, and returns when it is stored. Messages that several threads publish at
   * the same time share a batch.
   */
  public Receipt publish(String address, Message message) {
    CompletableFuture<Receipt> receipt = publishAsync(address, message);
    try {
      return Waits.get(receipt);
    } finally {
      // After an interrupt, the message is not sent any more.
      receipt.cancel(false);
    }
  }

  /**
   * Publishes a message, and waits only while the buffer is full. The future completes when the
   * message is stored. Callbacks of the future must not block, because they run on the thread that
   * extends leases. The future's {@code Async} methods run them elsewhere. If the future is
   * cancelled or times out, the message is not sent any more, but may be on its way already.
   */
  public CompletableFuture<Receipt> publishAsync(String address, Message message) {
    checkOpen();
    String whole = complete(address, "queue", "topic");
    Outbox outbox = outboxes.computeIfAbsent(whole, made -> outbox(made, null));
    CompletableFuture<Receipt> receipt = new CompletableFuture<>();
    try {
      outbox.add(message, receipt, 0);
    } catch (InterruptedException interrupt) {
      throw Waits.interrupted(Applied.NO);
    } catch (MillraceException refusal) {
      receipt.completeExceptionally(refusal);
    }
    return receipt;
  }

  /**
   * Removes a message that was never delivered, such as a delayed one, or that is parked. Needs the
   * right {@code manage}.
   *
   * @param offset from the receipt of a publish to this queue. The offset in the receipt of a topic
   *     is another message in a bound queue.
   * @return false if the message was delivered or removed before, or does not exist
   * @throws MillraceException with {@link Applied#UNKNOWN} if the reply to an attempt is lost, and
   *     the next attempt finds no message
   */
  public boolean cancel(String queue, long offset) {
    checkOpen();
    return new Cancellation(complete(queue, "queue"), offset).run(connection, options.timeout);
  }

  /**
   * Like {@link #cancel(String, long)}, but cannot remove another message by mistake.
   *
   * @throws IllegalArgumentException unless a publish to this queue has returned this very object,
   *     with an offset
   */
  public boolean cancel(String queue, Receipt receipt) {
    String whole = complete(queue, "queue");
    if (receipt.offset().isEmpty()) {
      throw new IllegalArgumentException("receipt without an offset: want one that was synced");
    }
    if (!ReceiptOrigins.isOf(receipt, whole)) {
      throw new IllegalArgumentException("receipt: want the one of a publish to " + whole);
    }
    return cancel(whole, receipt.offset().getAsLong());
  }

  /** Returns an empty commit. Sending it needs feature level 5. */
  public Commit commit() {
    checkOpen();
    return new Commit(connection, options, address -> complete(address, "queue", "topic"));
  }

  /** Returns a publisher for many messages. Closing it waits for all of them. */
  public Publisher publisher(String address) {
    checkOpen();
    return new Publisher(outbox(complete(address, "queue", "topic"), null));
  }

  /**
   * Returns a publisher that sends all messages to one partition of a topic, regardless of their
   * keys.
   */
  public Publisher publisher(String address, int partition) {
    checkOpen();
    return new Publisher(outbox(complete(address, "topic"), partition));
  }

  /** Takes messages of a queue without a handler. */
  public Deliveries consume(String address) {
    return consume(address, Consuming.NO_LIMIT);
  }

  /** Takes the messages of a queue that fulfil a condition. Needs feature level 5. */
  public Deliveries consume(String address, String selector) {
    return consume(address, Consuming.NO_LIMIT, Objects.requireNonNull(selector));
  }

  /** Takes this number of messages of a queue without a handler. */
  public Deliveries consume(String address, int limit) {
    return consume(address, limit, "");
  }

  private Deliveries consume(String address, int limit, String selector) {
    if (limit < 1) {
      throw new IllegalArgumentException("limit " + limit + ": at least 1");
    }
    return new Deliveries(
        session(address, new Consuming(limit, 1, OptionalInt.empty(), selector)), limit);
  }

  /** Calls a handler for each message of a queue, one at a time. */
  public Worker work(String address, Handler handler) {
    return work(address, handler, Work.concurrency(1));
  }

  /**
   * Calls a handler for each message of a queue, in threads of the worker, until the worker is
   * closed. {@link Handler#handle} describes how messages are settled.
   */
  public Worker work(String address, Handler handler, Work how) {
    return start(address, batch -> handler.handle(batch.getFirst()), how, null);
  }

  /** Calls a handler with up to 100 messages at a time. The first waits up to 50 ms for more. */
  public Worker workBatches(String address, BatchHandler handler) {
    return workBatches(address, handler, 100, Duration.ofMillis(50), Work.concurrency(1));
  }

  /**
   * Like {@link #work(String, Handler, Work)}, but calls the handler with several messages. The
   * concurrency counts batches. The span of a batch continues the trace of its first message.
   *
   * @param size upper bound for the messages of a batch
   * @param wait how long the first message of a batch waits for more
   */
  public Worker workBatches(
      String address, BatchHandler handler, int size, Duration wait, Work how) {
    if (size < 1) {
      throw new IllegalArgumentException("size " + size + ": at least 1");
    }
    if (how.isByKey) {
      throw new IllegalArgumentException("orderByKey is not for batches");
    }
    Worker.Batches batches = new Worker.Batches(size, Mailbox.nanos(wait));
    return start(address, batch -> handler.handle(new ArrayList<>(batch)), how, batches);
  }

  private Worker start(String address, BatchHandler handler, Work how, Worker.Batches batches) {
    Session session =
        session(
            address,
            new Consuming(Consuming.NO_LIMIT, how.concurrency, how.prefetch, how.selector));
    Tracing tracing = options.tracing;
    BatchHandler traced =
        batch -> tracing.process(session.address, batch.getFirst(), first -> handler.handle(batch));
    return new Worker(session, tracing == null ? handler : traced, how, batches);
  }

  /** Reads a topic, and waits for new messages at its end. Reading does not remove messages. */
  public Events read(String address, Position from) {
    checkOpen();
    String topic = complete(address, "topic");
    return new Events(new TopicReader(connection, topic, from, Map.of(), null));
  }

  /** Reads a topic up to the newest message at the time of the call. */
  public Events readToEnd(String address, Position from) {
    checkOpen();
    String topic = complete(address, "topic");
    TopicEnds found = new TopicEnds(connection, topic, from, options.timeout);
    return new Events(new TopicReader(connection, topic, from, found.starts, found.ends));
  }

  /** Reads a topic as a member of a consumer group, one message at a time. */
  public GroupReader readGroup(String address, String group, GroupHandler handler) {
    return readGroup(address, group, handler, GroupOptions.defaults());
  }

  /**
   * Calls a handler for each message in the partitions that the broker assigns to this member of a
   * consumer group, in threads of the reader, until the reader is closed. Close it before the
   * client, so that it can commit and leave.
   *
   * @param group {@code NAME}, in the namespace of the topic, or {@code group/NAMESPACE/NAME}
   */
  public GroupReader readGroup(
      String address, String group, GroupHandler handler, GroupOptions how) {
    checkOpen();
    Protocol.SubscribeOpen open = how.opening(complete(address, "topic"), group);
    return new GroupReader(new Member(connection, open, handler, how), level);
  }

  /**
   * Publishes a request, and returns its answer. Fails with {@link MillraceException#NO_ANSWER} if
   * none comes in time, or none can come any more. A request that was not sent by then is dropped,
   * and workers skip one whose deadline has passed.
   */
  public Message request(String address, Message message, Duration timeout) {
    checkOpen();
    return requester.ask(message, timeout, question -> publishAsync(address, question));
  }

  /** Returns the state of the client, for readiness probes and metrics. */
  public Health health() {
    return Waits.get(loop.ask(this::currentHealth));
  }

  /**
   * Waits until the broker has answered all publishes and settlements, at most for the time of
   * {@link ClientOptions#withTimeout}. Releases messages that are not settled, and disconnects.
   *
   * @throws PublishException if messages of a {@link Publisher} were not stored, and it was never
   *     flushed or closed
   */
  @Override
  public void close() {
    isClosing = true;
    requester.stop();
    List<CompletableFuture<Void>> closing = new ArrayList<>();
    sessions.forEach(session -> closing.add(session.close()));
    long deadline = System.nanoTime() + Mailbox.nanos(options.timeout);
    Refusals refusals = new Refusals();
    try {
      for (Outbox outbox : busy) {
        outbox.flush(deadline - System.nanoTime(), refusals);
      }
      closing.forEach(Waits::get);
      // Closing fails the messages that are still unanswered, at the latest after one backoff.
      loop.execute(connection::close);
      long end = System.nanoTime() + FAILING_NANOS;
      for (Outbox outbox : busy) {
        outbox.flush(end - System.nanoTime(), refusals);
      }
    } catch (InterruptedException interrupt) {
      throw Waits.interrupted(Applied.UNKNOWN);
    } finally {
      disconnect();
    }
    refusals.report();
  }

  /** Closes the connections, and waits for that: a closed client logs nothing any more. */
  private void disconnect() {
    CompletableFuture<Void> closed = CompletableFuture.runAsync(connection::close, loop);
    if (!Loop.isCurrent()) {
      closed.completeOnTimeout(null, FAILING_NANOS, TimeUnit.NANOSECONDS).join();
    }
  }

  static String environment(String name, String otherwise) {
    String value = System.getenv(name);
    return value == null || value.isEmpty() ? otherwise : value;
  }

  private Health currentHealth() {
    int messages = 0;
    long oldest = 0;
    for (Session session : sessions) {
      Session.InHand inHand = session.inHand();
      messages += inHand.messages();
      oldest = Math.max(oldest, inHand.oldestNanos());
    }
    Duration age = Duration.ofNanos(oldest);
    return new Health(connection.isConnected(), connection.silence(), messages, age);
  }

  private Outbox outbox(String address, Integer partition) {
    return new Outbox(connection, level, address, partition, options, busy);
  }

  private Session session(String address, Consuming how) {
    checkOpen();
    Session session = new Session(connection, complete(address, "queue"), name(), how, sessions);
    if (how.selector().isEmpty()) {
      session.start(null);
    } else {
      // An older broker would ignore the selector.
      level.requireLater(FeatureLevel.SESSIONS, "a selector", session.ended, session::start);
    }
    return session;
  }

  /**
   * Name that {@code millrace describe} shows for the consumer: the host name and the process id.
   */
  private static String name() {
    String host;
    try {
      host = InetAddress.getLocalHost().getHostName();
    } catch (UnknownHostException nameless) {
      host = "";
    }
    return host + "/" + ProcessHandle.current().pid();
  }

  private String complete(String address, String... kinds) {
    return Address.complete(address, options.namespace, kinds);
  }

  private void checkOpen() {
    if (isClosing) {
      throw MillraceException.closed();
    }
  }
}
