import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.springframework.amqp.AmqpRejectAndDontRequeueException;
import org.springframework.amqp.core.AnonymousQueue;
import org.springframework.amqp.core.BindingBuilder;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessageListener;
import org.springframework.amqp.core.QueueBuilder;
import org.springframework.amqp.core.TopicExchange;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.connection.CorrelationData;
import org.springframework.amqp.rabbit.core.RabbitAdmin;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;

/** What a service does with Spring AMQP. */
final class SpringCases {
  private static final CachingConnectionFactory FACTORY = new CachingConnectionFactory("127.0.0.1");
  private static final RabbitAdmin ADMIN = new RabbitAdmin(FACTORY);
  private static final RabbitTemplate TEMPLATE = new RabbitTemplate(FACTORY);

  public static void main(String[] arguments) {
    FACTORY.setPublisherConfirmType(CachingConnectionFactory.ConfirmType.CORRELATED);
    FACTORY.setPublisherReturns(true);
    TEMPLATE.setMandatory(true);
    TEMPLATE.setReplyTimeout(Cases.LIMIT_MILLIS);
    Cases.run("confirms_and_returns_are_correlated", SpringCases::confirms);
    Cases.run("a_request_gets_a_direct_reply", SpringCases::request);
    Cases.run("a_retry_loop_counts_deaths", SpringCases::retryLoop);
    Cases.run("a_failing_listener_gets_its_message_again", SpringCases::requeue);
    Cases.run("a_transaction_is_rolled_back_or_committed", SpringCases::transaction);
    Cases.run("a_listener_outlasts_its_connection", SpringCases::reconnect);
    Cases.done();
  }

  private static String queue() {
    return ADMIN.declareQueue(QueueBuilder.durable(Cases.name()).quorum().build());
  }

  private static SimpleMessageListenerContainer listen(String queue, MessageListener listener) {
    var container = new SimpleMessageListenerContainer(FACTORY);
    container.setQueueNames(queue);
    container.setMessageListener(listener);
    container.start();
    return container;
  }

  private static <T> T next(BlockingQueue<T> seen) throws InterruptedException {
    return seen.poll(Cases.LIMIT_MILLIS, TimeUnit.MILLISECONDS);
  }

  private static void confirms() throws Exception {
    var exchange = new TopicExchange(Cases.name());
    var queue = new AnonymousQueue();
    ADMIN.declareExchange(exchange);
    ADMIN.declareQueue(queue);
    ADMIN.declareBinding(BindingBuilder.bind(queue).to(exchange).with("order.*"));
    for (String key : List.of("order.placed", "other")) {
      var sent = new CorrelationData();
      TEMPLATE.convertAndSend(exchange.getName(), key, key, sent);
      Cases.same(sent.getFuture().get(Cases.LIMIT_MILLIS, TimeUnit.MILLISECONDS).ack(), true);
      Cases.same(sent.getReturned() != null, key.equals("other"));
    }
    Cases.same(ADMIN.getQueueInfo(queue.getName()).getMessageCount(), 1L);
    Cases.same(TEMPLATE.receiveAndConvert(queue.getName(), Cases.LIMIT_MILLIS), "order.placed");
    Cases.same(ADMIN.getQueueInfo(Cases.name()), null);
  }

  private static void request() {
    String queue = queue();
    var replies = new RabbitTemplate(FACTORY);
    MessageListener echo =
        it -> replies.send("", it.getMessageProperties().getReplyTo(), answer(it));
    var container = listen(queue, echo);
    Cases.same(TEMPLATE.convertSendAndReceive(queue, "ping"), "ping");
    container.stop();
  }

  private static Message answer(Message request) {
    var answer = new Message(request.getBody());
    answer.getMessageProperties().setContentType("text/plain");
    String correlation = request.getMessageProperties().getCorrelationId();
    answer.getMessageProperties().setCorrelationId(correlation);
    return answer;
  }

  private static void retryLoop() throws Exception {
    String work = Cases.name();
    String wait = Cases.name();
    ADMIN.declareQueue(
        QueueBuilder.durable(work).deadLetterExchange("").deadLetterRoutingKey(wait).build());
    var waiting = QueueBuilder.durable(wait).ttl(100);
    ADMIN.declareQueue(waiting.deadLetterExchange("").deadLetterRoutingKey(work).build());
    var counts = new LinkedBlockingQueue<Object>();
    MessageListener failing =
        message -> {
          var deaths = message.getMessageProperties().getXDeathHeader();
          Object count = deaths == null ? 0L : deaths.get(0).get("count");
          counts.add(count);
          if (!count.equals(3L)) {
            throw new AmqpRejectAndDontRequeueException("again");
          }
        };
    var container = listen(work, failing);
    TEMPLATE.convertAndSend(work, "job");
    for (long count = 0; count <= 3; count++) {
      Cases.same(next(counts), count);
    }
    container.stop();
  }

  private static void requeue() throws Exception {
    String queue = queue();
    var seen = new LinkedBlockingQueue<Boolean>();
    MessageListener failing =
        message -> {
          seen.add(message.getMessageProperties().isRedelivered());
          if (!message.getMessageProperties().isRedelivered()) {
            throw new IllegalStateException("not yet");
          }
        };
    var container = listen(queue, failing);
    TEMPLATE.convertAndSend(queue, "job");
    Cases.same(List.of(next(seen), next(seen)), List.of(false, true));
    container.stop();
  }

  private static void transaction() {
    String queue = queue();
    var factory = new CachingConnectionFactory("127.0.0.1");
    var template = new RabbitTemplate(factory);
    template.setChannelTransacted(true);
    template.execute(
        channel -> {
          channel.basicPublish("", queue, null, new byte[] {1});
          return channel.txRollback();
        });
    template.convertAndSend(queue, "kept");
    Cases.same(template.receiveAndConvert(queue), "kept");
    Cases.same(template.receive(queue), null);
    factory.destroy();
  }

  private static void reconnect() throws Exception {
    String queue = queue();
    var seen = new LinkedBlockingQueue<String>();
    final var container = listen(queue, message -> seen.add(new String(message.getBody())));
    FACTORY.resetConnection();
    TEMPLATE.convertAndSend(queue, "after");
    Cases.same(next(seen), "after");
    container.stop();
  }
}
