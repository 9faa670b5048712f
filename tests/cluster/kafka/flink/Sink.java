import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.LongStream;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.CheckpointListener;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/** A job of Flink that commits a transaction after its restart: java Sink BROKERS TOPIC. */
public class Sink {
  private static final int RECORDS = 1000;
  private static final Map<String, String> FLINK =
      Map.of(
          "restart-strategy.type", "fixed-delay",
          "restart-strategy.fixed-delay.attempts", "1",
          "execution.checkpointing.interval", "500 ms",
          "jobmanager.bind-host", "127.0.0.1",
          "taskmanager.bind-host", "127.0.0.1",
          "rest.bind-address", "127.0.0.1");
  private static volatile boolean hasFailed;
  private static volatile long completed;

  /**
   * Blocks its task after a checkpoint with records, and fails when that is complete. The sink runs
   * in the same task, so it learns of the checkpoint only from its restored state.
   */
  public static class Failing implements MapFunction<Long, String>, CheckpointedFunction {
    private long last;
    private long checkpoint = Long.MAX_VALUE;

    @Override
    public String map(Long number) {
      last = number;
      if (!hasFailed) {
        do {
          LockSupport.parkNanos(20_000_000);
        } while (checkpoint != Long.MAX_VALUE && completed < checkpoint);
        if (completed >= checkpoint) {
          hasFailed = true;
          throw new IllegalStateException("the task fails");
        }
      }
      return number.toString();
    }

    @Override
    public void snapshotState(FunctionSnapshotContext context) {
      if (last > 0) {
        checkpoint = context.getCheckpointId();
      }
    }

    @Override
    public void initializeState(FunctionInitializationContext context) {}
  }

  /** Notes complete checkpoints, in a task of its own. */
  public static class Watching implements MapFunction<String, String>, CheckpointListener {
    @Override
    public String map(String value) {
      return value;
    }

    @Override
    public void notifyCheckpointComplete(long checkpoint) {
      completed = checkpoint;
    }
  }

  /** Runs the job, and checks that each record is there once. */
  public static void main(String[] arguments) throws Exception {
    var job = StreamExecutionEnvironment.createLocalEnvironment(1, Configuration.fromMap(FLINK));
    var records =
        KafkaRecordSerializationSchema.builder()
            .setTopic(arguments[1])
            .setValueSerializationSchema(new SimpleStringSchema());
    var sink =
        KafkaSink.<String>builder()
            .setBootstrapServers(arguments[0])
            .setRecordSerializer(records.build())
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix(arguments[1])
            .setProperty("enable.metrics.push", "false")
            .setProperty("transaction.timeout.ms", "900000");
    var values = job.fromSequence(1, RECORDS).map(new Failing());
    values.sinkTo(sink.build());
    values.map(new Watching()).disableChaining();
    job.execute();
    var wanted = LongStream.rangeClosed(1, RECORDS).mapToObj(Long::toString).toList();
    var found = read(arguments[0], new TopicPartition(arguments[1], 0));
    System.out.println(hasFailed && found.equals(wanted) ? "all good" : hasFailed + " " + found);
    System.exit(0);
  }

  private static List<String> read(String brokers, TopicPartition partition) {
    Map<String, Object> settings =
        Map.of(
            "bootstrap.servers", brokers,
            "enable.metrics.push", false,
            "isolation.level", "read_committed");
    var found = new ArrayList<String>();
    var text = new StringDeserializer();
    try (var reader = new KafkaConsumer<>(settings, text, text)) {
      reader.assign(List.of(partition));
      reader.seek(partition, 0);
      while (!found.contains(Integer.toString(RECORDS))) {
        reader.poll(Duration.ofSeconds(1)).forEach(record -> found.add(record.value()));
      }
    }
    return found;
  }
}
