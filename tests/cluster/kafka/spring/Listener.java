import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.kafka.annotation.EnableKafka;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.config.TopicBuilder;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaAdmin;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.listener.DeadLetterPublishingRecoverer;
import org.springframework.kafka.listener.DefaultErrorHandler;
import org.springframework.util.backoff.FixedBackOff;

/** A listener of Spring whose handler fails: java Listener.java BROKERS TOPIC. */
@EnableKafka
public class Listener {
  private static final BlockingQueue<String> HANDLED = new LinkedBlockingQueue<>();
  private static final BlockingQueue<String> DEAD = new LinkedBlockingQueue<>();

  /** The failing record lies inside a batch, so that each retry seeks into that batch. */
  public static void main(String[] arguments) throws InterruptedException {
    System.setProperty("brokers", arguments[0]);
    System.setProperty("topic", arguments[1]);
    try (var context = new AnnotationConfigApplicationContext(Listener.class)) {
      var template = context.getBean(Listener.class).template();
      for (String value : List.of("first", "bad", "last")) {
        template.send(arguments[1], value);
      }
      template.flush();
      for (String value : List.of("first", "bad", "bad", "bad", "last")) {
        expect(HANDLED, value);
      }
      expect(DEAD, "bad");
    }
    System.out.println("all good");
    System.exit(0);
  }

  private static void expect(BlockingQueue<String> values, String wanted)
      throws InterruptedException {
    String found = values.poll(2, TimeUnit.MINUTES);
    if (!wanted.equals(found)) {
      throw new AssertionError("want " + wanted + ", not " + found);
    }
  }

  private static Map<String, Object> settings() {
    return Map.of(
        "bootstrap.servers", System.getProperty("brokers"),
        "enable.metrics.push", false,
        "auto.offset.reset", "earliest",
        "compression.type", "snappy",
        "linger.ms", 1000);
  }

  private KafkaTemplate<String, String> template() {
    var text = new StringSerializer();
    return new KafkaTemplate<>(new DefaultKafkaProducerFactory<>(settings(), text, text));
  }

  @Bean
  KafkaAdmin admin() {
    return new KafkaAdmin(settings());
  }

  @Bean
  KafkaAdmin.NewTopics topics() {
    String topic = System.getProperty("topic");
    return new KafkaAdmin.NewTopics(
        TopicBuilder.name(topic).build(), TopicBuilder.name(topic + "-dlt").build());
  }

  @Bean
  ConcurrentKafkaListenerContainerFactory<String, String> kafkaListenerContainerFactory() {
    var text = new StringDeserializer();
    var factory = new ConcurrentKafkaListenerContainerFactory<String, String>();
    factory.setConsumerFactory(new DefaultKafkaConsumerFactory<>(settings(), text, text));
    var recoverer = new DeadLetterPublishingRecoverer(template());
    factory.setCommonErrorHandler(new DefaultErrorHandler(recoverer, new FixedBackOff(0, 2)));
    return factory;
  }

  @KafkaListener(topics = "${topic}", groupId = "${topic}")
  void handle(String value) {
    HANDLED.add(value);
    if (value.equals("bad")) {
      throw new IllegalStateException("the handler fails");
    }
  }

  @KafkaListener(topics = "${topic}-dlt", groupId = "${topic}-dlt")
  void bury(String value) {
    DEAD.add(value);
  }
}
