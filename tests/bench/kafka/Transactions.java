import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Measures transactions: java Transactions.java BROKERS TOPIC PRODUCERS SECONDS.
 *
 * <p>Each has 10 records of 1 KiB in 4 partitions, and one offset. The latency lasts from the call
 * that commits until a read_committed consumer has all 10. A warm-up of SECONDS comes first.
 */
public class Transactions {
  private static final int RECORDS = 10;
  private static final int PARTITIONS = 4;
  private static final String VALUE = "x".repeat(1024);

  /** The transactions that the consumer waits for, each with the time of its commit call. */
  private static final Map<String, Long> COMMITS = new ConcurrentHashMap<>();

  private static String brokers;
  private static String topic;

  /** Prints the rate and the latencies. Any error ends the process. */
  public static void main(String[] arguments) {
    Thread.setDefaultUncaughtExceptionHandler(
        (thread, failure) -> {
          failure.printStackTrace();
          Runtime.getRuntime().halt(1);
        });
    brokers = arguments[0];
    topic = arguments[1];
    int seconds = Integer.parseInt(arguments[3]);
    var producers =
        IntStream.range(0, Integer.parseInt(arguments[2])).mapToObj(Writer::new).toList();
    long from = System.nanoTime() + seconds * 1_000_000_000L;
    long until = from + seconds * 1_000_000_000L;
    var threads = producers.stream().map(one -> new Thread(() -> one.write(until))).toList();
    threads.forEach(Thread::start);
    var millis = read(threads, from, until);
    Collections.sort(millis);
    int count = millis.size();
    System.out.printf(
        "%.2f a second, p50 %.2f ms, p99 %.2f ms%n",
        (double) count / seconds, millis.get(count / 2), millis.get(count * 99 / 100));
  }

  private static Map<String, Object> settings(String id) {
    return Map.of(
        "bootstrap.servers", brokers,
        "enable.metrics.push", false,
        "transactional.id", id,
        "linger.ms", 1000,
        "group.id", id,
        "enable.auto.commit", false,
        "auto.offset.reset", "earliest",
        "isolation.level", "read_committed");
  }

  private static KafkaConsumer<String, String> consumer(String id) {
    return new KafkaConsumer<>(settings(id), new StringDeserializer(), new StringDeserializer());
  }

  /** Reads everything, and returns the latencies of the commits between two times. */
  private static List<Double> read(List<Thread> writers, long from, long until) {
    var millis = new ArrayList<Double>();
    var counts = new HashMap<String, Integer>();
    try (var reader = consumer(topic)) {
      reader.assign(
          IntStream.range(0, PARTITIONS).mapToObj(one -> new TopicPartition(topic, one)).toList());
      while (writers.stream().anyMatch(Thread::isAlive) || !COMMITS.isEmpty()) {
        for (var record : reader.poll(Duration.ofMillis(100))) {
          if (counts.merge(record.key(), 1, Integer::sum) == RECORDS) {
            long called = COMMITS.remove(record.key());
            if (from <= called && called < until) {
              millis.add((System.nanoTime() - called) / 1e6);
            }
          }
        }
      }
    }
    if (counts.values().stream().anyMatch(count -> count != RECORDS)) {
      throw new AssertionError("not each record was read once");
    }
    return millis;
  }

  private static class Writer {
    private final String id;
    private final KafkaProducer<String, String> producer;

    Writer(int number) {
      id = topic + "-" + number;
      producer = new KafkaProducer<>(settings(id), new StringSerializer(), new StringSerializer());
      producer.initTransactions();
    }

    void write(long until) {
      try (producer;
          var input = consumer(id)) {
        for (long number = 1; System.nanoTime() < until; number++) {
          String key = id + "-" + number;
          producer.beginTransaction();
          for (int record = 0; record < RECORDS; record++) {
            producer.send(new ProducerRecord<>(topic, record % PARTITIONS, key, VALUE));
          }
          // With the long linger.ms, each partition gets exactly one batch.
          producer.flush();
          var offset = Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(number));
          producer.sendOffsetsToTransaction(offset, input.groupMetadata());
          COMMITS.put(key, System.nanoTime());
          producer.commitTransaction();
        }
      }
    }
  }
}
