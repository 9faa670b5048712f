package dev.millrace.client;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;

/** A queue of the fake broker. The payload of each message is its tag. */
final class FakeQueue implements FakeBroker.Answers<Protocol.ConsumeFrame, Protocol.ConsumeReply> {
  private static final List<String> OUTCOMES =
      List.of("", "accept", "release", "retry", "reject", "extend");

  /** The settlements as text: an outcome and a tag, such as {@code accept 1}. */
  final List<String> settled = new CopyOnWriteArrayList<>();

  /** The settlements in the order in which they arrived. */
  final List<Protocol.Settlement> settlements = new CopyOnWriteArrayList<>();

  private final String[] tags;
  private boolean isDelivered;

  FakeQueue(String... tags) {
    this.tags = tags;
  }

  @Override
  public void heard(
      Protocol.ConsumeFrame frame,
      FakeBroker.Call<Protocol.ConsumeFrame, Protocol.ConsumeReply> call) {
    if (frame.open != null) {
      Protocol.ConsumeReply opened = new Protocol.ConsumeReply();
      opened.opened = new Protocol.ConsumeOpened();
      opened.opened.session = "s";
      call.send(opened);
      if (!isDelivered) {
        isDelivered = true;
        deliver(call, tags);
      }
    }
    if (frame.settle != null) {
      Protocol.ConsumeReply results = new Protocol.ConsumeReply();
      results.results = new Protocol.SettleResults();
      results.results.sequence = frame.settle.sequence;
      for (Protocol.Settlement settlement : frame.settle.settlements) {
        settlements.add(settlement);
        settlement.tags.forEach(tag -> settled.add(OUTCOMES.get(settlement.outcome) + " " + tag));
      }
      call.send(results);
    }
  }

  /**
   * Delivers messages; a tag such as {@code 1:blue} has a key. Their lease is long, because a
   * client gives back what has waited for half of it.
   */
  static void deliver(
      FakeBroker.Call<Protocol.ConsumeFrame, Protocol.ConsumeReply> call, String... tags) {
    deliver(call, Duration.ofMinutes(10), tags);
  }

  static void deliver(
      FakeBroker.Call<Protocol.ConsumeFrame, Protocol.ConsumeReply> call,
      Duration lease,
      String... tags) {
    Protocol.ConsumeReply reply = new Protocol.ConsumeReply();
    reply.deliveries = new Protocol.Deliveries();
    for (String tag : tags) {
      Protocol.Delivery delivery = new Protocol.Delivery();
      delivery.tag = tag;
      delivery.lease = lease;
      delivery.message = Message.of(tag).withKey(tag.replaceFirst("[^:]*:?", "")).wire;
      reply.deliveries.deliveries.add(delivery);
    }
    call.send(reply);
  }

  /** Settlements without extensions, sorted by tag. */
  List<String> verdicts() {
    return settled.stream().filter(one -> !one.startsWith("extend")).sorted().toList();
  }
}
