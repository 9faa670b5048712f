import com.rabbitmq.client.ConnectionFactory;
import com.rabbitmq.client.MessageProperties;
import dev.millrace.client.Client;
import dev.millrace.client.Message;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** A publisher or a consumer: java Main SYSTEM ROLE ADDRESS NAME. See run.py. */
final class Main {
  private static final int ROUND = 1000;
  private static final byte[] PAYLOAD = "x".repeat(1024).getBytes(StandardCharsets.UTF_8);
  private static long count;

  public static void main(String[] arguments) throws Exception {
    String role = arguments[1];
    String address = arguments[2];
    String name = arguments[3];
    switch (arguments[0]) {
      case "millrace" -> withMillrace(role, address, name);
      case "rabbitmq" -> withRabbitMq(role, address, name);
      default -> withKafka(role, address, name);
    }
  }

  /** Counts a message, and reports each full round. */
  private static void took(byte[] payload) {
    if (payload.length != PAYLOAD.length) {
      throw new AssertionError(payload.length);
    }
    if (++count % ROUND == 0) {
      System.out.println();
    }
  }

  private static boolean nextRound() throws IOException {
    return System.in.read() == '\n';
  }

  private static void withMillrace(String role, String address, String name) throws Exception {
    var client = Client.connect("http://" + address);
    if (role.equals("consume")) {
      for (var delivery : client.consume("queue/" + name)) {
        took(delivery.payload());
        delivery.accept();
      }
      return;
    }
    var publisher = client.publisher("queue/" + name);
    while (nextRound()) {
      for (int sent = 0; sent < ROUND; sent++) {
        publisher.send(Message.of(PAYLOAD));
      }
      publisher.flush();
    }
  }

  private static void withRabbitMq(String role, String address, String name) throws Exception {
    var factory = new ConnectionFactory();
    factory.setUri("amqp://" + address);
    var channel = factory.newConnection().createChannel();
    if (role.equals("consume")) {
      channel.basicQos(ROUND);
      channel.basicConsume(
          name,
          (tag, delivery) -> {
            took(delivery.getBody());
            channel.basicAck(delivery.getEnvelope().getDeliveryTag(), false);
          },
          tag -> System.exit(1));
      return;
    }
    channel.confirmSelect();
    while (nextRound()) {
      for (int sent = 0; sent < ROUND; sent++) {
        channel.basicPublish("", name, MessageProperties.MINIMAL_PERSISTENT_BASIC, PAYLOAD);
      }
      channel.waitForConfirmsOrDie();
    }
  }

  private static void withKafka(String role, String address, String name) throws Exception {
    if (role.equals("consume")) {
      Map<String, Object> options =
          Map.of("bootstrap.servers", address, "group.id", name, "auto.offset.reset", "earliest");
      var consumer =
          new KafkaConsumer<>(options, new ByteArrayDeserializer(), new ByteArrayDeserializer());
      consumer.subscribe(List.of(name));
      while (true) {
        consumer.poll(Duration.ofSeconds(1)).forEach(record -> took(record.value()));
      }
    }
    // Batches as large as franz-go has them by default: the broker syncs each batch.
    Map<String, Object> options = Map.of("bootstrap.servers", address, "batch.size", 1_000_000);
    var producer =
        new KafkaProducer<>(options, new ByteArraySerializer(), new ByteArraySerializer());
    while (nextRound()) {
      var results = new ArrayList<Future<?>>(ROUND);
      for (int sent = 0; sent < ROUND; sent++) {
        results.add(producer.send(new ProducerRecord<>(name, PAYLOAD)));
      }
      producer.flush();
      for (var result : results) {
        result.get();
      }
    }
  }
}
