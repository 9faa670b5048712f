import java.io.IOException;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Does with the protocol of KIP-890 what kafka_history.py does: java History.java BROKERS NAME. */
public class History {
  private static final List<TopicPartition> PARTITIONS =
      IntStream.range(0, 4).mapToObj(number -> new TopicPartition("events", number)).toList();
  private static final Map<String, Object> SETTINGS = new HashMap<>();
  private static String name;

  /** Writes until a line arrives on stdin, and reads until it is killed. */
  public static void main(String[] arguments) throws IOException {
    name = arguments[1];
    SETTINGS.putAll(Map.of("bootstrap.servers", arguments[0], "enable.metrics.push", false));
    SETTINGS.putAll(Map.of("transactional.id", name, "transaction.timeout.ms", 20_000));
    SETTINGS.putAll(Map.of("group.id", name, "enable.auto.commit", false));
    SETTINGS.putAll(Map.of("isolation.level", "read_committed", "auto.offset.reset", "none"));
    SETTINGS.put("request.timeout.ms", 5000);
    // The checker has the time limit.
    SETTINGS.putAll(Map.of("max.block.ms", 600_000, "default.api.timeout.ms", 600_000));
    Thread.setDefaultUncaughtExceptionHandler(
        (thread, failure) -> {
          failure.printStackTrace();
          Runtime.getRuntime().halt(1);
        });
    new Thread(History::read).start();
    var producer = producer();
    var group = consumer();
    for (int number = 1; System.in.available() == 0; number++) {
      String outcome = transact(producer, group, number);
      if (outcome.equals("unknown") || outcome.equals("abandoned")) {
        var fenced = producer;
        producer = producer();
        fenced.close(Duration.ZERO);
      }
      var cursor = group.committed(Set.of(PARTITIONS.get(0))).get(PARTITIONS.get(0));
      System.out.println(outcome + " " + number + " " + (cursor == null ? 0 : cursor.offset()));
    }
    System.out.println("stopped");
  }

  private static String transact(
      KafkaProducer<String, String> producer, KafkaConsumer<String, String> group, int number) {
    String outcome = "abandoned";
    try {
      producer.beginTransaction();
      for (var to : PARTITIONS) {
        producer.send(new ProducerRecord<>(to.topic(), to.partition(), null, name + "-" + number));
      }
      var cursor = Map.of(PARTITIONS.get(0), new OffsetAndMetadata(number));
      producer.sendOffsetsToTransaction(cursor, group.groupMetadata());
      producer.flush();
      if (number % 3 == 0) {
        producer.abortTransaction();
        outcome = "aborted";
      } else if (number % 7 != 0) {
        outcome = "unknown";
        producer.commitTransaction();
        outcome = "committed";
      }
    } catch (KafkaException failure) {
      System.err.println(name + " " + number + ": " + failure);
    }
    return outcome;
  }

  private static KafkaProducer<String, String> producer() {
    var producer = new KafkaProducer<>(SETTINGS, new StringSerializer(), new StringSerializer());
    producer.initTransactions();
    return producer;
  }

  private static KafkaConsumer<String, String> consumer() {
    return new KafkaConsumer<>(SETTINGS, new StringDeserializer(), new StringDeserializer());
  }

  private static void read() {
    var reader = consumer();
    reader.assign(PARTITIONS);
    PARTITIONS.forEach(partition -> reader.seek(partition, 0));
    while (true) {
      for (var one : reader.poll(Duration.ofMillis(500))) {
        System.out.println("read " + one.partition() + " " + one.offset() + " " + one.value());
      }
      for (var partition : PARTITIONS) {
        System.out.println("at " + partition.partition() + " " + reader.position(partition));
      }
    }
  }
}
