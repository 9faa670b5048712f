import jakarta.jms.InvalidClientIDRuntimeException;
import jakarta.jms.InvalidDestinationRuntimeException;
import jakarta.jms.JMSContext;
import org.apache.qpid.jms.JmsTopic;

/** Subscriptions of each kind, and client ids. */
final class TopicCases extends Cases {
  public void subscribersGetWhatMatchesFromTheirStart() throws Exception {
    var sender = connect();
    send(sender, topic, "before");
    var all = connect().createConsumer(topic);
    var some = connect().createConsumer(topic, "text <> 'a'");
    send(sender, topic, "a", "b");
    only(all, "a", "b");
    only(some, "b");
  }

  public void wildcardsMatchWords() throws Exception {
    var one = connect().createConsumer(new JmsTopic(name + ".*"));
    final var any = connect().createConsumer(new JmsTopic(name + ".#"));
    send(connect(), new JmsTopic(name + ".a.b"), "deep");
    send(connect(), topic, "flat");
    only(one, "flat");
    only(any, "deep", "flat");
  }

  public void delaysHoldForSubscribers() throws Exception {
    var consumer = connect().createConsumer(topic);
    connect().createProducer().setDeliveryDelay(1000).send(topic, "late");
    equal(true, next(consumer, "late").getJMSDeliveryTime() <= System.currentTimeMillis());
  }

  public void noLocalLeavesOutTheOwnMessages() throws Exception {
    var context = identified();
    var plain = context.createConsumer(topic, null, true);
    final var durable = context.createDurableConsumer(topic, "s", "text <> 'b'", true);
    send(context, topic, "own");
    send(connect(), topic, "a", "b");
    only(plain, "a", "b");
    only(durable, "a");
  }

  public void durableSubscriptionsCollectUntilTheyAreUnsubscribed() throws Exception {
    try (var context = identified()) {
      context.createDurableConsumer(topic, "s", "text <> 'b'", false);
    }
    send(connect(), topic, "a", "b", "c");
    try (var context = identified()) {
      only(context.createDurableConsumer(topic, "s", "text <> 'b'", false), "a", "c");
    }
    var context = identified();
    send(context, topic, "d");
    context.unsubscribe("s");
    refused(InvalidDestinationRuntimeException.class, () -> context.unsubscribe("s"));
    only(context.createDurableConsumer(topic, "s", "text <> 'b'", false));
  }

  public void anotherSelectorOrTopicReplacesTheSubscription() throws Exception {
    var context = identified();
    context.createDurableConsumer(topic, "s").close();
    send(context, topic, "b");
    try (var consumer = context.createDurableConsumer(topic, "s", "text = 'b'", false)) {
      send(context, topic, "a", "b");
      only(consumer, "b");
    }
    var other = new JmsTopic(name + ".other");
    var consumer = context.createDurableConsumer(other, "s");
    send(context, topic, "b");
    send(context, other, "c");
    only(consumer, "c");
  }

  public void clientIdsAreUnique() {
    var first = identified();
    refused(InvalidClientIDRuntimeException.class, this::identified);
    first.close();
    identified();
  }

  public void clientIdsKeepSubscriptionsApart() throws Exception {
    var other = connect();
    other.setClientID(name + "-other");
    var theirs = other.createDurableConsumer(topic, "s");
    var ours = identified().createDurableConsumer(topic, "s");
    send(other, topic, "a");
    only(theirs, "a");
    only(ours, "a");
  }

  public void sharedSubscriptionsDivideTheirMessages() throws Exception {
    String pull = "jms.prefetchPolicy.all=0";
    var one = connect(JMSContext.AUTO_ACKNOWLEDGE, pull).createSharedConsumer(topic, name);
    var other = connect(JMSContext.AUTO_ACKNOWLEDGE, pull).createSharedConsumer(topic, name);
    send(connect(), topic, "a", "b", "c");
    equal("a", one.receiveBodyNoWait(String.class));
    next(other, "b");
    one.close();
    only(other, "c");
  }

  public void sharedSubscriptionsEndWithTheirLastConsumer() throws Exception {
    var context = connect();
    context.createSharedConsumer(topic, name).close();
    send(context, topic, "missed");
    only(connect().createSharedConsumer(topic, name));
  }

  public void sharedDurableSubscriptionsNeedNoClientId() throws Exception {
    var context = connect();
    context.createSharedDurableConsumer(topic, name).close();
    send(context, topic, "a");
    try (var consumer = connect().createSharedDurableConsumer(topic, name)) {
      only(consumer, "a");
    }
    send(context, topic, "b");
    context.unsubscribe(name);
    only(context.createSharedDurableConsumer(topic, name));
  }
}
