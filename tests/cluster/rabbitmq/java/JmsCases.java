import com.rabbitmq.jms.admin.RMQConnectionFactory;
import jakarta.jms.Connection;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Session;
import jakarta.jms.TextMessage;
import java.util.Collections;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/** What a service does with RabbitMQ's client for JMS. */
final class JmsCases {
  private interface WithConnection {
    void run(Connection connection) throws Exception;
  }

  public static void main(String[] arguments) {
    run("a_message_keeps_its_properties", JmsCases::properties);
    run("a_listener_replies_to_a_temporary_queue", JmsCases::reply);
    run("a_transacted_session_rolls_back_and_commits", JmsCases::transaction);
    run("a_recovered_session_gets_its_message_again", JmsCases::recover);
    run("a_browser_takes_nothing", JmsCases::browse);
    run("each_subscriber_of_a_topic_gets_a_copy", JmsCases::topic);
    run("a_durable_subscription_keeps_messages", JmsCases::durable);
    Cases.done();
  }

  private static void run(String name, WithConnection body) {
    var factory = new RMQConnectionFactory();
    factory.setHost("127.0.0.1");
    Cases.run(
        name,
        () -> {
          try (Connection connection = factory.createConnection()) {
            connection.setClientID(Cases.name());
            connection.start();
            body.run(connection);
          }
        });
  }

  private static String text(MessageConsumer consumer) throws JMSException {
    return ((TextMessage) consumer.receive(Cases.LIMIT_MILLIS)).getText();
  }

  private static void properties(Connection connection) throws JMSException {
    var session = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
    final var queue = session.createQueue(Cases.name());
    var sent = session.createMapMessage();
    sent.setDouble("price", 1.5);
    sent.setIntProperty("count", 7);
    sent.setJMSCorrelationID("c-1");
    session.createProducer(queue).send(sent);
    Message taken = session.createConsumer(queue).receive(Cases.LIMIT_MILLIS);
    Cases.same(((jakarta.jms.MapMessage) taken).getDouble("price"), 1.5);
    Cases.same(taken.getIntProperty("count") + taken.getJMSCorrelationID(), "7c-1");
    Cases.same(taken.getJMSMessageID(), sent.getJMSMessageID());
  }

  private static void reply(Connection connection) throws Exception {
    var server = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
    final var queue = server.createQueue(Cases.name());
    var requests = new LinkedBlockingQueue<Message>();
    server.createConsumer(queue).setMessageListener(requests::add);
    var client = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
    var request = client.createTextMessage("ping");
    request.setJMSReplyTo(client.createTemporaryQueue());
    var replies = client.createConsumer(request.getJMSReplyTo());
    client.createProducer(queue).send(request);
    var target = requests.poll(Cases.LIMIT_MILLIS, TimeUnit.MILLISECONDS).getJMSReplyTo();
    client.createProducer(null).send(target, client.createTextMessage("pong"));
    Cases.same(text(replies), "pong");
  }

  private static void transaction(Connection connection) throws JMSException {
    var session = connection.createSession(true, Session.SESSION_TRANSACTED);
    var queue = session.createQueue(Cases.name());
    var producer = session.createProducer(queue);
    producer.send(session.createTextMessage("dropped"));
    session.rollback();
    producer.send(session.createTextMessage("kept"));
    session.commit();
    var consumer = session.createConsumer(queue);
    Cases.same(text(consumer), "kept");
    session.rollback();
    Cases.same(text(consumer), "kept");
    session.commit();
    Cases.same(consumer.receiveNoWait(), null);
  }

  private static void recover(Connection connection) throws JMSException {
    var session = connection.createSession(false, Session.CLIENT_ACKNOWLEDGE);
    var queue = session.createQueue(Cases.name());
    session.createProducer(queue).send(session.createTextMessage("job"));
    var consumer = session.createConsumer(queue);
    Cases.same(consumer.receive(Cases.LIMIT_MILLIS).getJMSRedelivered(), false);
    session.recover();
    Message again = consumer.receive(Cases.LIMIT_MILLIS);
    Cases.same(again.getJMSRedelivered(), true);
    again.acknowledge();
    Cases.same(consumer.receiveNoWait(), null);
  }

  private static void browse(Connection connection) throws JMSException {
    var session = connection.createSession(true, Session.SESSION_TRANSACTED);
    var queue = session.createQueue(Cases.name());
    session.createProducer(queue).send(session.createTextMessage("job"));
    session.commit();
    var browser = session.createBrowser(queue);
    java.util.Enumeration<?> messages = browser.getEnumeration();
    Cases.same(Collections.list(messages).size(), 1);
    browser.close();
    Cases.same(text(session.createConsumer(queue)), "job");
  }

  private static void topic(Connection connection) throws JMSException {
    var session = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
    var topic = session.createTopic(Cases.name());
    var first = session.createConsumer(topic);
    var second = session.createConsumer(topic);
    session.createProducer(topic).send(session.createTextMessage("news"));
    Cases.same(text(first) + text(second), "newsnews");
  }

  private static void durable(Connection connection) throws JMSException {
    var session = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
    var topic = session.createTopic(Cases.name());
    String subscription = Cases.name();
    session.createDurableSubscriber(topic, subscription).close();
    session.createProducer(topic).send(session.createTextMessage("news"));
    var subscriber = session.createDurableSubscriber(topic, subscription);
    Cases.same(text(subscriber), "news");
    subscriber.close();
    session.unsubscribe(subscription);
  }
}
