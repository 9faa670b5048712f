import jakarta.jms.InvalidDestinationRuntimeException;
import jakarta.jms.JMSContext;
import jakarta.jms.JMSRuntimeException;
import jakarta.jms.TransactionRolledBackRuntimeException;
import java.util.List;
import org.apache.qpid.jms.JmsQueue;
import org.apache.qpid.jms.JmsTemporaryQueue;

/** What Artemis lacks or does in another way. `topology.yaml` has the queues with fixed names. */
final class MillraceCases extends Cases {
  public void addressesOfRabbitMqCreateNothing() throws Exception {
    var context = connect();
    var path = new JmsQueue("/queues/" + name);
    refused(InvalidDestinationRuntimeException.class, () -> context.createConsumer(path));
    send(context, queue, "a");
    only(context.createConsumer(path), "a");
    var subscriber = context.createConsumer(topic);
    send(context, new JmsQueue("/exchanges/amq.topic/" + topic.getTopicName()), "b");
    only(subscriber, "b");
  }

  public void workersOfAnotherProtocolAnswerRequests() throws Exception {
    var context = connect();
    var factory = new com.rabbitmq.client.ConnectionFactory();
    factory.setUri("amqp://127.0.0.1:" + ports[0]);
    for (var inbox : List.of(context.createTemporaryQueue(), context.createTemporaryTopic())) {
      var replies = context.createConsumer(inbox, "amount = 7");
      context.createProducer().setJMSReplyTo(inbox).setProperty("amount", 7).send(queue, "ping");
      try (var connection = factory.newConnection()) {
        var channel = connection.createChannel();
        var request = channel.basicGet(name, true);
        equal("ping", new String(request.getBody()));
        var properties = request.getProps();
        channel.basicPublish("", properties.getReplyTo(), properties, "pong".getBytes());
        only(replies, "pong");
      }
    }
  }

  public void groupsWaitForTheirEarlierMessages() throws Exception {
    var grouped = new JmsQueue("grouped");
    var producer = connect().createProducer();
    for (String text : List.of("a1", "a2", "b1")) {
      producer.setProperty("JMSXGroupID", text.substring(0, 1)).send(grouped, text);
    }
    var slow = connect(JMSContext.CLIENT_ACKNOWLEDGE, "jms.prefetchPolicy.all=0");
    var held = next(slow.createConsumer(grouped), "a1");
    var other = connect().createConsumer(grouped);
    only(other, "b1");
    held.acknowledge();
    only(other, "a2");
  }

  public void poisonMessagesBecomeDeadLetters() throws Exception {
    connect().createProducer().setTimeToLive(600_000).send(queue, "poison");
    var session = connect(JMSContext.SESSION_TRANSACTED);
    var consumer = session.createConsumer(queue);
    for (int round = 0; round < 10; round++) {
      next(consumer, "poison");
      session.rollback();
    }
    var dead = next(connect().createConsumer(new JmsQueue(name + "--dead")), "poison");
    equal(0L, dead.getJMSExpiration());
    only(consumer);
  }

  public void oneRefusedSendRollsBackTheWholeTransaction() throws Exception {
    var session = connect(JMSContext.SESSION_TRANSACTED);
    send(connect(), queue, "input");
    var consumer = session.createConsumer(queue);
    next(consumer, "input");
    send(session, queue, "dropped");
    session.createProducer().send(new JmsQueue("grouped"), new byte[(1 << 20) + 1]);
    equal(true, refused(JMSRuntimeException.class, session::commit).contains("is rolled back"));
    only(consumer, "input");
  }

  public void fullTargetsRollBackAndCountNoFailure() throws Exception {
    var small = new JmsQueue("small");
    send(connect(), small, "first");
    send(connect(), queue, "input");
    var session = connect(JMSContext.SESSION_TRANSACTED);
    var consumer = session.createConsumer(queue);
    next(consumer, "input");
    send(session, small, "result");
    refused(TransactionRolledBackRuntimeException.class, session::commit);
    equal(true, next(consumer, "input").getJMSRedelivered());
    send(session, small, "result");
    refused(TransactionRolledBackRuntimeException.class, session::commit);
    equal(2, next(consumer, "input").getIntProperty("JMSXDeliveryCount"));
  }

  public void repeatedSendsAreStoredOnce() throws Exception {
    var producer = connect().createProducer().setProperty("_AMQ_DUPL_ID", name);
    producer.send(queue, "a").send(queue, "a");
    only(connect().createConsumer(queue), "a");
  }

  public void subscriptionsInUseCannotChange() throws Exception {
    final var consumer = connect().createSharedDurableConsumer(topic, name);
    var other = connect();
    refused(JMSRuntimeException.class, () -> other.unsubscribe(name));
    refused(JMSRuntimeException.class, () -> other.createSharedDurableConsumer(topic, name, "a=1"));
    send(other, topic, "a");
    only(consumer, "a");
  }

  public void deletedTemporaryQueuesDropMessages() throws Exception {
    var inbox = connect().createTemporaryQueue();
    var known = new JmsTemporaryQueue(inbox.getQueueName());
    inbox.delete();
    send(connect(), known, "a");
    var path = new JmsQueue("/queues/" + known.getQueueName());
    refused(InvalidDestinationRuntimeException.class, () -> connect().createConsumer(path));
  }
}
