package dev.millrace.client;

import static java.util.Objects.requireNonNull;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalInt;
import java.util.function.Consumer;

/**
 * A message as its publisher writes it. Messages do not change: each {@code with} method returns a
 * new one. Fields that are not set are empty, never null.
 */
public class Message {
  /** Ten thousand years, the longest duration of the protocol. */
  private static final Duration DELAY_MAX = Duration.ofDays(3_652_500);

  final Protocol.Message wire;

  /** Null if there is none. The protocol has only {@code deliverAt}; see {@link #scheduled}. */
  private final Duration delay;

  Message(Protocol.Message wire) {
    this(wire, null);
  }

  private Message(Protocol.Message wire, Duration delay) {
    if (delay != null && wire.deliverAt != null) {
      throw new IllegalArgumentException("a message has a delay or deliverAt, not both");
    }
    this.wire = wire;
    this.delay = delay;
  }

  /** Creates a message with these bytes, which must not change afterwards. */
  public static Message of(byte[] payload) {
    Protocol.Message wire = new Protocol.Message();
    wire.payload = requireNonNull(payload);
    return new Message(wire);
  }

  /** Creates a message with this text, encoded as UTF-8. */
  public static Message of(String payload) {
    return of(payload.getBytes(StandardCharsets.UTF_8));
  }

  /** Creates a message without a payload, which means that the value of its key was deleted. */
  public static Message withoutPayload() {
    Protocol.Message wire = new Protocol.Message();
    wire.noPayload = true;
    return new Message(wire);
  }

  /**
   * Sets the key. Messages of a topic with the same key stay in order. An empty text means that
   * there is no key.
   */
  public final Message withKey(String key) {
    return with(made -> Keys.set(made, key));
  }

  /** Sets a binary key. An empty array is an empty key. */
  public final Message withKey(byte[] key) {
    return with(made -> Keys.set(made, key));
  }

  /**
   * Sets the subject: words separated by dots, such as {@code order.eu.created}, which the patterns
   * of bindings match.
   */
  public final Message withSubject(String subject) {
    return with(made -> made.subject = requireNonNull(subject));
  }

  /** Adds a header without a value. */
  public final Message withHeader(String name) {
    return withAny(name, null);
  }

  /** Adds a header with a text. A name may occur several times. */
  public final Message withHeader(String name, String value) {
    return withAny(name, requireNonNull(value));
  }

  /** Adds a header with bytes. */
  public final Message withHeader(String name, byte[] value) {
    return withAny(name, requireNonNull(value));
  }

  /** Adds a header with a whole number. */
  public final Message withHeader(String name, long value) {
    return withAny(name, value);
  }

  /** Adds a header with a decimal number. */
  public final Message withHeader(String name, double value) {
    return withAny(name, value);
  }

  /** Adds a header with true or false. */
  public final Message withHeader(String name, boolean value) {
    return withAny(name, value);
  }

  /** Adds a header with a time. */
  public final Message withHeader(String name, Instant value) {
    return withAny(name, requireNonNull(value));
  }

  /** Adds a header with a list of values. {@link Header} describes their types. */
  public final Message withHeader(String name, List<?> values) {
    return withAny(name, requireNonNull(values));
  }

  /** Adds a header with named values. {@link Header} describes their types. */
  public final Message withHeader(String name, Map<String, ?> fields) {
    return withAny(name, requireNonNull(fields));
  }

  /** Sets the id of the message, for people and tracing. */
  public final Message withId(String id) {
    return with(made -> made.id = requireNonNull(id));
  }

  /** Sets the media type of the payload, such as {@code application/json}. */
  public final Message withContentType(String contentType) {
    return with(made -> made.contentType = requireNonNull(contentType));
  }

  /** Sets the encoding of the payload, such as {@code gzip}. */
  public final Message withContentEncoding(String contentEncoding) {
    return with(made -> made.contentEncoding = requireNonNull(contentEncoding));
  }

  /** Sets the kind of the message, such as {@code OrderPlaced}. */
  public final Message withType(String type) {
    return with(made -> made.type = requireNonNull(type));
  }

  /** Sets the name of the program that publishes the message. */
  public final Message withAppId(String appId) {
    return with(made -> made.appId = requireNonNull(appId));
  }

  /** Sets the user on whose behalf the message is published. Brokers do not verify it. */
  public final Message withUserId(String userId) {
    return with(made -> made.userId = requireNonNull(userId));
  }

  /** Sets the priority, from 0 to 255. Messages with a higher priority are delivered first. */
  public final Message withPriority(int priority) {
    return with(made -> made.priority = priority);
  }

  /** Sets the time until the message expires. */
  public final Message withTtl(Duration ttl) {
    return with(made -> made.ttl = requireNonNull(ttl));
  }

  /** Sets the earliest time at which queues deliver the message. */
  public final Message withDeliverAt(Instant deliverAt) {
    return with(made -> made.deliverAt = requireNonNull(deliverAt));
  }

  /** Removes {@link #deliverAt}, so that a message that was received can get a new delay. */
  public final Message withoutDeliverAt() {
    return with(made -> made.deliverAt = null);
  }

  /**
   * Sets {@link #deliverAt} to this long after each call that publishes the message.
   *
   * @throws IllegalArgumentException if the delay is negative, or the message has {@code deliverAt}
   */
  public final Message withDelay(Duration delay) {
    if (delay.isNegative() || delay.compareTo(DELAY_MAX) > 0) {
      throw new IllegalArgumentException("delay " + delay + ": from 0 to 10000 years");
    }
    return new Message(copy(), delay);
  }

  /** Sets the time at which the message was created, by the publisher's clock. */
  public final Message withProducedAt(Instant producedAt) {
    return with(made -> made.producedAt = requireNonNull(producedAt));
  }

  /** The message in its original protocol, if that was another one. */
  public final Message withOrigin(Origin origin) {
    Protocol.Origin wire = new Protocol.Origin();
    wire.protocol = origin.protocol();
    wire.header = origin.header();
    return with(made -> made.origin = wire);
  }

  /** Id that connects a request with its answer. */
  public final Message withCorrelationId(String correlationId) {
    return with(made -> made.correlationId = requireNonNull(correlationId));
  }

  /** The address for answers. */
  public final Message withReplyTo(String replyTo) {
    return with(made -> made.replyTo = requireNonNull(replyTo));
  }

  /** The W3C trace context of the sender. */
  public final Message withTraceparent(String traceparent) {
    return with(made -> made.traceparent = requireNonNull(traceparent));
  }

  /**
   * Sets the dedup id. Other messages with this id are not stored, for as long as the queue or
   * topic remembers it.
   */
  public final Message withDedupId(String dedupId) {
    return with(made -> made.dedupId = requireNonNull(dedupId));
  }

  /** The payload, which is not copied. */
  public final byte[] payload() {
    return wire.payload;
  }

  /** Whether the message has a payload, which may be empty. See {@link #withoutPayload}. */
  public final boolean hasPayload() {
    return !wire.noPayload;
  }

  /** The payload, decoded as UTF-8. */
  public final String text() {
    return new String(wire.payload, StandardCharsets.UTF_8);
  }

  /** The key; empty if there is none, or if it is not a text. See {@link #keyBytes}. */
  public final String key() {
    return wire.binaryKey == null ? wire.key : Keys.text(wire.binaryKey);
  }

  /** The key as bytes; empty if there is none. */
  public final Optional<byte[]> keyBytes() {
    return Keys.bytes(wire);
  }

  /** The subject, see {@link #withSubject}. */
  public final String subject() {
    return wire.subject;
  }

  /** All headers in order. */
  public final List<Header> headers() {
    return wire.headers.stream().map(Header::of).toList();
  }

  /** The value of the first header with this name; empty if there is none. */
  public final Optional<Object> header(String name) {
    for (Protocol.Header header : wire.headers) {
      if (header.name.equals(name)) {
        return Optional.ofNullable(Header.of(header).value());
      }
    }
    return Optional.empty();
  }

  /** The id of the message; see {@link #withId}. */
  public final String id() {
    return wire.id;
  }

  /** The media type of the payload; see {@link #withContentType}. */
  public final String contentType() {
    return wire.contentType;
  }

  /** See {@link #withContentEncoding}. */
  public final String contentEncoding() {
    return wire.contentEncoding;
  }

  /** See {@link #withType}. */
  public final String type() {
    return wire.type;
  }

  /** See {@link #withAppId}. */
  public final String appId() {
    return wire.appId;
  }

  /** See {@link #withUserId}. */
  public final String userId() {
    return wire.userId;
  }

  /** See {@link #withPriority}. */
  public final OptionalInt priority() {
    return wire.priority == null ? OptionalInt.empty() : OptionalInt.of(wire.priority);
  }

  /** See {@link #withTtl}. */
  public final Optional<Duration> ttl() {
    return Optional.ofNullable(wire.ttl);
  }

  /** See {@link #withDeliverAt}. */
  public final Optional<Instant> deliverAt() {
    return Optional.ofNullable(wire.deliverAt);
  }

  /** See {@link #withProducedAt}. */
  public final Optional<Instant> producedAt() {
    return Optional.ofNullable(wire.producedAt);
  }

  /** The message in its original protocol, if that was another one. */
  public final Optional<Origin> origin() {
    return Optional.ofNullable(wire.origin).map(made -> new Origin(made.protocol, made.header));
  }

  /** Id that connects a request with its answer. */
  public final String correlationId() {
    return wire.correlationId;
  }

  /** The address for answers. */
  public final String replyTo() {
    return wire.replyTo;
  }

  /** The W3C trace context of the sender. */
  public final String traceparent() {
    return wire.traceparent;
  }

  /** See {@link #withDedupId}. */
  public final String dedupId() {
    return wire.dedupId;
  }

  private Message withAny(String name, Object value) {
    Protocol.Header header = Header.toWire(requireNonNull(name), value);
    return with(made -> made.headers.add(header));
  }

  /**
   * Returns the message without the information why it was a dead letter. The broker refuses to
   * store a message with it.
   */
  final Message withoutDeath() {
    return wire.death == null ? this : with(made -> {});
  }

  /** Returns the message with the time at which its delay ends if it starts now. */
  final Message scheduled() {
    return delay == null ? this : new Message(wire).withDeliverAt(Instant.now().plus(delay));
  }

  private Message with(Consumer<Protocol.Message> change) {
    Protocol.Message made = copy();
    change.accept(made);
    return new Message(made, delay);
  }

  final Protocol.Message copy() {
    Protocol.Message made = new Protocol.Message();
    made.payload = wire.payload;
    made.noPayload = wire.noPayload;
    made.key = wire.key;
    made.binaryKey = wire.binaryKey;
    made.subject = wire.subject;
    made.headers.addAll(wire.headers);
    made.id = wire.id;
    made.contentType = wire.contentType;
    made.contentEncoding = wire.contentEncoding;
    made.type = wire.type;
    made.appId = wire.appId;
    made.userId = wire.userId;
    made.priority = wire.priority;
    made.ttl = wire.ttl;
    made.deliverAt = wire.deliverAt;
    made.producedAt = wire.producedAt;
    made.origin = wire.origin;
    made.correlationId = wire.correlationId;
    made.replyTo = wire.replyTo;
    made.traceparent = wire.traceparent;
    made.dedupId = wire.dedupId;
    return made;
  }
}
