package dev.millrace.client;

import java.time.Duration;
import java.util.UUID;
import java.util.function.Consumer;

/** Settings of a {@link GroupReader}. Each method returns a new object. */
public final class GroupOptions {
  int concurrency = 1;
  int attemptsMax = 10;
  Duration grace = Duration.ofSeconds(25);
  Duration sessionTimeout = Duration.ofSeconds(30);
  private Position from = Position.earliest();
  private String instance = "";
  private int prefetch = TopicReader.AHEAD_MESSAGES;

  private GroupOptions() {}

  /** The default settings. */
  public static GroupOptions defaults() {
    return new GroupOptions();
  }

  /**
   * Where a group begins that has no cursor in the topic yet. The default is the oldest message.
   */
  public GroupOptions from(Position position) {
    check(position.partition == Position.ALL, "from: the broker chooses the partitions");
    return with(copy -> copy.from = position);
  }

  /**
   * Makes the member static: after it has stopped, its partitions wait for the session timeout for
   * a member with the same instance.
   */
  public GroupOptions withInstance(String name) {
    return with(copy -> copy.instance = name);
  }

  /** Number of handlers that run at the same time, each for another partition. The default is 1. */
  public GroupOptions withConcurrency(int handlers) {
    check(handlers >= 1, "concurrency " + handlers + ": at least 1");
    return with(copy -> copy.concurrency = handlers);
  }

  /**
   * How often a message is given to the handler before the reader ends with {@link
   * MillraceException#HANDLER_FAILED}. The default is 10; 0 means for ever.
   */
  public GroupOptions withAttemptsMax(int attempts) {
    check(attempts >= 0, "attemptsMax " + attempts + ": at least 0");
    return with(copy -> copy.attemptsMax = attempts);
  }

  /** Time that running handlers have when the reader is closed. The default is 25 seconds. */
  public GroupOptions withGrace(Duration time) {
    return with(copy -> copy.grace = time);
  }

  /**
   * A member that is silent for this long loses its partitions: 6 seconds to 30 minutes. The
   * default is 30 seconds.
   */
  public GroupOptions withSessionTimeout(Duration time) {
    boolean isValid =
        time.compareTo(Duration.ofSeconds(6)) >= 0 && time.compareTo(Duration.ofMinutes(30)) <= 0;
    check(isValid, "sessionTimeout " + time + ": 6 s to 30 min");
    return with(copy -> copy.sessionTimeout = time);
  }

  /** Upper bound for the messages that are received and not handled. The default is 1024. */
  public GroupOptions withPrefetch(int messages) {
    check(messages >= 1, "prefetch " + messages + ": at least 1");
    return with(copy -> copy.prefetch = messages);
  }

  /** What each stream of a new member says first. */
  Protocol.SubscribeOpen opening(String address, String group) {
    check(!group.isEmpty(), "the name of the group is empty");
    Protocol.SubscribeOpen open = new Protocol.SubscribeOpen();
    open.address = address;
    open.group = group;
    open.from = from.wire;
    open.instance = instance;
    open.member = UUID.randomUUID().toString();
    open.sessionTimeout = sessionTimeout;
    open.credit = new Protocol.ConsumeCredit();
    open.credit.messages = prefetch;
    open.credit.bytes = TopicReader.AHEAD_BYTES;
    return open;
  }

  private GroupOptions with(Consumer<GroupOptions> change) {
    GroupOptions copy = new GroupOptions();
    copy.concurrency = concurrency;
    copy.attemptsMax = attemptsMax;
    copy.grace = grace;
    copy.sessionTimeout = sessionTimeout;
    copy.from = from;
    copy.instance = instance;
    copy.prefetch = prefetch;
    change.accept(copy);
    return copy;
  }

  private static void check(boolean isValid, String text) {
    if (!isValid) {
      throw new IllegalArgumentException(text);
    }
  }
}
