import java.util.List;
import java.util.Map;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.springframework.kafka.config.TopicBuilder;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaAdmin;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.kafka.listener.KafkaMessageListenerContainer;
import org.springframework.kafka.listener.MessageListener;
import org.springframework.kafka.transaction.KafkaTransactionManager;

/** A listener of Spring that runs in transactions: java Transactional.java BROKERS TOPIC. */
public class Transactional {
  /** The handler fails twice after it has sent its result. Only the third result counts. */
  public static void main(String[] arguments) throws InterruptedException {
    Map<String, Object> settings =
        Map.of(
            "bootstrap.servers", arguments[0],
            "enable.metrics.push", false,
            "auto.offset.reset", "earliest",
            "isolation.level", "read_committed");
    String input = arguments[1];
    String output = input + "-results";
    new KafkaAdmin(settings)
        .createOrModifyTopics(TopicBuilder.name(input).build(), TopicBuilder.name(output).build());
    var producers =
        new DefaultKafkaProducerFactory<>(settings, new StringSerializer(), new StringSerializer());
    producers.setTransactionIdPrefix(input);
    var template = new KafkaTemplate<>(producers);
    for (String value : List.of("first", "bad", "last")) {
      template.executeInTransaction(inside -> inside.send(input, value));
    }

    var calls = new AtomicInteger();
    var worker = new ContainerProperties(input);
    worker.setKafkaAwareTransactionManager(new KafkaTransactionManager<>(producers));
    listen(
        settings,
        worker,
        record -> {
          template.send(output, record.value() + " " + calls.incrementAndGet()).join();
          if (record.value().equals("bad") && calls.get() < 4) {
            throw new IllegalStateException("the handler fails");
          }
        });
    var results = new LinkedBlockingQueue<String>();
    listen(settings, new ContainerProperties(output), record -> results.add(record.value()));
    for (String wanted : List.of("first 1", "bad 4", "last 5")) {
      String found = results.poll(2, TimeUnit.MINUTES);
      if (!wanted.equals(found)) {
        System.out.println("want " + wanted + ", not " + found);
        System.exit(1);
      }
    }
    System.out.println("all good");
    System.exit(0);
  }

  private static void listen(
      Map<String, Object> settings,
      ContainerProperties container,
      MessageListener<String, String> handler) {
    container.setGroupId(container.getTopics()[0]);
    container.setMessageListener(handler);
    var text = new StringDeserializer();
    var consumers = new DefaultKafkaConsumerFactory<>(settings, text, text);
    new KafkaMessageListenerContainer<>(consumers, container).start();
  }
}
