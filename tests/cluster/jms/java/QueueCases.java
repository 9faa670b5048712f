import jakarta.jms.DeliveryMode;
import jakarta.jms.JMSContext;
import jakarta.jms.JMSException;
import jakarta.jms.JMSRuntimeException;
import jakarta.jms.Message;
import jakarta.jms.StreamMessage;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Random;
import org.apache.qpid.jms.message.JmsMessageSupport;

/** Messages, credit, outcomes, browsers and temporary queues. */
final class QueueCases extends Cases {
  public void eachKindOfBodyArrives() throws Exception {
    var context = connect();
    var stream = context.createStreamMessage();
    stream.writeLong(7);
    var producer = context.createProducer().send(queue, "größer").send(queue, new byte[] {0, -1});
    producer.send(queue, Map.<String, Object>of("a", 1)).send(queue, Duration.ofDays(1));
    producer.send(queue, stream).send(queue, context.createMessage());
    producer.send(queue, "").send(queue, context.createTextMessage());
    var consumer = connect().createConsumer(queue);
    next(consumer, "größer");
    equal(new byte[] {0, -1}, next(consumer).getBody(byte[].class));
    equal(Map.of("a", 1), next(consumer).getBody(Map.class));
    equal(Duration.ofDays(1), next(consumer).getBody(Duration.class));
    equal(7L, ((StreamMessage) next(consumer)).readLong());
    only(consumer, null, "", null);
  }

  public void headersAndPropertiesKeepTheirTypes() throws Exception {
    var context = connect();
    var sent = context.createMessage();
    List<Object> values = List.of(true, (byte) -1, (short) 2, 3, 4L, 5.5f, 6.5, "seven");
    for (int n = 0; n < 100; n++) {
      sent.setObjectProperty("p" + n, values.get(n % values.size()));
    }
    var producer = context.createProducer().setJMSType("Order").setJMSReplyTo(topic);
    producer.setJMSCorrelationID("c").setDeliveryMode(DeliveryMode.NON_PERSISTENT);
    producer.setTimeToLive(600_000).send(queue, sent);
    var got = next(connect().createConsumer(queue));
    for (int n = 0; n < 100; n++) {
      equal(values.get(n % values.size()), got.getObjectProperty("p" + n));
    }
    equal(sent.getJMSMessageID(), got.getJMSMessageID());
    equal(sent.getJMSTimestamp(), got.getJMSTimestamp());
    equal(sent.getJMSExpiration(), got.getJMSExpiration());
    equal(List.of("Order", "c"), List.of(got.getJMSType(), got.getJMSCorrelationID()));
    equal(List.of(queue, topic), List.of(got.getJMSDestination(), got.getJMSReplyTo()));
    equal(DeliveryMode.NON_PERSISTENT, got.getJMSDeliveryMode());
    equal(List.of(4, false), List.of(got.getJMSPriority(), got.getJMSRedelivered()));
  }

  public void largeMessagesPassInSmallFrames() throws Exception {
    var body = new byte[3 << 20];
    new Random(1).nextBytes(body);
    var context = connect(JMSContext.AUTO_ACKNOWLEDGE, "amqp.maxFrameSize=4096");
    context.createProducer().send(queue, body);
    equal(body, next(context.createConsumer(queue)).getBody(byte[].class));
  }

  public void orderHoldsBeyondTheFirstCredit() throws Exception {
    send(connect(JMSContext.AUTO_ACKNOWLEDGE, "jms.forceAsyncSend=true"), queue, numbers(3000));
    only(connect().createConsumer(queue), numbers(3000));
  }

  public void consumersWithoutPrefetchTakeOnlyWhatTheyAskFor() throws Exception {
    String pull = "jms.prefetchPolicy.all=0";
    var one = connect(JMSContext.AUTO_ACKNOWLEDGE, pull).createConsumer(queue);
    var other = connect(JMSContext.AUTO_ACKNOWLEDGE, pull).createConsumer(queue);
    only(one);
    equal(null, other.receive(50));
    send(connect(), queue, numbers(20));
    for (int n = 0; n < 20; n++) {
      equal("" + n, (n % 2 == 0 ? one : other).receiveBodyNoWait(String.class));
    }
  }

  public void idleConnectionsStayOpen() throws Exception {
    var context = connect(JMSContext.AUTO_ACKNOWLEDGE, "amqp.idleTimeout=3000");
    var consumer = context.createConsumer(queue);
    equal(null, consumer.receive(7000));
    send(context, queue, "a");
    only(consumer, "a");
  }

  public void onlyTheMessagesThatWereSeenCountAsRedelivered() throws Exception {
    send(connect(), queue, "seen", "prefetched");
    try (var context = connect(JMSContext.CLIENT_ACKNOWLEDGE)) {
      next(context.createConsumer(queue), "seen");
    }
    var consumer = connect().createConsumer(queue);
    equal(2, next(consumer, "seen").getIntProperty("JMSXDeliveryCount"));
    equal(false, next(consumer, "prefetched").getJMSRedelivered());
  }

  public void eachOutcomeHasItsEffect() throws Exception {
    var consumer = connect(JMSContext.CLIENT_ACKNOWLEDGE).createConsumer(queue);
    var sender = connect();
    send(sender, queue, "a");
    settle(next(consumer, "a"), 1, JmsMessageSupport.RELEASED);
    settle(next(consumer, "a"), 1, JmsMessageSupport.MODIFIED_FAILED);
    settle(next(consumer, "a"), 2, JmsMessageSupport.REJECTED);
    send(sender, queue, "b");
    settle(next(consumer, "b"), 1, JmsMessageSupport.ACCEPTED);
    send(sender, queue, "c");
    settle(next(consumer, "c"), 1, JmsMessageSupport.MODIFIED_FAILED_UNDELIVERABLE);
    only(consumer);
  }

  static void settle(Message message, int deliveries, int outcome) throws JMSException {
    equal(deliveries, message.getIntProperty("JMSXDeliveryCount"));
    message.setIntProperty(JmsMessageSupport.JMS_AMQP_ACK_TYPE, outcome);
    message.acknowledge();
  }

  public void higherPrioritiesGoFirst() throws Exception {
    var producer = connect().createProducer();
    for (int priority : new int[] {0, 1, 4, 9, 5}) {
      producer.setPriority(priority).send(queue, "" + priority);
    }
    only(connect().createConsumer(queue), "9", "5", "4", "1", "0");
  }

  public void groupsStayWithTheirConsumer() throws Exception {
    var first = connect(JMSContext.CLIENT_ACKNOWLEDGE).createConsumer(queue);
    var producer = connect().createProducer().setProperty("JMSXGroupID", "a");
    producer.send(queue, "0");
    next(first, "0");
    var second = connect().createConsumer(queue);
    producer.send(queue, "1").send(queue, "2").send(queue, "3");
    only(first, "1", "2", "3");
    only(second);
  }

  public void delayedMessagesWaitAndExpiredOnesVanish() throws Exception {
    var context = connect();
    context.createProducer().setTimeToLive(200).send(queue, "expired");
    context.createProducer().setDeliveryDelay(1500).setJMSType("late").send(queue, "delayed");
    var delayed = next(context.createConsumer(queue, "JMSType = 'late'"), "delayed");
    equal(true, System.currentTimeMillis() >= delayed.getJMSDeliveryTime());
    only(context.createConsumer(queue));
  }

  public void selectorsLeaveTheOtherMessages() throws Exception {
    var sender = connect();
    send(sender, queue, "a", "b", "c");
    var selective = connect().createConsumer(queue, "text IN ('b', 'e')");
    equal("b", selective.receiveBodyNoWait(String.class));
    send(sender, queue, "d", "e");
    only(selective, "e");
    only(connect().createConsumer(queue), "a", "c", "d");
  }

  public void selectorsKnowTheHeadersOfJms() throws Exception {
    var context = connect(JMSContext.AUTO_ACKNOWLEDGE, "jms.forceSyncSend=true");
    send(context, queue, "plain");
    var sent = context.createTextMessage("marked");
    var producer = context.createProducer().setJMSCorrelationID("c").setJMSType("t");
    producer.setPriority(7).setProperty("JMSXGroupID", "g");
    producer.setDeliveryMode(DeliveryMode.NON_PERSISTENT).send(queue, sent);
    for (String selector :
        List.of(
            "JMSCorrelationID = 'c' AND JMSType = 't'",
            "JMSPriority > 4 AND JMSTimestamp = " + sent.getJMSTimestamp(),
            "JMSXGroupID = 'g'",
            "JMSDeliveryMode = 'NON_PERSISTENT'",
            "JMSMessageID = '" + sent.getJMSMessageID() + "'")) {
      equal(selector + "[marked]", selector + browse(context, queue, selector));
    }
  }

  public void wrongSelectorsAreRefused() {
    var context = connect(JMSContext.AUTO_ACKNOWLEDGE, "jms.validateSelector=false");
    refused(JMSRuntimeException.class, () -> context.createConsumer(queue, "a = = 1"));
    refused(JMSRuntimeException.class, () -> context.createConsumer(topic, "a = = 1"));
  }

  public void browsersTakeNothing() throws Exception {
    var context = connect(JMSContext.AUTO_ACKNOWLEDGE, "jms.prefetchPolicy.all=7");
    equal(List.of(), browse(context, queue, null));
    send(connect(), queue, numbers(30));
    equal(List.of(numbers(30)), browse(context, queue, null));
    equal(List.of("19", "29"), browse(context, queue, "text LIKE '_9'"));
    equal(false, next(context.createConsumer(queue), "0").getJMSRedelivered());
  }

  public void repliesReachTemporaryDestinations() throws Exception {
    var client = connect();
    var server = connect();
    var requests = server.createConsumer(queue);
    for (var inbox : List.of(client.createTemporaryQueue(), client.createTemporaryTopic())) {
      var replies = client.createConsumer(inbox);
      client.createProducer().setJMSReplyTo(inbox).send(queue, "request");
      send(server, next(requests, "request").getJMSReplyTo(), "reply");
      only(replies, "reply");
    }
  }

  public void temporaryQueuesOutliveTheirConsumers() throws Exception {
    var context = connect();
    var inbox = context.createTemporaryQueue();
    context.createConsumer(inbox).close();
    send(connect(), inbox, "a");
    only(context.createConsumer(inbox), "a");
  }
}
