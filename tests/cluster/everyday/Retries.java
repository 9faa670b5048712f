import java.nio.file.Files;
import java.nio.file.Path;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.springframework.amqp.core.QueueBuilder;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.core.RabbitAdmin;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;

/**
 * A service with a retry queue. Each tenth order fails once, and all do while the file `outage`
 * exists. The argument is the broker's port.
 */
public final class Retries {
  /** Declares the queues and starts the listener. */
  public static void main(String[] arguments) {
    var factory = new CachingConnectionFactory("127.0.0.1", Integer.parseInt(arguments[0]));
    var admin = new RabbitAdmin(factory);
    admin.declareQueue(queue("orders", "orders.retry").build());
    admin.declareQueue(queue("orders.retry", "orders").ttl(45_000).build());
    var container = new SimpleMessageListenerContainer(factory);
    container.setQueueNames("orders");
    container.setDefaultRequeueRejected(false);
    container.setMessageListener(
        message -> {
          boolean isFirst = message.getMessageProperties().getXDeathHeader() == null;
          if (Files.exists(Path.of("outage")) || (isFirst && message.getBody()[0] == '0')) {
            throw new IllegalStateException("the database does not answer");
          }
        });
    container.start();
    var template = new RabbitTemplate(factory);
    var count = new AtomicInteger();
    Runnable order = () -> template.convertAndSend("orders", "" + count.incrementAndGet() % 10);
    Executors.newScheduledThreadPool(1).scheduleAtFixedRate(order, 0, 1, TimeUnit.SECONDS);
  }

  private static QueueBuilder queue(String name, String next) {
    return QueueBuilder.durable(name).deadLetterExchange("").deadLetterRoutingKey(next);
  }
}
