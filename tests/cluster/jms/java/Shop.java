import jakarta.jms.JMSContext;
import jakarta.jms.JMSRuntimeException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Scanner;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.apache.qpid.jms.JmsConnectionFactory;
import org.apache.qpid.jms.JmsQueue;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.jms.annotation.EnableJms;
import org.springframework.jms.annotation.JmsListener;
import org.springframework.jms.config.DefaultJmsListenerContainerFactory;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.messaging.handler.annotation.SendTo;

/**
 * A Spring service that makes an invoice and a shipment of each order in one transaction, and a
 * producer of orders: Shop PORT,.... It answers the commands "work", "stop" and "read" in JSON.
 */
@EnableJms
final class Shop {
  private static final int BATCH = 5;
  private static final Set<Integer> failed = ConcurrentHashMap.newKeySet();
  private static final Semaphore handled = new Semaphore(0);
  /** What the producer knows of each order, by its number. */
  private static final List<String> outcomes = new ArrayList<>();

  private static JmsConnectionFactory connections;
  private static volatile boolean isStopping;

  @Bean
  DefaultJmsListenerContainerFactory jmsListenerContainerFactory() {
    var factory = new DefaultJmsListenerContainerFactory();
    factory.setConnectionFactory(connections);
    factory.setSessionTransacted(true);
    factory.setConcurrency("3-3");
    factory.setRecoveryInterval(200L);
    factory.setErrorHandler(error -> {});
    return factory;
  }

  @JmsListener(destination = "orders")
  @SendTo("shipments")
  String handle(String order) {
    var template = new JmsTemplate(connections);
    template.setSessionTransacted(true);
    template.convertAndSend("invoices", order);
    int number = Integer.parseInt(order);
    if (number % 17 == 0 && failed.add(number)) {
      throw new IllegalStateException("the invoice has to be rolled back");
    }
    handled.release();
    return order;
  }

  public static void main(String[] arguments) throws Exception {
    Cases.start(arguments[0]);
    String brokers = arguments[0].replaceAll("\\d+", "amqp://127.0.0.1:$0");
    String options = "?failover.maxReconnectDelay=500&jms.prefetchPolicy.all=10";
    connections = new JmsConnectionFactory("failover:(" + brokers + ")" + options);
    new AnnotationConfigApplicationContext(Shop.class);
    var producer = new Thread(Shop::produce);
    producer.start();
    for (var commands = new Scanner(System.in); commands.hasNextLine(); ) {
      switch (commands.nextLine()) {
        case "\"work\"" -> {
          handled.drainPermits();
          System.out.println(handled.tryAcquire(40, 2, TimeUnit.MINUTES));
        }
        case "\"stop\"" -> {
          isStopping = true;
          producer.join();
          System.out.println(outcomes.stream().map(it -> '"' + it + '"').toList());
        }
        default -> System.out.println(List.of(read("invoices"), read("shipments")));
      }
    }
    System.exit(0);
  }

  private static void produce() {
    try (var session = connections.createContext(JMSContext.SESSION_TRANSACTED)) {
      while (!isStopping) {
        outcomes.addAll(Collections.nCopies(BATCH, order(session, outcomes.size())));
        LockSupport.parkNanos(100_000_000);
      }
    }
  }

  private static String order(JMSContext session, int first) {
    try {
      for (int number = first; number < first + BATCH; number++) {
        session.createProducer().send(new JmsQueue("orders"), "" + number);
      }
      if (first % 7 == 0) {
        session.rollback();
        return "refused";
      }
      session.commit();
      return "acknowledged";
    } catch (JMSRuntimeException error) {
      // The client reports a commit that lost its connection as rolled back, without knowing.
      System.err.println(error);
      return "unknown";
    }
  }

  /** Empties a queue, and waits longer as long as an acknowledged order is missing. */
  private static List<Integer> read(String queue) {
    var missing = new HashSet<>(IntStream.range(0, outcomes.size()).boxed().toList());
    missing.removeIf(number -> !outcomes.get(number).equals("acknowledged"));
    var numbers = new ArrayList<Integer>();
    try (var context = connections.createContext()) {
      var consumer = context.createConsumer(new JmsQueue(queue));
      while (true) {
        String body = consumer.receiveBody(String.class, missing.isEmpty() ? 2000 : 60_000);
        if (body == null) {
          return numbers;
        }
        numbers.add(Integer.valueOf(body));
        missing.remove(Integer.valueOf(body));
      }
    }
  }
}
