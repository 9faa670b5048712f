import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * A job of Flink whose two subtasks write numbers exactly once, with the sink's default settings:
 * java Numbers BROKERS TOPIC RECORDS PAUSE_MICROSECONDS FLINK_SETTING=VALUE...
 */
public class Numbers {
  private static final String PADDING = " " + "x".repeat(4000);

  /** Runs the job to its end. */
  public static void main(String[] arguments) throws Exception {
    var settings =
        new HashMap<>(
            Map.of(
                "restart-strategy.type", "none",
                "jobmanager.bind-host", "127.0.0.1",
                "taskmanager.bind-host", "127.0.0.1",
                "rest.bind-address", "127.0.0.1"));
    for (int i = 4; i < arguments.length; i++) {
      var setting = arguments[i].split("=", 2);
      settings.put(setting[0], setting[1]);
    }
    var job = StreamExecutionEnvironment.createLocalEnvironment(2, Configuration.fromMap(settings));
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
            .setProperty("enable.metrics.push", "false");
    long pause = Long.parseLong(arguments[3]) * 1000;
    job.fromSequence(1, Long.parseLong(arguments[2]))
        .map(
            number -> {
              LockSupport.parkNanos(pause);
              return number + PADDING;
            })
        .sinkTo(sink.build());
    job.execute();
    System.exit(0);
  }
}
